"""The interface through which totemd-services controls highly available services on its host.

It has one implementation for systemd and one for the simulator. No method blocks, and none invokes a callback before it
returns.
"""

from collections.abc import Callable
from enum import Enum
from typing import NamedTuple, Protocol

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.observation import Observation
from totemd.ha.core.model.reports import Exposure, ManagedUnit
from totemd.ids import NodeId
from totemd.ownership.migration import Transfer
from totemd.ownership.rules import Done
from totemd.ownership.states import State
from totemd.record import record


class Purpose(Enum):
    """What a stop is for."""

    RESTART = "restart"
    """The service is to start again on this node, so its mounts can stay."""
    MOVE = "move"
    """It is to go on running on another node."""
    ADMINISTRATOR = "administrator"
    """An administrator has stopped or removed it, or has changed what it consists of."""
    SHUTDOWN = "shutdown"
    """This node or the whole cluster is going down. It goes on elsewhere, or later."""
    DEADLINE = "deadline"
    """This node has no right to run it, and a kill may follow."""


@record
class Stop:
    """Why a service stops. Only the purpose decides anything; the reason is for people."""

    purpose: Purpose
    reason: str
    kill_at: float | None = None
    """When what is left is killed, unless the owner's deadline comes first."""
    is_killed: bool = False
    """Whether the stop has turned into a kill, and the history says so."""
    is_planned: bool = False
    """Whether it is for a move of a service that works, which can wait for a running job."""


class RunningJob(NamedTuple):
    limit_s: float
    """How long a planned move waits for it."""
    unit: str


class Power(Enum):
    """What a fence agent has confirmed."""

    ON = "on"
    OFF = "off"
    UNKNOWN = "unknown"


type Answered = Callable[[Power, str, float], None]
"""Receives a fence agent's result, the error if that is UNKNOWN, and the current time."""


class Workload(Protocol):
    """Starts, stops and monitors one service's units and addresses on this host.

    All attributes are cheap to read. When one changes by itself, the host calls `Runner.workload_changed`.
    """

    @property
    def resources(self) -> Resources:
        """What this workload manages. Only the check, and through `readdress` the addresses, can change in place."""

    @property
    def state(self) -> State:
        """The last known state, which is one of `states.REPORTED`."""

    @property
    def detail(self) -> str:
        """Why the service is still STARTING, or PAUSED, FAILED or BLOCKED, or what was found if it is STRAY."""

    @property
    def abandoned(self) -> bool:
        """Whether the service is FAILED and must move: a unit that someone had stopped stays down, or a disk hangs."""

    @property
    def is_recorded(self) -> bool:
        """Whether a runner has started or seen the service here, and not verified its stop. This needs no look."""

    @property
    def is_intact(self) -> bool:
        """Whether a runner has started what is active, no stop of it has begun, and its deadline has not passed."""

    @property
    def is_excused(self) -> bool:
        """Whether the service is FAILED for want of the mount of the shared files."""

    @property
    def lacks_mount(self) -> bool:
        """Whether that mount is away, which may be the cause of a failure that is not excused."""

    @property
    def started_versions(self) -> tuple[int, ...]:
        """For each resource agent, by name, the version of its file at its last start on this host; 0 if none."""

    @property
    def start_timeouts_s(self) -> float:
        """The sum of the start timeouts of those units that have one."""

    @property
    def stop_ends_by(self) -> float:
        """While STOPPING, when the stop will have ended or reached its next step. It moves without a notice."""

    @property
    def overdue_s(self) -> float:
        """For how long after its deadline the service may have been active, before it last became STOPPED."""

    @property
    def observation(self) -> Observation:
        """What the host shows, with all conditions. A service that was present becomes STOPPED only once absent."""

    @property
    def check_result(self) -> str | None:
        """Why the followed check fails here; empty if it passes or there is none, None until its first result."""

    @property
    def units(self) -> tuple[ManagedUnit, ...]:
        """The units that belong to the service on this host."""

    @property
    def exposure(self) -> Exposure:
        """What connects the service to its clients on this host."""

    @property
    def transfer(self) -> Transfer:
        """This host's part in live migrations of the service's guests."""

    @property
    def running_job(self) -> RunningJob | None:
        """Of the timers' jobs that run now, the one with the longest limit."""

    def hold_jobs(self, *, is_held: bool) -> None:
        """Say whether new runs must wait, because the service is about to move. A repeat is cheap."""

    def configure(self, definition: Definition) -> None:
        """Apply the settings of a changed definition that need no restart, such as the check."""

    def readdress(self) -> None:
        """Begin giving a RUNNING or PAUSED service the addresses of its definition. A repeat changes nothing.

        In the end `resources` has them, or the service is FAILED. A stop, or a definition with other resources,
        withdraws the request.
        """

    def start(self, token: int) -> None:
        """Begin starting those of the service's systemd units and IP addresses that are not active yet.

        The service is given the fencing token `token`, a number that increases with each new owner. A STRAY service
        is adopted: what is active is not restarted.
        """
        # Implementations set `state` to STARTING.

    def stop(self, purpose: Purpose) -> None:
        """Stop the service's units and IP addresses in reverse start order, abandoning any start in progress.

        `state` becomes STOPPING. A stop for a restart may end as HALTED. Another call can overtake such a
        stop, and a call for the deadline any other. To refuse a move, its stop ends as HALTED too, with the cause in
        `detail`. A service that has failed never refuses.
        """

    def migrate(self, target: NodeId, *, must_leave: bool = False) -> None:
        """Copy the memory of the guests into receivers on `target`, and then stop the service as for a move.

        A block job keeps the guests here, unless they `must_leave`, which cancels it.

        `state` becomes STOPPING, and `transfer.progress` begins anew. If the copy cannot begin, fails or is
        interrupted, the guests run on, and the stop ends as HALTED with the cause in `detail`. It never saves a guest
        or shuts it down. A `stop` for the deadline interrupts the copy, and goes on to stop the service.
        """

    def interrupt_migration(self) -> None:
        """Give up the copy, unless the source's QEMU has been told to end. Repeated calls have no effect."""

    def kill(self) -> None:
        """Force a STOPPING or BLOCKED service to stop at once: remove its IP addresses and kill all its processes.

        Repeated calls have no effect.
        """

    def expire_at(self, deadline: float | None) -> None:
        """Have the host stop the service at `deadline`, even if totemd-services hangs or dies.

        Until the first call, the deadline is the one that an earlier runner has set.
        None cancels the stop. This is called after every poll, so it must be cheap. A running
        service whose previous deadline has already passed is killed, and becomes FAILED.
        """

    def close(self) -> None:
        """Stop managing the service's systemd units, which must already be stopped."""


