"""The interface through which the service runner acts on its host. systemd or the simulator is behind it.

No method blocks, and none calls back into the runner before it returns.
"""

from enum import Enum
from typing import Protocol

from totemd.ha.core.model import Resources
from totemd.ha.core.ownership import Done


class Condition(Enum):
    """The state of a service's units and addresses on this host."""

    UNKNOWN = "unknown"
    """The host has not been examined yet."""
    STOPPED = "stopped"
    """Verified: no unit is active, no process is left, and the addresses are gone."""
    STRAY = "stray"
    """Some part is active that this runner has not started."""
    STARTING = "starting"
    RUNNING = "running"
    FAILED = "failed"
    """A unit did not start or has ended, or the health check fails. Other parts may still be active."""
    STOPPING = "stopping"
    BLOCKED = "blocked"
    """A stop has failed. This changes to STOPPED if the remains disappear."""


class Workload(Protocol):
    """Starts, stops and monitors one service's units and addresses on this host."""

    resources: Resources
    condition: Condition
    detail: str
    """The cause of the condition FAILED or BLOCKED."""
    warning: str

    @property
    def problem(self) -> str:
        """Why this host cannot run the service, for example a missing unit; empty if it can."""

    def start(self, token: int) -> None:
        """Change to STARTING, and start all parts that are not active yet, with the fencing token `token`."""

    def stop(self) -> None:
        """Change to STOPPING, abandon any start in progress, and stop all parts in reverse order."""

    def kill(self) -> None:
        """While STOPPING, remove the addresses and kill all processes at once. Repeated calls have no effect."""

    def expire_at(self, deadline: float) -> None:
        """Make the host end the service at `deadline` even if this process hangs or dies. `inf` cancels that."""

    def close(self) -> None:
        """Stop managing the units. They must already be stopped."""


class Host(Protocol):
    """The runner's access to systemd, the shared files, the watchdog and the event history."""

    def workload(self, name: str, resources: Resources) -> Workload:
        """Return an object that manages a service's units and addresses. Its condition is UNKNOWN at first.

        If a previous totemd-services process started different resources for this service and they may still be active,
        the object manages those instead of `resources`.
        """

    def write(self, path: str, data: bytes, if_version: int | None, done: Done) -> None:
        """Write a shared file, call `done` exactly once, and then read the files again for `Runner.observe`."""

    def feed_watchdog(self, timeout_s: int) -> str:
        """Arm the watchdog with at most `timeout_s` and feed it, or disarm it for 0. Return an error text or ""."""

    def withdraw(self) -> None:
        """Disconnect from the daemon for a second, so that the other runners begin to take over."""

    def note(self, name: str, event: str, text: str) -> None:
        """Log that service `name` has "started", "stopped", "failed" or is "blocked", and add it to the history."""
