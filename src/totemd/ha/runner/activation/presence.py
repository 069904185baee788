"""What of a service may be active on this host, and until when, for the dead man's switch and any later runner."""

import json
import time
from contextlib import suppress
from dataclasses import asdict
from ipaddress import ip_interface
from math import inf

from totemd.documents import InvalidDocument, decode
from totemd.ha.core.model.definitions import Resources
from totemd.ha.core.model.observation import (
    Observation,
    combine,
    present,
)
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.placing.risks import reasons_of
from totemd.ha.deadlines import Deadline
from totemd.ha.host_files import ServiceFiles, active_services, update
from totemd.ha.mounts import table
from totemd.ha.runner import footprint
from totemd.ha.runner.addresses import AddressGroup
from totemd.ha.runner.deadman import Deadman
from totemd.ha.runner.footprint import Footprint
from totemd.ha.runner.unit_group import UnitGroup
from totemd.host.clock import clock
from totemd.host.paths import path_exists
from totemd.host.shortage.failures import unless_shortage
from totemd.record import record, replace


@record
class Leftover:
    """What an earlier runner has recorded about a service that may still be active."""

    resources: Resources | None
    footprint: Footprint
    deadline: Deadline | None
    escaped: tuple[tuple[str, int, int], ...] = ()
    """The processes in `footprint.escaped`, each after its unit. They can be found only while their parents live."""
    units: tuple[ManagedUnit, ...] = ()
    """Those that needed fencing. The reason may have been only observed, or be gone from an edited file."""


def read_leftovers() -> dict[str, Leftover]:
    """Return all of them by service, or raise OSError. A service that was left out could be taken for stopped."""
    found = {}
    for name in active_services():
        files = ServiceFiles(name)
        left = Leftover(None, footprint.load(name), None)
        with suppress(FileNotFoundError, InvalidDocument, ValueError, TypeError):
            text = files.resources.read_bytes()
            left = replace(left, resources=decode(Resources, text))
            stored = json.loads(text)
            escaped = tuple((unit, pid, started) for unit, pid, started in stored.get("escaped", ()))
            units = tuple(ManagedUnit(**unit) for unit in stored.get("needing_fencing", ()))
            left = replace(left, escaped=escaped, units=units)
        with unless_shortage():
            left = replace(left, deadline=Deadline(files.deadline))
        found[name] = left
    return found


def why_killed(deadline: float) -> str:
    """Describe a kill for the history, which may hear of it much later."""
    moment = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(time.time() + deadline - clock()))
    return f"its deadline passed at {moment}, and no totemd-services had renewed it"


