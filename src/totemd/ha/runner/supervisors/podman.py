"""Describes podman's containers. Blocks, but never for long.

The storage and the kernel tell names and processes. Only podman knows labels, so it is asked which containers belong
to a compose project whenever there is a new one. Its answers are kept in /run, for the next runner.
"""

import json
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from threading import Event, Lock
from typing import Final, NamedTuple

from totemd.documents import InvalidDocument
from totemd.errors import OperatorError
from totemd.ha import host_files, programs
from totemd.ha.core.model.payload_names import PayloadKind, PayloadName
from totemd.ha.runner.supervisors.podman_store import Store, Trace
from totemd.ha.runner.supervisors.state_files import text_of
from totemd.host.shortage.tasks import start_thread

BY_COMPOSE: Final = "com.docker.compose.project.working_dir"
"""Any container inherits the project's label from an image that compose has built. Only compose's own have this one."""
WAIT_S: Final = 3.0
"""How long after a question a look still waits for the answer. A later answer serves the next look."""
ANSWER_S: Final = 60.0
RETRY_S: Final = 5.0
"""The least time between a question that has failed and its repetition."""


class Container(NamedTuple):
    id: str
    name: str
    names: tuple[PayloadName, ...]
    """The values of --payload that are known to select it."""
    pid: int
    trace: Trace


class Containers(NamedTuple):
    found: list[Container]
    is_silent: bool
    is_incomplete: bool
    """Whether a claim may cover a running one that podman has not told about."""


class _Question:
    """A call of podman that goes on in the background."""

    def __init__(self, ask: Callable[[], None]) -> None:
        self.asked_at = time.monotonic()
        self.is_answered = False
        self.is_over = Event()
        if not start_thread(lambda: self._run(ask), "podman"):
            self.is_over.set()

    def _run(self, ask: Callable[[], None]) -> None:
        try:
            with suppress(OperatorError, OSError, MemoryError, ValueError, TypeError):
                ask()
                self.is_answered = True
        finally:
            self.is_over.set()

    @property
    def is_spent(self) -> bool:
        return self.is_over.is_set() and (self.is_answered or time.monotonic() > self.asked_at + RETRY_S)

    def wait(self) -> bool:
        """Return whether it has been answered."""
        self.is_over.wait(max(0, self.asked_at + WAIT_S - time.monotonic()))
        return self.is_answered


class _Search(NamedTuple):
    """The last answer to which containers have certain labels."""

    listed: frozenset[str] = frozenset()
    """The containers in the storage at the time. podman may not yet have known those that were being created."""
    running: frozenset[str] = frozenset()
    matches: frozenset[str] = frozenset()


class _Memory:
    """What has been learned about this host's containers. The threads of all services share it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = Lock()
        self._questions: dict[PayloadName, _Question] = {}
        self._saved = ""
        self.searches: dict[PayloadName, _Search] = {}
        self._traces: dict[str, Trace] = {}
        with suppress(ValueError, TypeError, AttributeError, InvalidDocument):
            searches, traces = json.loads(text_of(path))
            self.searches = {PayloadName.parse(name): _Search(*map(frozenset, ids)) for name, ids in searches.items()}
            self._traces = {container: Trace(*fields) for container, fields in traces.items()}

    def ask(self, project: PayloadName, listed: frozenset[str], running: frozenset[str]) -> _Question:
        """Search for the containers of a compose project or service, unless that is under way."""
        with self._lock:
            self._questions = {key: question for key, question in self._questions.items() if not question.is_spent}
            if project not in self._questions:
                self._questions[project] = _Question(partial(self._search, project, listed, running))
            return self._questions[project]

    def _search(self, project: PayloadName, listed: frozenset[str], running: frozenset[str]) -> None:
        labels = {"project": project.name, "service": project.service}
        filters = [f"--filter=label={BY_COMPOSE}"]
        filters += (f"--filter=label=com.docker.compose.{key}={value}" for key, value in labels.items() if value)
        # podman applies these filters before it takes a container's lock.
        outcome = programs.run(["podman", "ps", "--all", "--quiet", "--no-trunc", *filters], ANSWER_S)
        if outcome.status:
            raise OperatorError(outcome.errors)
        with self._lock:
            self.searches = {**self.searches, project: _Search(listed, running, frozenset(outcome.output.split()))}

    def names_of(self, store: Store, container: str) -> tuple[PayloadName, ...]:
        projects = (project for project, search in self.searches.items() if container in search.matches)
        return *projects, PayloadName(PayloadKind.PODMAN, store.names[container])

    def container(self, store: Store, container: str) -> Container:
        pid = store.pid(container)
        trace = store.trace(container, pid, self._traces.get(container, Trace()))
        with self._lock:
            self._traces[container] = trace
        return Container(container, store.names[container], self.names_of(store, container), pid, trace)

    def save(self) -> None:
        """Forget the containers that were removed, and keep the rest for the next runner."""
        with self._lock:
            existing = Store().names
            self._traces = {key: trace for key, trace in self._traces.items() if key in existing}
            searches = {str(name): list(map(sorted, search)) for name, search in self.searches.items()}
            text = json.dumps([searches, self._traces])
            if text == self._saved:
                return
            # A full /run must not keep a stop from being verified.
            with suppress(OSError):
                host_files.update(self._path, text)
                self._saved = text


@cache
def _memory(run: Path) -> _Memory:
    return _Memory(run / "podman" / "searches.json")


def _renew(memory: _Memory, store: Store, projects: Iterable[PayloadName]) -> tuple[bool, bool]:
    """Repeat the searches that a new container has outdated.

    Return whether podman owes an answer, and whether a search may have missed a running container.
    """
    listed = frozenset(store.names)
    questions = []
    for project in projects:
        last = memory.searches.get(project, _Search())
        started = frozenset(filter(store.pid, listed - last.running - last.matches))
        if started or listed - last.listed:
            questions.append((project, started, memory.ask(project, listed, (last.running & listed) | started)))
    answers = [question.wait() for _, _, question in questions]
    is_incomplete = False
    for project, started, _ in questions:
        # The answer may be to a question from before that start.
        last = memory.searches.get(project, _Search())
        is_incomplete |= bool(started - last.running - last.matches)
    return not all(answers), is_incomplete


def find(claims: Collection[PayloadName]) -> Containers:
    """Return the containers that these claims cover."""
    memory = _memory(host_files.RUN)
    store = Store()
    is_silent, is_incomplete = _renew(memory, store, (name for name in claims if name.kind is PayloadKind.COMPOSE))
    covered = (key for key in sorted(store.names) if any(name in claims for name in memory.names_of(store, key)))
    found = [memory.container(store, key) for key in covered]
    memory.save()
    return Containers(found, is_silent, is_incomplete)


def running() -> list[Container]:
    store = Store()
    return [_memory(host_files.RUN).container(store, key) for key in filter(store.pid, store.names)]