class Host(Protocol):
    """The interface from totemd-services to systemd, the shared files, the watchdog and the cluster event log."""

    def workload(self, name: str, definition: Definition) -> Workload:
        """Return a `Workload` that manages the systemd units and IP addresses of service `name`.

        If resources from an older definition of the service may still be active, it manages the old resources instead.
        """
        # The new workload's `state` is UNKNOWN until its resources have been examined.

    def write(self, path: str, data: bytes, if_version: int | None, done: Done) -> None:
        """Start writing a file in the replicated file system, and call `done` exactly once with the outcome."""
        # Implementations then reread the service files, so that `Runner.observe` sees the result of the write.

    def feed_watchdog(self, timeout_s: int) -> str:
        """Arm and feed the host's watchdog, with a timeout of at most `timeout_s`. A timeout of 0 disarms it.

        Return an error message, or "" on success.
        """

    def call_agent(self, nodeid: NodeId, action: str, deadline: float, done: Answered) -> Callable[[], None]:
        """Start a node's fence agent with the action "status" or "off", and call `done` exactly once.

        The agent must not run after `deadline`, even if this process hangs or dies. Return what kills it sooner.
        """

    def label(self, nodeid: NodeId) -> str:
        """Return the name of a node, for a reason that people read."""

    def note(self, name: str, event: str, text: str) -> None:
        """Record an event of service `name` in the log and in the cluster history.

        `event` is "started", "stopped", "stayed", "failed", "interrupted", "blocked", "fenced" or "unfenced".
        """

    def stored_warnings(self, name: str) -> tuple[Condition, ...]:
        """Return what this or an earlier runner has last passed to `store_warnings`."""

    def store_warnings(self, name: str, warnings: tuple[Condition, ...]) -> None:
        """Keep the warnings of service `name` across restarts and reboots."""

    def log_bug(self, name: str, error: Exception) -> None:
        """Log an unexpected exception about service `name`."""
