"""Gives a joining host the guards of the cluster's services before it becomes a node (JOIN-35).

The admitting member runs this module to list them, and `cluster join` installs them. They only keep the units and
payloads from starting; the host's own runner later replaces them.

The list has whatever any node has reported. So the report of a host that is being replaced holds for its successor.
"""

import os
import sys
import time
from collections.abc import Iterator
from typing import Final

from totemd.admin.service_units import systemctl
from totemd.client import Files, blocking
from totemd.client._files import files_at, opened
from totemd.client.errors import TotemdClientError
from totemd.documents import InvalidDocument, decode, encode
from totemd.files.core.round import OVERRIDABLE
from totemd.ha import host_files
from totemd.ha.admin.access import Access
from totemd.ha.core.model.contradictions import awaits_vetting
from totemd.ha.core.model.definitions import is_cluster_unit, is_unit_name, validate_name
from totemd.ha.core.model.guards import shows_guards
from totemd.ha.core.model.payload_names import parse_valid
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.runner.supervisors import guards as payload_guards
from totemd.record import record

STORE_WAIT_S: Final = 5.0
"""Long enough for a restart of totemd-files."""
CATCH_UP_S: Final = 15.0
"""Long enough for a lapse of quorum, as when another joining host enters the ring."""
POLL_S: Final = 0.2


@record
class GuardedService:
    name: str
    units: tuple[str, ...]
    payloads: tuple[str, ...] = ()

    def validate(self) -> None:
        """Raise InvalidDocument unless the names are safe to use in paths and drop-ins."""
        validate_name(self.name)
        if not self.units or not all(map(_may_have_guard, self.units)):
            raise InvalidDocument(f"service {self.name} has invalid units")


@record
class GuardList:
    services: tuple[GuardedService, ...]


def _may_have_guard(unit: str) -> bool:
    return is_unit_name(unit) and not is_cluster_unit(unit)


def guarded_services(snapshot: Snapshot, names: list[str]) -> Iterator[GuardedService]:
    """Yield what the other nodes guard for these services. One with an invalid definition may still be running."""
    for name in names:
        definition = snapshot.definitions.get(name)
        entries = [one for one in snapshot.reports_on(name) if not definition or shows_guards(one, definition)]
        latest = max((one.revision for one in entries), default=0)
        # Unlike the definition, the reports have real names, and the units that the listed ones pull in.
        units = [unit.name for one in entries if one.revision == latest for unit in one.units]
        # A shortened report ends in a placeholder.
        is_complete = bool(units) and all(map(is_unit_name, units))
        # Nothing may be guarded while a node can still object (OWN-44).
        if definition and not is_complete and not awaits_vetting(definition, snapshot.owners.get(name)):
            units = [*definition.resources.units, *units]
        if valid := tuple(filter(_may_have_guard, dict.fromkeys(units))):
            yield GuardedService(name, valid, definition.payloads if definition else ())


def install(data: bytes) -> None:
    """Write the guards of an encoded `GuardList`, so that they outlast a power cut. Raises OSError, InvalidDocument."""
    services = decode(GuardList, data).services
    real_names = _real_names([unit for service in services for unit in service.units if "@." not in unit])
    claims = {}
    # The files get the runner's permissions, whatever the shell's umask is.
    umask = os.umask(0o022)
    try:
        # systemd does not need this directory, so a host on which nothing was ever enabled may lack it.
        host_files.UNITS.mkdir(parents=True, exist_ok=True)
        for service in services:
            units = [real_names.get(unit, unit) for unit in service.units]
            for unit in filter(_may_have_guard, units):
                host_files.install_guard(unit, host_files.guard_text(service.name, unit, watched=False))
            if service.payloads:
                claims[units[0]] = set(parse_valid(service.payloads))
        if claims:
            host_files.RUN.mkdir(exist_ok=True)
            payload_guards.install(claims)
    finally:
        os.umask(umask)
    systemctl("daemon-reload")


def _real_names(units: list[str]) -> dict[str, str]:
    """The runner would release the guard of an alias as another unit's, and so leave a hold on the real one."""
    shown = systemctl("show", "--property=Id", "--", *units).stdout.split()
    names = [line.removeprefix("Id=") for line in shown]
    return dict(zip(units, names, strict=True)) if len(names) == len(units) else {}


def _catch_up(store: Files) -> None:
    """Wait until the replica has every acknowledged write. Raises TotemdClientError."""
    deadline = time.monotonic() + CATCH_UP_S
    # Files that await a recovery do not change, and the repair may need the new host.
    while store.status()["reason"] not in OVERRIDABLE:
        try:
            store.barrier()
            return
        except TotemdClientError:
            if time.monotonic() >= deadline:
                raise
        time.sleep(POLL_S)


def main() -> None:
    """Print the list. The joining host is in the nodelist by now, so any later unit waits for it (OWN-45)."""
    try:
        with blocking.connect(name="totemd") as daemon, opened(files_at(None, "totemd"), STORE_WAIT_S) as store:
            _catch_up(store)
            view = Access(daemon, store).view()
    except TotemdClientError as error:
        sys.exit(str(error))
    sys.stdout.buffer.write(encode(GuardList(tuple(guarded_services(view.snapshot, view.names)))))


if __name__ == "__main__":
    main()
