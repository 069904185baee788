"""Units that are frozen, and files or users that the next start would lack."""

from collections.abc import Mapping, Sequence
from typing import Final

from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.runner.audits.audit import audit
from totemd.ha.runner.sources.source import HostSource, Watched
from totemd.ha.runner.watches.drivers import memory_mib


class UnitNeeds(HostSource):
    """Also publishes the memory that the definitions of guests ask for."""

    topic = "files"
    awaited_s = 10.0
    if_unknown = Effect.LAST_RESORT
    # At SERVICES_MAX, each has its turn within half of a result's lifetime.
    standbys_max = 200

    async def examine(self, services: Sequence[Watched]) -> Mapping[str, list[Condition]]:
        found, sizes_mib = await self.in_thread(_examine, services)
        for service, size_mib in zip(services, sizes_mib, strict=True):
            if size_mib is not None:
                service.exposed.update(memory_mib=size_mib)
        return found


def _examine(services: Sequence[Watched]) -> tuple[dict[str, list[Condition]], list[int | None]]:
    found = audit({service.name: service.scope for service in services})
    return found, [memory_mib(service.scope.members, is_started=service.definition.started) for service in services]


SOURCE: Final = UnitNeeds
