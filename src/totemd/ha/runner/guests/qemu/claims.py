"""The shared file /guests/.claims, which says what disks and MAC addresses each guest has (MIG-16).

Nobody has to release a claim: whoever wants the same thing finds out whether the claim still holds.
"""

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache
from typing import Final

from totemd.client import NotApplied
from totemd.client._files import Files
from totemd.documents import InvalidDocument, decode, encode_tersely
from totemd.errors import OperatorError
from totemd.files.reserved import CLAIMS
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.paths import DEFINITIONS, GUESTS, OWNERS
from totemd.ha.core.model.warning_kinds import DUPLICATE_MAC, SHARED_DISK
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu import disk_keys, receiver_unit, runs, settings, uses
from totemd.ha.runner.guests.qemu.settings import KIND, Settings
from totemd.ha.runner.guests.qemu.uses import Manner, Use
from totemd.ownership.rules import OwnerRecord
from totemd.record import record, replace
from totemd.written import decode_text

PATH: Final = CLAIMS


@record
class Claim:
    """What one guest has."""

    guest: str
    service: str = ""
    parts: int = 0
    """The checksum of that service's resources."""
    digest: str = ""
    """Identifies the definition that has led to the open uses."""
    uses: tuple[Use, ...] = ()
    refused: tuple[Use, ...] = ()
    """What has barred the last boot with that definition."""


@record
class Claims:
    """The content of the file."""

    claims: tuple[Claim, ...] = ()


@record
class Clash:
    """A use of a guest, and the one of another guest that is in its way."""

    use: Use
    other: str
    other_use: Use
    is_active: bool
    """Whether the other guest may be running."""

    @property
    def kind(self) -> str:
        return DUPLICATE_MAC if self.use.manner is Manner.MAC else SHARED_DISK


def local_version(files: Files) -> int:
    """Return the file's version in this node's replica, or 0. Raises TotemdClientError."""
    try:
        return files.stat(PATH).version
    except NotApplied as error:
        if error.code != "not_found":
            raise
    return 0


@lru_cache(1)
def _parse(data: bytes) -> tuple[Claim, ...]:
    try:
        return decode(Claims, data).claims
    except InvalidDocument:
        # The guests then hold what their definitions name.
        return ()


def _within_reach(defined: Settings) -> Iterator[Use]:
    """Yield the uses of another guest. A path that fails on this host does not lead to a disk that works here."""
    for use in uses.named(defined):
        with suppress(OSError):
            yield from uses.identified([use])


