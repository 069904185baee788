"""The form in which the guards and the runner select a named or confirmed container or guest."""

import json
import re
import shutil
from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Final, NamedTuple

from totemd.ha.core.model.payload_names import PayloadKind, PayloadName

_NAME: Final = '"Name":"/'
_LABEL: Final = re.compile(r'"(com\.docker\.compose\.[a-z_.]+)":"(.*)"')
_LITERALS: Final = re.compile(r"\(((?:[\w/|-]|\\\.)+)\)")


class Supervisor(StrEnum):
    """The values are those of guard.sh."""

    DOCKER = "docker"
    PODMAN = "podman"
    LIBVIRT = "libvirt"


class Claim(NamedTuple):
    """Selects containers or guests by their description, which has the form of docker's state files."""

    supervisor: Supervisor
    patterns: tuple[str, ...]
    """They must all match, and mean the same to Python and to `grep -E`."""

    def covers(self, supervisor: Supervisor, description: str) -> bool:
        return supervisor is self.supervisor and all(re.search(pattern, description) for pattern in self.patterns)

    @property
    def labels(self) -> dict[str, list[str]]:
        """The labels that it requires, each with its possible values, or with none if they cannot be listed.

        They are read from the patterns, because the claims files have nothing else.
        """
        labels = {}
        for label in filter(None, map(_LABEL.fullmatch, self.patterns)):
            literals = _LITERALS.fullmatch(label[2])
            labels[label[1]] = literals[1].replace("\\", "").split("|") if literals else []
        return labels

    def names(self, name: str) -> bool:
        """Return whether it selects by name, and this name fits."""
        patterns = [pattern for pattern in self.patterns if pattern.startswith(_NAME)]
        return bool(patterns) and all(re.search(pattern, f'{_NAME}{name}"') for pattern in patterns)


def description_of(name: str, labels: Mapping[str, str]) -> str:
    """Return what claims are matched against."""
    return f'{_NAME}{name}" {json.dumps(labels, ensure_ascii=False, separators=(",", ":"))}'


def claims_of(payloads: Iterable[PayloadName]) -> set[Claim]:
    claims = set()
    for payload in payloads:
        if payload.kind is not PayloadKind.COMPOSE:
            claims.add(Claim(Supervisor(payload.kind), (f'{_NAME}{_any_of([payload.name])}"',)))
        elif payload.service:
            claims |= _on_each_engine(_label("project", [payload.name]), _label("service", [payload.service]))
        else:
            claims |= _on_each_engine(_label("project", [payload.name]))
    return claims


def claims_of_services(services: Iterable[str]) -> set[Claim]:
    """Select these compose services of any project. Only for a search."""
    return _on_each_engine(_label("service", services))


def _on_each_engine(*patterns: str) -> set[Claim]:
    claims = {Claim(Supervisor.DOCKER, patterns)}
    # Its guard replaces the commands of a unit, which a host without podman does not need.
    if shutil.which("podman"):
        claims.add(Claim(Supervisor.PODMAN, patterns))
    return claims


def _label(name: str, values: Iterable[str]) -> str:
    return f'"com.docker.compose.{name}":"{_any_of(values)}"'


def _any_of(texts: Iterable[str]) -> str:
    """Return a pattern for these values. Only a guest's name can have quotes or backslashes, and is never escaped."""
    patterns = set()
    for text in texts:
        literal = re.sub(r"[.\[\\()*+?{|^$]", r"\\\g<0>", text)
        # docker escapes these, and podman does not.
        patterns.add(re.sub("[&<>]", lambda match: rf"({match[0]}|\\u{ord(match[0]):04x})", literal))
    return f"({'|'.join(sorted(patterns))})"
