"""Names the containers and guests that a unit starts outside its own cgroup, as in `--payload docker:web`."""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import StrEnum
from typing import Final

from totemd.documents import InvalidDocument
from totemd.record import record


class PayloadKind(StrEnum):
    DOCKER = "docker"
    PODMAN = "podman"
    COMPOSE = "compose"
    """The containers with compose's labels, on whichever of docker and podman has them."""
    LIBVIRT = "libvirt"


FORMS: Final = "docker:CONTAINER, podman:CONTAINER, compose:PROJECT, compose:PROJECT/SERVICE or libvirt:GUEST"

_LENGTH_MAX: Final = 250
_CONTAINER: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*")
_PROJECT: Final = re.compile(r"[a-z0-9_-][a-z0-9_.-]*")
_SERVICE: Final = re.compile(r"[A-Za-z0-9_.-]+")
_GUEST: Final = re.compile(r"[^/*?\s]([^/*?]*[^/*?\s])?")
"""libvirt allows wildcard characters, but whoever types one expects a pattern."""
_SECOND_NAME: Final = re.compile(rf"[\s,]({'|'.join(PayloadKind)}):")


@record
class PayloadName:
    """A container, a compose project or one of its services, or a guest of libvirt. `str` gives the option's value."""

    kind: PayloadKind
    name: str
    """For compose, that of the project."""
    service: str = ""
    """One service of a compose project; "" for all of them."""

    @staticmethod
    def parse(text: str) -> PayloadName:
        """Convert KIND:NAME. Raise InvalidDocument if it is malformed."""
        kind, has_kind, name = text.partition(":")
        if not has_kind or kind not in tuple(PayloadKind):
            raise InvalidDocument(f"invalid payload {text!r}: expected {FORMS}")
        payload = PayloadName(PayloadKind(kind), name)
        project, _, service = name.partition("/")
        if kind == PayloadKind.COMPOSE and service:
            payload = PayloadName(PayloadKind.COMPOSE, project, service)
        payload.validate()
        return payload

    def validate(self) -> None:
        """Raise InvalidDocument if nothing can have this name."""
        if expected := self._expected():
            raise InvalidDocument(f"invalid payload {str(self)!r}: expected {expected}")

    def _expected(self) -> str:
        """Describe a valid name, unless this is one."""
        if len(str(self)) > _LENGTH_MAX:
            return f"at most {_LENGTH_MAX} characters"
        if _SECOND_NAME.search(str(self)):
            return "one payload; repeat --payload for each"
        if self.kind is PayloadKind.COMPOSE:
            if not _PROJECT.fullmatch(self.name):
                return "the project's name in lower case, not its directory or file, like compose:shop"
            if self.service and not _SERVICE.fullmatch(self.service):
                return "one service of the project, like compose:shop/db"
        elif self.service:
            return FORMS
        elif self.kind is PayloadKind.LIBVIRT:
            if not (_GUEST.fullmatch(self.name) and self.name.isprintable()):
                return "the name of one guest, as `virsh list --all` prints it"
        elif not _CONTAINER.fullmatch(self.name):
            return f"the name of one container, not its image, as `{self.kind} ps --all` prints it"
        return ""

    def covers(self, other: PayloadName) -> bool:
        """Return whether `other` is this payload, or a service of this project."""
        return self.kind is other.kind and self.name == other.name and self.service in ("", other.service)

    def overlaps(self, other: PayloadName) -> bool:
        """Return whether the names alone show that both include the same container or guest."""
        return self.covers(other) or other.covers(self)

    def __str__(self) -> str:
        if self.service:
            return f"{self.kind}:{self.name}/{self.service}"
        return f"{self.kind}:{self.name}"


def parse_valid(texts: Iterable[str]) -> Iterator[PayloadName]:
    """Skip what is invalid, such as a kind that only a later release knows."""
    for text in texts:
        with suppress(InvalidDocument):
            yield PayloadName.parse(text)
