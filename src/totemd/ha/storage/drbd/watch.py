"""The runner's part: says whether a DRBD disk may be promoted, and makes up for handlers that did not run."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from typing import Final

from totemd.client.errors import TotemdClientError
from totemd.errors import OperatorError
from totemd.ha.core.model.conditions import Condition, Effect, if_any
from totemd.ha.core.model.observation import Observation
from totemd.ha.core.model.reports import Mirror
from totemd.ha.core.model.warning_kinds import DRBD_SETTINGS, FROZEN_DISK, MISJUDGED_DISK, OUTDATED_DISK, REPLICATION
from totemd.ha.definitions import Unsafe
from totemd.ha.storage.drbd import core, dropping, layout, settings
from totemd.ha.storage.drbd.core import Connection, Disk
from totemd.ha.storage.drbd.differences import DifferenceWatch
from totemd.ha.storage.drbd.ledger import Ledger
from totemd.ha.storage.drbd.repairs import Differences
from totemd.ha.storage.drbd.resource import Causes, Resource, devices, run
from totemd.record import record

UNPROMOTABLE: Final = "unpromotable"
LOST_DISK: Final = "lost-disk"

EXAMINE_S: Final = 30.0
"""How often DRBD's tools are run while neither /proc/drbd nor the record changes."""
REPAIR_S: Final = 20.0
"""How long a resource stays down, StandAlone or frozen before each attempt to end that."""
HANDLER_S: Final = 60.0
"""How long it stays frozen instead while `fence-peer` still runs. On a busy host, a second call would slow both."""


@record
class _Inputs:
    """What can be read without DRBD's tools. A change of it is the reason to run them."""

    stored: core.Record | None
    differences: Differences | None
    volumes: dict[str, core.Volume]
    minors: frozenset[str]
    """Those of all resources, because a new one may belong to this resource."""
    has_sync_lasted: bool
    """Whether the disks have been in sync for longer than a one-sided handshake can last."""


