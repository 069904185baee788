"""Watches a service that this process has not started, or could not stop."""

from math import inf
from typing import Final

import trio

from totemd.ha.core.model.observation import CLEAR, Observation, combine
from totemd.ha.runner.activation.parts import Parts, WorkloadView
from totemd.ha.runner.activation.stopping import Stopper
from totemd.ha.runner.unit_group import RECHECK_S
from totemd.ownership.states import State
from totemd.record import replace

PAYLOAD_POLL_S: Final = 5.0


class Standby:
    """The phase STANDING_BY."""

    def __init__(self, service: WorkloadView, parts: Parts, stopper: Stopper) -> None:
        self._service = service
        self._parts = parts
        self._stopper = stopper

    async def run(self) -> None:
        """Look until cancelled. Raises OSError."""
        if self._service.state is State.UNKNOWN:
            await self._parts.units.payloads.wait_for_look()
        while True:
            await self._look()

    async def _look(self) -> None:
        service = self._service
        parts = self._parts
        await parts.take_turn()
        await parts.examine_mount_need(service)
        seen = await self._stopper.observe()
        was_present = service.state in (State.STRAY, State.BLOCKED) or parts.presence.is_recorded
        awaits_cleanup = not combine(*parts.units.payloads.look().values()).is_absent
        # OWN-33: without a sign of a copy there is nothing to stop, and the observation carries the doubt.
        if seen.is_absent or not (seen.is_present or was_present or awaits_cleanup):
            await service.enter(State.STOPPED, seen=seen)
            await self._wait_for_news(seen)
        elif service.state is State.BLOCKED:
            await service.enter(State.BLOCKED, seen.evidence + await self._stopper.name_mount_users(), seen)
            # The obstacle may go away, as when a disk answers again.
            self._stopper.try_again()
            await trio.sleep(RECHECK_S)
        else:
            evidence = seen.evidence.replace(" still ", " ")
            await service.enter(State.STRAY, evidence, replace(seen, evidence=evidence))
            parts.presence.record()
            await parts.units.wait(RECHECK_S)

    async def _wait_for_news(self, seen: Observation) -> None:
        """Wait while the service stays stopped. Units and addresses cause events, but payloads do not."""
        units = self._parts.units
        must_poll = units.payloads.units or not seen.is_absent
        while not await units.wait(PAYLOAD_POLL_S if must_poll else inf):
            if combine(seen, *units.payloads.look().values()) != CLEAR:
                return
