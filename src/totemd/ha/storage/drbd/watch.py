"""The runner's part: says whether a DRBD disk may be promoted, and makes up for handlers that did not run."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final

import trio

from totemd.client.errors import TotemdClientError
from totemd.errors import OperatorError
from totemd.ha.core.model import FROZEN_DISK, OUTDATED_DISK, REPLICATION, Caveat
from totemd.ha.definitions import Unsafe
from totemd.ha.storage.drbd import core, settings
from totemd.ha.storage.drbd.ledger import Ledger
from totemd.ha.storage.drbd.resource import Resource, devices, run
from totemd.host.clock import clock
from totemd.host.shortage.threads import in_thread

POLL_S: Final = 1.0
EXAMINE_S: Final = 30.0
"""How often DRBD's tools are run while neither /proc/drbd nor the record changes."""
REPAIR_S: Final = 20.0
"""How long a resource stays StandAlone or frozen before each attempt to end that."""


class ResourceWatch:
    """Follows one resource. `poll` blocks."""

    def __init__(self, name: str, log: Callable[[str], object]) -> None:
        self._resource, self.ledger, self._log = Resource(name), Ledger(name), log
        self._record: core.Record | None = None
        self._look: core.Look | None = None
        self._fault = ""
        self._inputs: object = None
        self._examine_at = 0.0
        self._in_sync_since: float | None = None
        self._repair_at: float | None = None

    def poll(self, now: float) -> tuple[str, list[Caveat]]:
        """Return why this host cannot promote the resource, and the warnings. Raises OSError in a shortage."""
        with suppress(TotemdClientError):
            self._record, _ = self.ledger.read()
        volumes = self._resource.volumes().values()
        since = now if self._in_sync_since is None else self._in_sync_since
        self._in_sync_since = since if volumes and all(one.is_in_sync for one in volumes) else None
        in_sync_s = 0.0 if self._in_sync_since is None else now - since
        inputs = self._record, devices(), in_sync_s >= core.HANDSHAKE_S
        if inputs != self._inputs or now >= self._examine_at:
            self._examine(in_sync_s)
            # DRBD changes its UUIDs a moment after its state, so a change is examined twice.
            self._inputs, self._examine_at = inputs, now + (EXAMINE_S if inputs == self._inputs else 0)
        if not (look := self._look):
            return self._fault, []
        with suppress(TotemdClientError, OperatorError):
            self._repair(look, now)
        with suppress(TotemdClientError, OperatorError):
            rule = core.renew if self.ledger.is_aging else core.refresh
            if rule(self._record, look):
                self._record = self.ledger.change(rule, lambda: self._resource.look(is_safe=look.is_safe))
        name, reason = self._resource.name, core.obstacle(self._record, look)
        return self._fault or (reason and f"DRBD resource {name}: {reason}"), list(_warnings(name, look, reason))

    @property
    def failure(self) -> str:
        """Why a service must not go on running here. Without its own disk, it is one fault away from having no data."""
        volumes = self._look.volumes if self._look and self._look.is_primary else ()
        is_lost = any(one.disk not in core.ATTACHED for one in volumes)
        return f"DRBD resource {self._resource.name} has lost its disk" if is_lost else ""

    def _examine(self, in_sync_s: float) -> None:
        fault, look = None, None
        try:
            settings.check(self._resource)
        except OperatorError as error:
            fault = error
        try:
            look = self._resource.look(is_safe=not isinstance(fault, Unsafe), in_sync_s=in_sync_s)
        except OperatorError as error:
            fault = fault or error
        self._fault, self._look = str(fault or ""), look

    def _repair(self, look: core.Look, now: float) -> None:
        # Implements rules DRBD-6 and DRBD-9.
        name, is_given_up = self._resource.name, look.volumes[0].connection == "StandAlone"
        needs_consent = look.is_frozen and any(one.peer_disk == "DUnknown" for one in look.volumes)
        # A graceful disconnect gives the Primary a new UUID, so that a resync follows.
        needs_resync = any(one.has_skipped_resync and core.PRIMARY in (one.role, one.peer_role) for one in look.volumes)
        if self._resource.must_stay_apart():
            if not is_given_up:
                self._log(f"disconnecting DRBD resource {name}, which has lost its disk, and has no current peer")
                run("drbdadm", "disconnect", "--force", name)
        elif self._fault or not (is_given_up or needs_consent or needs_resync):
            self._repair_at = None
        elif self._repair_at is None:
            self._repair_at = now + REPAIR_S
        elif now >= self._repair_at:
            self._repair_at = None
            if needs_consent:
                self.ledger.change(core.fence, self._resource.look)
            elif is_given_up and self._resource.was_disconnected_by_hand():
                return
            self._log(f"reconnecting DRBD resource {name}, which is {'frozen' if needs_consent else 'not in sync'}")
            if not is_given_up:
                run("drbdadm", "disconnect", *["--force"] * needs_consent, name)
            run("drbdadm", "connect", name)


