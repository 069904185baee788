"""Asks compose what one of a unit's commands would start. Only `config` and `ps` are run. Everything here blocks."""

import os
import re
import time
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final, NamedTuple

from totemd.errors import OperatorError
from totemd.ha import programs
from totemd.ha.accounts import Account
from totemd.ha.runner.supervisors.commands import Files
from totemd.ha.runner.supervisors.engines import Guest

ANSWER_S: Final = 15.0
RETRY_S: Final = 60.0

_DEFAULT_FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
_ENTRY: Final = re.compile(r"""( *)(- )?['"]?([\w.-]+)['"]?(?:: *['"]?([^'"]*))?""")


class Question(NamedTuple):
    """A call of `compose up` or `compose start`."""

    words: tuple[str, ...]
    """The program and its global options."""
    directory: str
    environment: tuple[tuple[str, str], ...]
    account: Account
    paths: tuple[str, ...]
    """The files that the options name."""
    profiles: tuple[str, ...]
    services: tuple[str, ...]
    has_dependencies: bool
    project: str = ""
    """What an option or a variable sets."""
    project_directory: str = ""
    """What the options imply."""
    variables_path: str = ""
    """The value of --env-file."""


class Composition:
    """The answer to a question, as far as compose has given one."""

    def __init__(self, question: Question) -> None:
        self.question = question
        self.project = ""
        self.services: frozenset[str] = frozenset()
        """Empty until compose has answered."""
        self.returning: frozenset[str] = frozenset()
        """The services with a restart policy."""
        self.strangers: frozenset[str] = frozenset()
        """The ids of containers that are known to belong to another project, while `project` is unknown."""
        self.is_doubted = False
        """Whether to ask again, although no file with a stamp has changed."""
        self.failure = ""
        self._failed_at = -inf
        self.files = Files()
        self._note_files()
        self.likely_project = self._guess_project()
        """Stands in for `project` before a start, when compose 1 has no container to tell it by. It claims nothing."""

    def _note_files(self) -> None:
        directory = Path(self.question.directory)
        folders = {directory, *directory.parents, *(Path(path).parent for path in self.question.paths)}
        overrides = [name.replace(".", ".override.") for name in _DEFAULT_FILES]
        for folder in folders:
            for name in (*_DEFAULT_FILES, *overrides, ".env"):
                self.files.depend_on(str(folder / name))
        for path in self.question.paths:
            self.files.read(path)
        # Its disk may not be mounted yet.
        if not (self.question.paths or any(map(os.path.isfile, self.files.stamps))):
            self.files.missing.append(str(directory / _DEFAULT_FILES[0]))

    def _guess_project(self) -> str:
        question = self.question
        start = Path(question.directory)
        with_file = filter(_has_default_file, (start, *start.parents))
        directory = os.path.normpath(question.project_directory or next(with_file, start))
        path = question.variables_path or os.path.join(directory, ".env")
        self.files.depend_on(path)
        value = Files().variables(path, optional=True).get("COMPOSE_PROJECT_NAME", "")
        name = question.project or value.partition(" #")[0] or os.path.basename(directory)
        return re.sub(r"[^-_a-z0-9]", "", name.lower())

    @property
    def is_unasked(self) -> bool:
        return not (self.services or self.failure or self.files.missing)

    def ask_for_services(self) -> None:
        if (self.services and not self.is_doubted) or self._must_pause():
            return
        self.is_doubted = False
        configuration = ""
        # Only compose 2 accepts services here, and it hides those of other profiles unless they are listed.
        if self.question.services:
            configuration = self._ask("config", *self.question.services)
        configuration = configuration or self._ask("config")
        project, settings = _parse(configuration)
        services = _started(self.question, settings, has_applied_profiles=bool(project))
        if not services:
            self.failure = "`compose config` lists no service for it"
            self._failed_at = time.monotonic()
            return
        self.project = project or self.project
        self.returning = frozenset(name for name in services if _has_policy(settings.get(name, {})))
        self.services = frozenset(services)

    def ask_for_project(self, candidates: Collection[Guest]) -> None:
        """Learn the project's name from its containers, because compose 1 and podman-compose do not print it."""
        # Without a running container, the question might start dockerd.
        is_news = any(guest.is_active and guest.id not in self.strangers for guest in candidates)
        if not is_news or self._must_pause():
            return
        ids = tuple(re.findall(r"(?m)^[0-9a-f]{12,64}$", self._ask("ps", "-q")))
        if self.failure:
            self._failed_at = time.monotonic()
            return
        self.project = next((guest.project for guest in candidates if guest.id.startswith(ids)), "")
        self.strangers = frozenset(guest.id for guest in candidates)

    def may_include(self, guest: Guest) -> bool:
        if self.project:
            return guest.project == self.project and guest.service in self.services
        return guest.service in self.services and guest.id not in self.strangers

    def _must_pause(self) -> bool:
        return time.monotonic() < self._failed_at + RETRY_S

    def _ask(self, *words: str) -> str:
        question = self.question
        # Its messages may quote a password, so they are not passed on.
        with suppress(OperatorError):
            outcome = programs.run(
                [*question.words, *words],
                ANSWER_S,
                dict(question.environment),
                directory=question.directory,
                account=question.account,
            )
            if not outcome.status:
                self.failure = ""
                return outcome.output
        self.failure = f"`compose {words[0]}` fails for it"
        return ""


def _has_default_file(folder: Path) -> bool:
    return any(os.path.isfile(folder / name) for name in _DEFAULT_FILES)


def _parse(configuration: str) -> tuple[str, dict[str, dict[str, list[str]]]]:
    """Return the project's name, and each service's settings with their values or keys.

    compose prints its configuration in block style, with two spaces for each level.
    """
    project = ""
    section = ""
    services: dict[str, dict[str, list[str]]] = {}
    settings: dict[str, list[str]] = {}
    values: list[str] = []
    for line in configuration.splitlines():
        if not (entry := _ENTRY.match(line)):
            continue
        indentation, dash, key, value = entry.groups("")
        if not indentation:
            section = key
            if key == "name":
                project = value
        elif section != "services":
            continue
        elif len(indentation) == 2:
            settings = services.setdefault(key, {})
        elif len(indentation) == 4 and not dash:
            values = settings.setdefault(key, value.split())
        elif len(indentation) <= 6:
            values.append(key)
    return project, services


def _started(question: Question, settings: dict[str, dict[str, list[str]]], *, has_applied_profiles: bool) -> list[str]:
    names = [name for name in question.services if name in settings]
    if not question.services:
        names = [name for name in settings if has_applied_profiles or _is_enabled(settings[name], question.profiles)]
    if question.has_dependencies:
        for name in names:
            needed = {*settings[name].get("depends_on", ()), *settings[name].get("links", ())}
            names.extend(sorted((needed & settings.keys()) - set(names)))
    return names


def _is_enabled(settings: dict[str, list[str]], profiles: Iterable[str]) -> bool:
    own: Sequence[str] = settings.get("profiles", ())
    return not own or not set(own).isdisjoint(profiles)


def _has_policy(settings: dict[str, list[str]]) -> bool:
    return settings.get("restart", ["no"]) != ["no"] or "restart_policy" in settings.get("deploy", ())