class ResourceWatch:
    """Follows one resource. `poll` blocks."""

    def __init__(self, name: str, log: Callable[[str], object]) -> None:
        self._resource = Resource(name)
        self.ledger = Ledger(name)
        self.differences = DifferenceWatch(name, self.ledger)
        self._log = log
        self._mirror = Mirror(name)
        """The connection as last read. It stays while DRBD's files are unreadable."""
        self._record: core.Record | None = None
        """The record as last read or written. It stays while the store does not answer."""
        self._look: core.Look | None = None
        """The last examination's look; None if that has failed."""
        self._fault = ""
        """Why the last examination has failed, or what it found wrong with the settings."""
        self._fault_kind = UNPROMOTABLE
        self._settings_warning = ""
        self._causes = Causes()
        """What the kernel's log said about `_look`."""
        self._frozen_since: float | None = None
        """Since when DRBD has waited for `fence-peer`; None if it does not."""
        self._owes_connect = False
        """Whether the resource is StandAlone because of a repair that this watch has yet to finish."""
        self._inputs: _Inputs | None = None
        """The inputs at the last examination."""
        self._examine_at = 0.0
        """When the next examination is due, even if they stay the same."""
        self._in_sync_since: float | None = None
        """Since when every poll has found the disks in sync; None if the last one has not."""
        self._repair_at: float | None = None
        """When to repair, if the need lasts until then."""

    def poll(self, now: float, *, is_stalled: bool = False) -> Observation:
        """Examine and repair the resource, and update its record. Raises OSError in a shortage."""
        with suppress(TotemdClientError):
            self._record, _ = self.ledger.read()
            self.differences.read()
        self._examine_if_due(now)
        look = self._look
        if look is None:
            with suppress(OperatorError):
                self._bring_up(now)
            return Observation(conditions=(*self._bars(""), *self.differences.warnings(self._record)))
        self.differences.update(look, now, failed_verify=self._causes.has_failed_verify)
        # STALL-5: a stalled disk cannot go on alone, and recording that would bar the standby.
        if not (is_stalled and look.is_frozen):
            with suppress(TotemdClientError, OperatorError):
                self._repair(look, now)
            with suppress(TotemdClientError, OperatorError):
                self._update_record(look)
        name = self._resource.name
        obstacle = core.obstacle(self._record, look)
        lagging = core.lagging_host(self._record, look, self._mirror.peer or "the peer")
        conditions = list(self.differences.warnings(self._record))
        if self._is_misjudged(look):
            conditions.append(_misjudged_warning(name))
        else:
            conditions += _warnings(name, self._record, look, obstacle, lagging)
        if self._settings_warning:
            conditions.append(Condition(DRBD_SETTINGS, name, self._settings_warning))
        # Without its own disk, the owner is one fault away from having no data.
        if look.is_primary and not all(volume.has_disk for volume in look.volumes):
            conditions.append(Condition(LOST_DISK, "", f"DRBD resource {name} has lost its disk", Effect.FAILS))
        return Observation(conditions=(*self._bars(obstacle), *conditions))

    def _bars(self, obstacle: str) -> tuple[Condition, ...]:
        """Say why this host cannot promote."""
        if self._fault:
            return if_any(self._fault_kind, self._fault, Effect.BARS)
        return if_any(UNPROMOTABLE, obstacle and f"DRBD resource {self._resource.name}: {obstacle}", Effect.BARS)

    def mirror(self) -> Mirror | None:
        """Return the resource's connection, or None while the resource is down."""
        if not self._resource.volumes():
            return None
        return self._mirror

    def _time_in_sync(self, now: float) -> float:
        """Note whether the disks are in sync, and return for how long they have been."""
        volumes = self._resource.volumes().values()
        is_in_sync = bool(volumes) and all(volume.are_both_up_to_date for volume in volumes)
        if not is_in_sync:
            self._in_sync_since = None
            return 0.0
        if self._in_sync_since is None:
            self._in_sync_since = now
        return now - self._in_sync_since

    def _examine_if_due(self, now: float) -> None:
        in_sync_s = self._time_in_sync(now)
        inputs = _Inputs(
            self._record,
            self.differences.known,
            self._resource.volumes(),
            frozenset(devices()),
            has_sync_lasted=in_sync_s >= core.HANDSHAKE_S,
        )
        if inputs != self._inputs:
            self._examine(in_sync_s)
            self._inputs = inputs
            # DRBD changes its UUIDs a moment after its state, so a change is examined twice.
            self._examine_at = now
        elif now >= self._examine_at:
            self._examine(in_sync_s)
            self._examine_at = now + EXAMINE_S

    def _examine(self, in_sync_s: float) -> None:
        """Run DRBD's tools."""
        fault = ""
        is_safe = True
        read_files = cache(layout.read_files)
        try:
            self._settings_warning = settings.check(self._resource, read_files)
        except OperatorError as error:
            fault = str(error)
            self._settings_warning = fault
            is_safe = not isinstance(error, Unsafe)
        self._fault_kind = DRBD_SETTINGS if fault else UNPROMOTABLE
        if self._resource.volumes():
            with suppress(OperatorError):
                self._mirror = layout.find_mirror(self._resource.name, read_files())
        try:
            self._look = self._resource.look(is_safe=is_safe, in_sync_s=in_sync_s)
            self._causes = self._resource.causes()
        except OperatorError as error:
            self._look = None
            fault = fault or str(error)
        self._fault = fault
        assert self._look or self._fault, "a disk in an unknown state must not pass as ready"

    def _update_record(self, look: core.Look) -> None:
        """Apply DRBD-5 and DRBD-8."""
        rule = core.renew if self.ledger.is_aging else core.refresh
        # `look` only shows whether a write is needed. The write takes a new one, after its own read.
        if rule(self._record, look):
            self._record = self.ledger.change(rule, lambda: self._resource.look(is_safe=look.is_safe))

    def _repair(self, look: core.Look, now: float) -> None:
        """Apply DRBD-6 and DRBD-9."""
        name = self._resource.name
        if self._resource.must_stay_apart():
            if not _is_standalone(look):
                self._log(f"disconnecting DRBD resource {name}, which has lost its disk, and has no current peer")
                run("drbdadm", "disconnect", "--force", name)
            return
        if not _is_standalone(look):
            self._owes_connect = False
        if not _needs_consent(look):
            self._frozen_since = None
        elif self._frozen_since is None:
            self._frozen_since = now
        is_stuck = _is_standalone(look) or _needs_consent(look)
        if self._is_repair_due(now, is_needed=is_stuck and not self._fault) and not self._awaits_handler(now):
            self._reconnect(look, now)

    def _awaits_handler(self, now: float) -> bool:
        has_time_left = self._frozen_since is not None and now < self._frozen_since + HANDLER_S
        return has_time_left and self._resource.is_fencing()

    def _bring_up(self, now: float) -> None:
        """Apply DRBD-11."""
        is_down = not self._resource.volumes()
        if not is_down or not self._is_repair_due(now, is_needed=True):
            return
        # This raises for a version of DRBD that is not supported.
        self._resource.show()
        if self._resource.attach_after_failed_start():
            self._log(f"attached DRBD resource {self._resource.name}, whose unit had failed to start")

    def _is_repair_due(self, now: float, *, is_needed: bool) -> bool:
        """Return True once for every REPAIR_S that the need lasts."""
        if not is_needed:
            self._repair_at = None
        elif self._repair_at is None:
            self._repair_at = now + REPAIR_S
        elif now >= self._repair_at:
            self._repair_at = None
            return True
        return False

    def _is_misjudged(self, look: core.Look) -> bool:
        """Return whether DRBD wants to overwrite the disk that the record calls the only current one."""
        return self._causes.has_refused_resync and core.is_recorded_alone(self._record, look)

    def _reconnect(self, look: core.Look, now: float) -> None:
        assert not self._fault, "unsafe settings could discard data at the handshake"
        name = self._resource.name
        if _needs_consent(look):
            # This raises unless the handler, which DRBD then calls again, would consent.
            self.ledger.change(core.fence, self._resource.look)
            if not _is_standalone(look):
                self._log(f"disconnecting DRBD resource {name}, which is frozen")
                run("drbdadm", "disconnect", "--force", name)
            self._owes_connect = True
        dropped_until = dropping.dropped_until(name)
        is_drop_over = dropped_until is not None and now >= dropped_until
        is_wanted = self._owes_connect or is_drop_over or self._resource.causes().has_given_up
        if is_wanted and self.differences.allows_reconnect and not self._is_misjudged(look):
            # This fails while the host lacks its address.
            run("drbdadm", "connect", name)
            self._owes_connect = False
            self._log(f"reconnecting DRBD resource {name}, which is not in sync")


