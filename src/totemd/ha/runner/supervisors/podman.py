"""Describes podman's containers. Blocks, but never for long.

The storage and the kernel tell names and processes. Only podman knows labels and restart policies, so it is asked
about each container that may be ours, and again when its database has changed. Its answers are kept in /run, for the
next runner.
"""

import json
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import cache, lru_cache, partial
from itertools import product
from pathlib import Path
from threading import Event, Lock
from typing import Final, NamedTuple

from totemd.errors import OperatorError
from totemd.ha import host_files, programs
from totemd.ha.runner.supervisors.claims import Claim, description_of
from totemd.ha.runner.supervisors.podman_store import Store, Trace
from totemd.ha.runner.supervisors.state_files import text_of
from totemd.host.shortage.tasks import start_thread

WAIT_S: Final = 3.0
"""How long after a question a look still waits for the answer. A later answer serves the next look."""
ANSWER_S: Final = 60.0
RETRY_S: Final = 5.0
"""The least time between a question that has failed and its repetition."""

_FIELDS: Final = (".ID", ".Config.Labels", ".HostConfig.RestartPolicy.Name")

_Filters = tuple[str, ...]


class Details(NamedTuple):
    """What only podman can tell. The defaults stand for a container that it has yet to describe."""

    labels: Mapping[str, str] = {}
    restarts: bool = True
    version: int = -1
    """The `Store.version` from before the question. Labels never change, but the restart policy can."""


class Container(NamedTuple):
    id: str
    name: str
    pid: int
    details: Details
    trace: Trace

    @property
    def description(self) -> str:
        return description_of(self.name, self.details.labels)


class Containers(NamedTuple):
    found: list[Container]
    is_silent: bool
    unidentified: set[Claim]
    """The claims that may cover a running one that podman has not described."""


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
        self._questions: dict[object, _Question] = {}
        self._saved = ""
        self.searches: dict[_Filters, _Search] = {}
        self.details: dict[str, Details] = {}
        self._traces: dict[str, Trace] = {}
        with suppress(ValueError, TypeError, AttributeError):
            details, traces = json.loads(text_of(path))
            self.details = {container: Details(*fields) for container, fields in details.items()}
            self._traces = {container: Trace(*fields) for container, fields in traces.items()}

    def ask(self, subject: object, ask: Callable[[], None]) -> _Question:
        """Put a question, unless it is open already."""
        with self._lock:
            self._questions = {key: question for key, question in self._questions.items() if not question.is_spent}
            if subject not in self._questions:
                self._questions[subject] = _Question(ask)
            return self._questions[subject]

    def describe(self, containers: Iterable[str], version: int) -> bool:
        """Ask about those of the containers that are new or may have changed. Return whether podman has answered."""
        outdated = self._outdated(containers, version)
        if not outdated or self.ask(outdated, partial(self._inspect, outdated)).wait():
            return True
        with self._lock:
            for container in self._outdated(outdated, version).intersection(self.details):
                self.details[container] = self.details[container]._replace(restarts=True, version=-1)
        return False

    def _outdated(self, containers: Iterable[str], version: int) -> frozenset[str]:
        return frozenset(key for key in containers if self.details.get(key, Details()).version != version)

    def _inspect(self, containers: Collection[str]) -> None:
        version = Store().version
        template = ",".join(f"{{{{json {field}}}}}" for field in _FIELDS)
        outcome = programs.run(["podman", "container", "inspect", f"--format=[{template}]", *containers], ANSWER_S)
        for line in filter(None, outcome.output.split("\n")):
            container, labels, policy = json.loads(line)
            with self._lock:
                self.details[container] = Details(dict(labels or {}), policy not in ("", "no"), version)
        if self._outdated(containers, version).intersection(Store().names):
            raise OperatorError(outcome.errors)

    def search(self, filters: _Filters, listed: frozenset[str], running: frozenset[str]) -> None:
        # podman applies these filters before it takes a container's lock.
        outcome = programs.run(["podman", "ps", "--all", "--quiet", "--no-trunc", *filters], ANSWER_S)
        if outcome.status:
            raise OperatorError(outcome.errors)
        matches = frozenset(outcome.output.split())
        if new := matches.difference(self.details):
            self._inspect(new)
        self.searches[filters] = _Search(listed, running, matches)

    def container(self, store: Store, container: str) -> Container:
        pid = store.pid(container)
        trace = store.trace(container, pid, self._traces.get(container, Trace()))
        with self._lock:
            self._traces[container] = trace
        return Container(container, store.names[container], pid, self.details.get(container, Details()), trace)

    def save(self) -> None:
        """Forget the containers that were removed, and keep the rest for the next runner."""
        with self._lock:
            existing = Store().names
            self.details = {key: details for key, details in self.details.items() if key in existing}
            self._traces = {key: trace for key, trace in self._traces.items() if key in existing}
            text = json.dumps([self.details, self._traces])
            if text == self._saved:
                return
            # A full /run must not keep a stop from being verified.
            with suppress(OSError):
                # A label may quote a password.
                self._path.parent.mkdir(mode=0o700, exist_ok=True)
                host_files.update(self._path, text)
                self._saved = text