class Presence:
    """The parts of one service, and their record in /run."""

    def __init__(
        self, resources: Resources, leftover: Leftover, group: UnitGroup, addresses: AddressGroup, deadman: Deadman
    ) -> None:
        self._name = leftover.footprint.name
        self.cover(resources)
        self._deadman = deadman
        self._shared = leftover.deadline
        """The deadline as the dead man's switch sees it; None while the service is stopped."""
        self._disks_of_host: set[str] = set()
        """The sources of bind mounts. They stay the host's, also if it unmounts them for a while."""
        self.group, self.addresses = group, addresses
        for unit, pid, started in leftover.escaped:
            group.escaped.setdefault(unit, {})[pid] = started
        self.files = ServiceFiles(self._name)
        self.recorded = leftover.footprint
        self.units: tuple[ManagedUnit, ...] = ()
        """See `Workload.units`."""
        self.inherited_units = {unit.name: unit for unit in leftover.units}
        self.deadline = self._shared.at if self._shared else inf
        self.is_killed = False
        self.expired_at: float | None = None
        """The deadline at which the service was killed, unless the core has killed it before."""

    def cover(self, resources: Resources) -> None:
        """Say what `record` is to list. An address must be on record before it is added."""
        self._resources = resources
        self._ips = [str(ip_interface(text).ip) for text in resources.addresses]

    def footprint(self) -> Footprint:
        """Return what may be active now."""
        group = self.group
        escaped = {(pid, started) for pid, started in self.recorded.escaped}
        with suppress(OSError):
            alive = self.recorded.escaped_pids()
            escaped = {process for process in escaped if process[0] in alive}
        escaped.update(process for found in group.escaped.values() for process in found.items())
        units, ips = list(group.scope.members), list(self._ips)
        return Footprint(self._name, units, ips, group.needing_stop_command(), sorted(escaped), self.recorded.disks)

    def record(self) -> None:
        """Bring the record up to date. Raises OSError."""
        if self._shared is None:
            self.files.deadline.unlink(missing_ok=True)
            self._shared = Deadline(self.files.deadline)
            self._shared.at = max(self.deadline, clock())
            self._deadman.watch(self.footprint())
        self.mark_frozen()
        current = self.footprint()
        seen, own = table.all_disks(current.mounts), table.disks(current.mounts)
        self._disks_of_host |= seen - own
        current = current._replace(disks=sorted({*current.disks, *(own - self._disks_of_host)}))
        self._deadman.watch(current, is_new=False)
        stored = asdict(self._resources) | {"footprint": current._asdict()}
        stored["escaped"] = [(unit, *one) for unit, found in self.group.escaped.items() for one in found.items()]
        stored["needing_fencing"] = [asdict(unit) for unit in self.units if reasons_of(unit)]
        # The URL of the check may have a token.
        update(self.files.resources, json.dumps(stored), private=True)
        self.recorded = current

    def move_deadline(self, deadline: float) -> bool:
        """Return False if the dead man's switch may have acted on the previous one."""
        before, self.deadline = self.deadline, deadline
        if self._shared is None or self._shared.move(deadline):
            return True
        self._note_expiry(before)
        return False

    def _note_expiry(self, deadline: float) -> None:
        if self._shared and not self.is_killed and clock() >= deadline:
            self.expired_at = self.expired_at or deadline

    def note_kill(self) -> None:
        self._note_expiry(self.deadline)
        self.is_killed = True

    @property
    def is_intact(self) -> bool:
        """See `Workload.is_intact`. Each stop and each kill begins with the removal of that file."""
        return not self.is_killed and clock() < self.deadline and path_exists(self.files.owner)

    def mark_frozen(self) -> None:
        """Record whether the service has a deadline."""
        if (self._shared.at if self._shared else self.deadline) < inf:
            self.files.frozen.unlink(missing_ok=True)
        else:
            with suppress(OSError):
                self.files.frozen.touch()

    def close_guards(self) -> None:
        """Have systemd skip all further starts."""
        with suppress(FileNotFoundError):
            self.files.owner.unlink()
            # So the dead man's switch has not acted. It may be as late as this process.
            self.note_active()

    def note_active(self) -> None:
        """Record that the service may have been active until now."""
        if self._shared:
            self._shared.note_active()

    @property
    def is_recorded(self) -> bool:
        """Whether this runner or an earlier one has started or seen the service, and not verified its stop."""
        return bool(self.recorded.units or self.recorded.ips)

    async def observe(self) -> Observation:
        """Observe all parts of the service. Raises OSError."""
        units = await self.group.observe()
        if not units.is_absent and self.recorded.spared:
            # The dead man's switch cannot see what a stop command has yet to end.
            self.note_active()
        if units.is_present:
            return units
        seen = combine(units, present(self.footprint().remains()), present(self.addresses.remains()))
        if seen.is_absent and not await self._deadman.release(self._name):
            return present("an unmount or kill has not finished")
        return seen

    def clear(self) -> float:
        """Delete the record of a stopped service. Return for how long it may have outlasted its deadline."""
        self._note_expiry(self.deadline)
        self.addresses.remove()
        self.files.remove()
        self.group.escaped.clear()
        self.inherited_units.clear()
        self._disks_of_host.clear()
        shared, self._shared = self._shared, None
        self.is_killed, self.recorded = False, Footprint(self._name)
        return shared.overdue_s if shared else 0.0
