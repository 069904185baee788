"""Bars the services that need the host's watchdog while that is unusable."""

from collections.abc import Mapping, Sequence

from totemd.ha.core.model.conditions import Condition, Effect, if_any
from totemd.ha.runner.sources.source import HostSource, Watched
from totemd.ha.runner.watchdog import Watchdog


class WatchdogWatch(HostSource):
    """Looks at the device without opening it."""

    topic = "watchdog"
    awaited_s = 10.0
    if_unknown = Effect.LAST_RESORT

    def __init__(self, watchdog: Watchdog) -> None:
        self._watchdog = watchdog

    def concerns(self, service: Watched) -> bool:
        return bool(service.definition.terms.watchdog_s)

    async def examine(self, services: Sequence[Watched]) -> Mapping[str, tuple[Condition, ...]]:
        # In a thread, this could find the device between its opening and the record that it is ours.
        conditions = if_any("watchdog", self._watchdog.problem(), Effect.BARS)
        return {service.name: conditions for service in services}
