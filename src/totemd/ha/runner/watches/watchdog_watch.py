"""Bars the services that need the host's watchdog while that is unusable."""

import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

import trio

from totemd.ha.core.model.conditions import Condition, Effect, if_any
from totemd.ha.runner.sources.source import HostSource, Watched
from totemd.ha.runner.watchdog import Watchdog
from totemd.host.architecture import is_virtual_machine

DETECTION_S: Final = 5.0


async def can_be_paused() -> bool:
    """Return whether a hypervisor can pause this host together with its watchdog."""
    # Without --vm, systemd names only the innermost layer, and a container would hide the virtual machine around it.
    command = ["systemd-detect-virt", "--vm"]
    with suppress(OSError), trio.move_on_after(DETECTION_S):
        done = await trio.run_process(command, capture_stdout=True, stderr=subprocess.DEVNULL, check=False)
        if answer := done.stdout.strip():
            return answer != b"none"
    return is_virtual_machine()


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
