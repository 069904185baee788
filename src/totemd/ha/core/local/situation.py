"""What all services of one runner have in common."""

from collections.abc import Callable
from math import inf

from totemd.ha.core.local.migration_queue import MigrationQueue
from totemd.ha.core.local.starts import StartQueue
from totemd.ha.core.placing.layout import Destination
from totemd.ha.core.placing.turns import ColdStart, Turns
from totemd.ha.core.ports import Host, Purpose, Stop
from totemd.ids import NodeId
from totemd.ownership.rules import Contender, LeaseState
from totemd.record import record


@record
class Process:
    """What the services of one runner process share."""

    me: Contender
    """How owner records name this process."""
    boot_id: str
    """Tells a reboot from a restart of the runner; empty if unknown."""
    host: Host
    turns: Turns
    cold_start: ColdStart
    starts: StartQueue
    next_tenure: Callable[[], int]
    """Returns a number that this process has not used for a tenure of any service."""
    woken: Callable[[str], object]
    """Takes the name of a service that needs a step."""
    migrations: MigrationQueue
    destination: Callable[[str, NodeId], Destination | None]
    """Takes the other arguments of `plan.live_destination`."""
    user_of: Callable[[str], str]
    """Returns the service whose definition lists a unit or IP address, or ""."""
    is_virtual: bool = False
    """Whether the host is a virtual machine, or a container in one."""
    unstable_until: float = -inf
    """Until when services avoid this node, because the runners before this one have kept crashing (OWN-52)."""


@record
class Situation:
    """The node-wide state that applies to all highly available services, such as quorum and maintenance mode."""

    lease: LeaseState
    """The daemon's last reply."""
    maintenance: bool = False
    """Whether maintenance is on for all services."""
    leaving: Stop | None = None
    """Why the runner is giving up all its services, with a reason that follows "because"."""
    grace_s: float = 0.0
    """The least grace period, which is raised for a planned restart of the daemon."""
    watchdog_s: int = 0
    """The watchdog's current timeout, or 0 if the watchdog was not fed in this iteration."""
    watchdog_error: str = ""
    """Why the watchdog could not be given the timeout that the services need."""
    going: frozenset[NodeId] = frozenset()
    """The nodes that are stopping all their services for a shutdown."""
    starts_nothing: bool = False
    """Whether this node is shutting down, or may be fenced at any moment."""
    lingers: bool = False
    """Whether this host powers off, and the others may yet follow."""
    going_hosts: frozenset[NodeId] = frozenset()
    """The nodes that reboot or power off. Their systemd refuses to start a unit."""
    is_ending: bool = False
    """Whether all nodes stop their services."""

    @property
    def is_shutting_down(self) -> bool:
        """Whether the runner leaves because its node is going down."""
        return self.leaving is not None and self.leaving.purpose is Purpose.SHUTDOWN
