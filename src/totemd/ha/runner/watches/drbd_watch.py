"""Follows the DRBD resources of one service, on its owner and on the standbys."""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from math import inf
from typing import Final

import trio

from totemd.errors import OperatorError
from totemd.ha.core.model.conditions import Condition, Effect, if_any
from totemd.ha.core.model.reports import Mirror
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.ha.storage.drbd.core import resources_of
from totemd.ha.storage.drbd.resource import Resource
from totemd.ha.storage.drbd.watch import UNPROMOTABLE, ResourceWatch
from totemd.host.clock import clock

POLL_S: Final = 1.0


class DrbdWatch(ServiceSource):
    """Polls each resource's `ResourceWatch`."""

    topic = "replication"
    valid_s = 180.0
    awaited_s = 10.0
    if_unknown = Effect.LAST_RESORT
    # A change of DRBD's state is examined twice, and that needs the pause in between.
    follows_changes = False

    def __init__(
        self, stalled: Callable[[], Collection[str]], log: Callable[[str], object], note: Callable[[str], object]
    ) -> None:
        """`stalled()` returns the resources whose local disk has stalled, and `note` adds to the cluster's history."""
        self._stalled = stalled
        self._log = log
        self._note = note
        self._names: list[str] = []
        """The resources to follow."""
        self._watches: dict[str, ResourceWatch] = {}
        """The resources of the last poll, by name. Only the polling thread changes this."""
        self._conditions: list[Condition] = []
        """Those of the last poll that has worked."""
        self._has_polled = False

    def follow(self, units: Iterable[str]) -> None:
        names = resources_of(units)
        if names != self._names:
            self._names = names
            self.wake()

    def concerns(self, service: Watched) -> bool:
        # After the last resource has gone, one more poll closes its watch.
        return bool(self._names or self._watches)

    def pause_s(self) -> float:
        return POLL_S if self._names or self._watches else inf

    async def wait_for_result(self) -> None:
        """Return once it is known whether this host may promote."""
        if not self._has_polled:
            await self.wait_for_look()

    async def examine(self, service: Watched) -> list[Condition]:
        try:
            self._conditions, mirrors = await self.in_thread(self._poll, self._names)
            service.exposed.update(mirrors=mirrors)
            conditions = self._conditions
        except (OSError, MemoryError, OperatorError) as error:
            conditions = list(if_any(UNPROMOTABLE, f"cannot examine DRBD: {error}", Effect.BARS))
            conditions += (one for one in self._conditions if one.effect is not Effect.BARS)
        for watch in self._watches.values():
            while watch.differences.news:
                self._note(watch.differences.news.pop(0))
        self._has_polled = True
        return conditions

    async def close(self) -> None:
        """Close all resources' watches, also in a task that is cancelled."""
        if self._watches:
            with trio.move_on_after(POLL_S) as scope, suppress(OSError, MemoryError, OperatorError):
                scope.shield = True
                await self.in_thread(self._poll, list[str]())

    def _poll(self, names: list[str]) -> tuple[list[Condition], tuple[Mirror, ...]]:
        """Examine these resources, and stop watching any others. Blocks."""
        for name in self._watches.keys() - names:
            self._watches[name].ledger.close()
            # Unlike after a restart of the runner, nobody will see what happens to the disk next.
            if name not in self._names:
                Resource(name).forget_looks()
        self._watches = {name: self._watches.get(name) or ResourceWatch(name, self._log) for name in names}
        conditions: list[Condition] = []
        for name, watch in self._watches.items():
            conditions += watch.poll(clock(), is_stalled=name in self._stalled()).conditions
        mirrors = (watch.mirror() for watch in self._watches.values())
        return conditions, tuple(filter(None, mirrors))