class Ledger:
    """One version of the claims, as a guest of `service` sees it. The methods raise TotemdClientError and OSError."""

    def __init__(self, files: Files, name: str, service: str, *, consistent: bool = True) -> None:
        self._files = files
        self._name = name
        self._service = service
        entry = runs.get(files, PATH, consistent=consistent)
        self.version = entry.version if entry else 0
        self._stored = _parse(entry.data or b"") if entry else ()
        self._claims = {claim.guest: claim for claim in self._stored}
        self.own = self._claims.get(name, Claim(name))

    @property
    def predates_claims(self) -> bool:
        """Whether the guest has no claim, although it has run with its present definition."""
        if self._name in self._claims:
            return False
        run, defined = (runs.get(self._files, definition.path_of(kind, self._name)) for kind in ("run", KIND))
        return bool(run and run.data and defined and run.version >= defined.version)

    def gains(self, wanted: Iterable[Use]) -> list[Use]:
        """Return the uses that the guest does not have yet."""
        return [use for use in wanted if not any(old.includes(use) for old in self.own.uses)]

    def are_familiar(self, gains: Iterable[Use]) -> bool:
        """Return whether these are only files that the guest has had, with other keys, as after a failover."""
        had = {(use.manner, use.name) for use in self.own.uses}
        return all((use.manner, use.name) in had and os.path.isfile(use.name) for use in gains)

    def clashes(self, wanted: Sequence[Use]) -> list[Clash]:
        """Compare with the other claims, and take from them what is in the way but no longer holds."""
        found = []
        for claim in list(self._claims.values()):
            pairs = [(use, other) for other in claim.uses for use in wanted if use.clashes_with(other)]
            if claim.guest == self._name or not pairs:
                continue
            is_active = self._is_active(claim)
            held = [(use, other) for use, other in pairs if self._holds(claim, other, use, is_active=is_active)]
            found += [Clash(use, claim.guest, other, is_active) for use, other in held]
            lapsed = {other for _, other in pairs} - {other for _, other in held}
            self._claims[claim.guest] = replace(claim, uses=tuple(use for use in claim.uses if use not in lapsed))
        return found

    def obstacles(self, gains: Sequence[Use]) -> list[Clash]:
        """Like `clashes`, but also ask the definitions of guests that have run, but have no claim."""
        found = self.clashes(gains)
        # The storage of those guests may hang.
        if self.are_familiar(gains):
            return found
        paths = {entry.path for entry in self._files.list(GUESTS, consistent=True)}
        for path in sorted(paths):
            guest, _, kind = path.removeprefix(f"{GUESTS}/").partition(".")
            if kind != "run" or guest == self._name or guest in self._claims:
                continue
            if not self._home(Claim(guest)):
                # It is a new guest if it ever returns.
                self._claims[guest] = Claim(guest)
                continue
            defined = self._definition(guest)
            for other in _within_reach(defined) if defined else ():
                found += [Clash(use, guest, other, is_active=False) for use in gains if use.clashes_with(other)]
        for claim in list(self._claims.values()):
            if definition.path_of(KIND, claim.guest) not in paths and not self._is_active(claim):
                del self._claims[claim.guest]
        return found

    def store(self, own: Claim, *, always: bool = False) -> None:
        """Write the guest's claim. Raise NotApplied if the file has changed."""
        self._claims[self._name] = own
        claims = tuple(self._claims.values())
        if always or claims != self._stored:
            self._files.put(PATH, encode_tersely(Claims(claims)), if_version=self.version, mode=0o600)

    def _holds(self, claim: Claim, claimed: Use, wanted: Use, *, is_active: bool) -> bool:
        """Return whether a use in another guest's claim is still in the way of `wanted`."""
        if claimed.is_open and is_active:
            return True
        if not self._home(claim):
            return False
        defined = self._definition(claim.guest)
        # A typing error frees nothing.
        if defined is None or (claimed.is_open and defined.digest == claim.digest):
            return True
        try:
            foreseen = uses.foreseen(defined)
        except OSError:
            return True
        if named := [use for use in foreseen if disk_keys.overlap(use.keys, claimed.keys)]:
            return any(map(wanted.clashes_with, named))
        # A name such as /dev/sdb may lead elsewhere on this host.
        return defined.names(claimed.name)

    def _is_active(self, claim: Claim) -> bool:
        if home := self._home(claim):
            return runs.has_service(self._files, home)
        # It may still be shutting down. A service stops its old units before it starts new ones.
        entry = None if claim.service in ("", self._service) else runs.get(self._files, f"{OWNERS}/{claim.service}")
        with suppress(InvalidDocument):
            owned = decode(OwnerRecord, entry.data or b"") if entry else None
            return bool(owned and owned.owner.instance and owned.ran_with.parts == claim.parts)
        return False

    def _home(self, claim: Claim) -> str:
        """Return the service that a guest belongs to now, or ""."""
        for name, service in self._services.items():
            if service and receiver_unit.of_guest(claim.guest) in service.resources.units:
                return name
        if claim.service not in self._services:
            return ""
        # Another unit may pull the guest in. An owner goes on with a damaged service as it was.
        service = self._services[claim.service]
        is_unchanged = service is None or service.resources.checksum == claim.parts
        return claim.service if is_unchanged and runs.get(self._files, definition.path_of(KIND, claim.guest)) else ""

    @cached_property
    def _services(self) -> dict[str, Definition | None]:
        services: dict[str, Definition | None] = {}
        try:
            _, *entries = self._files.read_tree(DEFINITIONS, consistent=True).entries
        except NotApplied as error:
            if error.code != "not_found":
                raise
            return services
        for entry in entries:
            name = entry.path.removeprefix(f"{DEFINITIONS}/")
            services[name] = None
            with suppress(InvalidDocument):
                services[name] = decode(Definition, entry.data or b"")
        return services

    def _definition(self, guest: str) -> Settings | None:
        path = definition.path_of(KIND, guest)
        entry = runs.get(self._files, path)
        if entry is None:
            return None
        try:
            return settings.parse(guest, decode_text(entry.data or b"", path))
        except OperatorError:
            return None
