"""Adds and removes the addresses of a service whose units keep running (OWN-43)."""

from collections.abc import Callable

import trio

from totemd.ha.core.model.definitions import Resources
from totemd.ha.runner.activation.parts import Parts
from totemd.ha.runner.activation.starting import Starter
from totemd.host.shortage.failures import SHORTAGES


class Readdresser:
    """A step of the phase SUPERVISING. It calls `changed` once `Parts.resources` has the new addresses."""

    def __init__(self, parts: Parts, starter: Starter, changed: Callable[[], None]) -> None:
        self._parts = parts
        self._starter = starter
        self._changed = changed
        self.wanted: Resources | None = None
        """What the core has asked for, until that is done or withdrawn."""

    async def run(self) -> str:
        """Carry out the request, if there is one. Return why that has failed, or ""."""
        parts = self._parts
        wanted = self.wanted
        if wanted is None:
            return ""
        adds = not wanted.exclusive <= parts.resources.exclusive
        try:
            if adds:
                await self._put_under_deadline(wanted)
            if self.wanted is wanted:
                self._change(wanted, adds=adds)
        except OSError as error:
            return str(error) or type(error).__name__
        finally:
            parts.presence.cover(parts.resources)
        with SHORTAGES.tolerated():
            parts.presence.record()
        return ""

    async def _put_under_deadline(self, wanted: Resources) -> None:
        parts = self._parts
        parts.presence.cover(wanted)
        parts.presence.record()
        await parts.host.deadman.confirm()
        await trio.lowlevel.checkpoint_if_cancelled()

    def _change(self, wanted: Resources, *, adds: bool) -> None:
        """Without an await, so that the resources and the managed addresses never differ."""
        parts = self._parts
        self.wanted = None
        parts.addresses.change(wanted.addresses)
        parts.resources = wanted
        self._changed()
        if adds and not self._starter.owes_addresses:
            self._starter.add_addresses()