def _is_standalone(look: core.Look) -> bool:
    # The volumes share one connection.
    return look.volumes[0].connection == Connection.STANDALONE


def _needs_consent(look: core.Look) -> bool:
    """Return whether DRBD still waits for `fence-peer`."""
    return look.is_frozen and any(volume.peer_disk == Disk.UNKNOWN for volume in look.volumes)


def _warnings(
    name: str, stored: core.Record | None, look: core.Look, obstacle: str, lagging: str
) -> Iterator[Condition]:
    if look.is_frozen:
        text = "until its peer returns, or the loss of the peer is recorded in the shared files"
        if obstacle:
            text = f"and {obstacle}: reset the host with `reboot --force --no-sync`"
        yield Condition(FROZEN_DISK, name, f"DRBD resource {name} is frozen {text}", harms_clients=True)
    if obstacle and not look.peer_is_primary:
        text = "if the current disk is lost for good, see `totemctl service accept-data-loss`"
        if stored == core.RESTORED and look.is_in_sync:
            text = "confirm it with `totemctl service accept-data-loss`, which loses nothing if no disk was replaced"
        yield Condition(OUTDATED_DISK, name, f"DRBD resource {name} cannot be promoted", remedy=text)
    for volume in look.volumes:
        if not volume.is_in_sync and not core.have_same_writes(stored, look):
            text = f"DRBD resource {name} {_why_not_in_sync(name, volume)}"
            if lagging:
                text += f"; the disk of {lagging} may lack writes"
            yield Condition(REPLICATION, name, text)


def _misjudged_warning(name: str) -> Condition:
    danger = f"DRBD would overwrite the only current disk of {name} at a reconnect or a reboot"
    on_peer = f"`drbdadm down {name}`, `drbdadm invalidate {name}` and `drbdadm up {name}`"
    advice = f"on its peer run {on_peer}, then here `drbdadm connect {name}`"
    return Condition(MISJUDGED_DISK, name, f"{danger}: {advice}", harms_clients=True)


def _why_not_in_sync(name: str, volume: core.Volume) -> str:
    if dropping.dropped_until(name) is not None:
        return "is disconnected for a while, because its peer's disk had stalled"
    if volume.connection == Connection.STANDALONE:
        causes = "look for a failed bind or a split brain in `dmesg`"
        return f"is StandAlone: {causes}; unless a verify has found differences, run `drbdadm adjust {name}`"
    if not volume.is_connected:
        return "has no connection to its peer"
    if volume.differs:
        return "has marked blocks, which may be writes that the standby lacks"
    if volume.connection == Connection.CONNECTED:
        return f"is not redundant: this disk is {volume.disk}, and the peer's is {volume.peer_disk}"
    return "is resynchronizing"