@cache
def _memory(run: Path) -> _Memory:
    return _Memory(run / "podman" / "containers.json")


def _searches_for(claim: Claim) -> list[_Filters]:
    """Return the narrowest filters that together find all that a claim by labels covers; none for another claim."""
    choices = []
    for label, values in claim.labels.items():
        choices.append([f"--filter=label={label}={value}" for value in values] or [f"--filter=label={label}"])
    return list(product(*choices)) if choices else []


@lru_cache(256)
def _fitting_names(claim: Claim, names: tuple[str, ...]) -> frozenset[str]:
    return frozenset(filter(claim.names, names))


def _renew(memory: _Memory, store: Store, searches: Iterable[_Filters]) -> tuple[bool, set[_Filters]]:
    """Repeat the searches that a new container has outdated.

    Return whether podman has answered, and the searches that may have missed a running container.
    """
    listed = frozenset(store.names)
    questions = []
    for filters in searches:
        last = memory.searches.get(filters, _Search())
        started = frozenset(filter(store.pid, listed - last.running - last.matches))
        if started or listed - last.listed:
            search = partial(memory.search, filters, listed, (last.running & listed) | started)
            questions.append((filters, started, memory.ask(filters, search)))
    answers = [question.wait() for _, _, question in questions]
    incomplete = set()
    for filters, started, _ in questions:
        # The answer may be to a question from before that start.
        last = memory.searches.get(filters, _Search())
        if started.difference(last.running, memory.details):
            incomplete.add(filters)
    return all(answers), incomplete


def find(claims: Collection[Claim]) -> Containers:
    """Return the containers that these claims cover."""
    memory = _memory(host_files.RUN)
    store = Store()
    searches = {claim: _searches_for(claim) for claim in claims}
    has_searched, incomplete = _renew(memory, store, {filters for each in searches.values() for filters in each})

    candidates: set[str] = set()
    to_describe: set[str] = set()
    for claim in claims:
        if searches[claim]:
            candidates.update(key for key, details in memory.details.copy().items() if details.labels)
            continue
        names = _fitting_names(claim, tuple(store.names.values()))
        named = {container for container, name in store.names.items() if name in names}
        candidates |= named
        to_describe.update(filter(store.pid, named))
    candidates.intersection_update(store.names)

    def is_covered(key: str) -> bool:
        description = description_of(store.names[key], memory.details.get(key, Details()).labels)
        return any(claim.covers(claim.supervisor, description) for claim in claims)

    to_describe.update(filter(is_covered, candidates.intersection(memory.details.copy())))
    has_described = memory.describe(to_describe, store.version)

    found = [memory.container(store, key) for key in sorted(candidates) if is_covered(key)]
    unidentified = {claim for claim in claims if incomplete.intersection(searches[claim])}
    memory.save()
    return Containers(found, not (has_searched and has_described), unidentified)


def running(is_wanted: Callable[[int], bool]) -> list[Container]:
    """Return the containers whose main process is wanted."""
    memory = _memory(host_files.RUN)
    store = Store()
    wanted = [container for container in store.names if (pid := store.pid(container)) and is_wanted(pid)]
    memory.describe(wanted, store.version)
    return [memory.container(store, container) for container in wanted]