def _warnings(name: str, look: core.Look, obstacle: str) -> Iterator[Caveat]:
    if look.is_frozen:
        text = "until its peer returns, or the loss of the peer is recorded in the shared files"
        if obstacle:
            text = f"and {obstacle}: reset the host with `reboot --force --no-sync`"
        yield Caveat(f"{FROZEN_DISK}:{name}", f"DRBD resource {name} is frozen {text}")
    if obstacle and not look.peer_is_primary:
        text = "if the current disk is lost for good, see `totemctl service accept-data-loss`"
        yield Caveat(f"{OUTDATED_DISK}:{name}", f"DRBD resource {name} cannot be promoted; {text}")
    for one in look.volumes:
        if one.is_in_sync:
            continue
        if one.connection == "StandAlone":
            text = f"is StandAlone: run `drbdadm adjust {name}`, and look for a split brain in the kernel's log"
        elif not one.is_connected:
            text = "has no connection to its peer"
        elif one.has_skipped_resync:
            text = "has blocks that differ, and is resynchronized once the service has run for a moment"
        elif one.connection == "Connected":
            text = f"is not redundant: this disk is {one.disk}, and the peer's is {one.peer_disk}"
        else:
            text = "is resynchronizing"
        yield Caveat(f"{REPLICATION}:{name}", f"DRBD resource {name} {text}")


class ServiceWatch:
    """Follows the resources of one service, on its owner and on the standbys."""

    def __init__(self, changed: Callable[[], object], log: Callable[[str], object]) -> None:
        self._changed, self._log = changed, log
        self._names: list[str] = []
        self._watches: dict[str, ResourceWatch] = {}
        self._due = trio.Event()
        self._examined = trio.Event()
        self.problem = self.failure = ""
        self.warnings: list[Caveat] = []

    def follow(self, units: Iterable[str]) -> None:
        self._names = core.resources_of(units)
        self._due.set()

    async def wait_for_result(self) -> None:
        """Return once `problem` is known."""
        if self._names:
            await self._examined.wait()

    async def run(self) -> None:
        """Watch until cancelled."""
        try:
            await self._keep_polling()
        finally:
            with trio.move_on_after(POLL_S) as scope:
                scope.shield = True
                if self._watches:
                    await in_thread(self._poll, list[str](), abandon_on_cancel=True)

    async def _keep_polling(self) -> None:
        while True:
            self._due = trio.Event()
            if self._names or self._watches or self.problem:
                found = await in_thread(self._poll, self._names, abandon_on_cancel=True)
                failure = "; ".join(one.failure for one in self._watches.values() if one.failure)
                if (*found, failure) != (self.problem, self.warnings, self.failure):
                    self.problem, self.warnings, self.failure = *found, failure
                    self._changed()
                self._examined.set()
                await trio.sleep(POLL_S)
            else:
                await self._due.wait()

    def _poll(self, names: list[str]) -> tuple[str, list[Caveat]]:
        try:
            for name in self._watches.keys() - names:
                self._watches[name].ledger.close()
            self._watches = {name: self._watches.get(name) or ResourceWatch(name, self._log) for name in names}
            found = [one.poll(clock()) for one in self._watches.values()]
        except (OSError, MemoryError, OperatorError) as error:
            return f"cannot examine DRBD: {error}", self.warnings
        return next((text for text, _ in found if text), ""), [one for _, warnings in found for one in warnings]
