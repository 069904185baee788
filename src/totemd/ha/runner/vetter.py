"""Finds this host's objections to a definition that no command has shown to the nodes (OWN-44)."""

import shlex
from collections.abc import Awaitable, Callable, Collection
from ipaddress import ip_interface
from typing import Final

import trio

from totemd.client.errors import TotemdClientError
from totemd.ha.core.model.conditions import EVIDENCE_LENGTH_MAX, Condition, Effect, if_any, in_force
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.warning_kinds import ADDRESS_TAKEN, OBJECTION, VITAL
from totemd.ha.runner import review
from totemd.ha.runner.addresses import Network
from totemd.ha.runner.inventory import QUERIES, Inventory
from totemd.ha.settings import new_features
from totemd.releases import ClusterVersion

PROBED_MAX: Final = 128
"""How many addresses are probed at once. A restore brings all services together."""


class Vetter:
    """Shared by all services. Their examinations run in `tasks`."""

    def __init__(
        self,
        inventory: Inventory,
        network: Network,
        cluster_version: Callable[[], Awaitable[ClusterVersion]],
        tasks: trio.Nursery,
    ) -> None:
        self._inventory = inventory
        self._network = network
        self._cluster_version = cluster_version
        self.tasks = tasks
        self._queries = trio.Semaphore(QUERIES)
        self._probes = trio.Semaphore(PROBED_MAX)

    async def examine(
        self, name: str, definition: Definition, addresses: Collection[str], *, with_units: bool
    ) -> tuple[Condition, ...]:
        """Return what bars a start, with the warnings by which to accept it. Only `addresses` are probed."""
        try:
            async with self._queries:
                if refusal := await self._version_refusal(definition):
                    return if_any(OBJECTION, refusal, Effect.BARS)
                vital = await review.vital_units(self._inventory, name, definition) if with_units else {}
        except (OSError, MemoryError, TotemdClientError) as error:
            return if_any(OBJECTION, f"it cannot be examined: {error}", Effect.BARS, is_certain=False)
        warnings = [Condition(VITAL, unit, text) for unit, text in vital.items()]
        answers = await self._probe(addresses, definition.resources.interface)
        for address, answer in answers:
            ip = str(ip_interface(address).ip)
            warnings += (Condition(ADDRESS_TAKEN, ip, text) for text in answer.objections[:1])
        if found := in_force(warnings, definition.acknowledged):
            evidence = "; ".join(one.evidence for one in found)[:EVIDENCE_LENGTH_MAX]
            command = shlex.join(["totemctl", "service", "acknowledge", name, *(one.id for one in found)])
            remedy = f"remove the cause, correct the definition, or accept it with `{command}`"
            return Condition(OBJECTION, "", evidence, Effect.BARS, remedy), *found
        # An address that has no usable interface here has not been probed.
        return if_any("address", next((answer.problem for _, answer in answers if answer.problem), ""), Effect.BARS)

    async def _version_refusal(self, definition: Definition) -> str:
        features = list(new_features(None, definition))
        if not features:
            return ""
        version = await self._cluster_version()
        return next(filter(None, map(version.refusal, features)), "")

    async def _probe(self, addresses: Collection[str], interface: str) -> list[tuple[str, Assessment]]:
        answers = {}

        async def probe(address: str) -> None:
            async with self._probes:
                answers[address] = await self._network.assess([address], interface, ())

        async with trio.open_nursery() as tasks:
            for address in addresses:
                tasks.start_soon(probe, address)
        return [(address, answers[address]) for address in addresses]
