"""The interfaces between services, the node that hosts them, and the front ends that serve clients.

A service knows nothing of sockets or encodings. Requests are plain method calls that return values or raise
`ServiceError`; events are records pushed to the `Listener` that subscribed to them. The native socket and every other
front end only encode these calls: no service logic lives in a front end.
"""

from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Protocol

from totemd.ids import NodeId
from totemd.totem.api import RingMembership
from totemd.wire.groups import Buffer
from totemd.wire.nodelists import SERVICE_NODELISTS


class ServiceId(IntEnum):
    """Service ids on the wire (protocol/, chapter "Services")."""

    CMAP = 0
    CFG = 1
    CPG = 2
    QUORUM = 3
    PLOAD = 4
    VOTEQUORUM = 5
    CHANGES = 32
    NODELISTS = SERVICE_NODELISTS
    TRIALS = 34
    HISTORY = 35
    VERSIONS = 36


class Listener(Protocol):
    """A local receiver of a service's events. Listeners are compared by identity."""

    def push(self, event: object) -> None:
        """Receive the next event. Must not call back into the service."""


class Host(Protocol):
    """The node's interface for its services."""

    @property
    def nodeid(self) -> NodeId: ...

    @property
    def now(self) -> float:
        """The time of the input being handled, in seconds on a monotonic clock."""

    @property
    def sync_in_progress(self) -> bool:
        """True from a membership change until synchronization has completed (and before the first)."""

    @property
    def sync_at_once(self) -> bool:
        """Whether all members can synchronize all services together instead of one after another. corosync and older
        totemd cannot.
        """

    @property
    def between_rings(self) -> bool:
        """Whether the ring is re-forming or synchronizing, so that a message multicast now may be delivered in a
        different membership from the last one."""

    def multicast(self, message: bytes, *, safe: bool = False) -> bool:
        """Queue a service message, including its 16-byte header, for ordering. Return False if the queue is full."""

    def set_timer(self, name: str, delay_s: float, action: Callable[[], None]) -> None:
        """Run `action` once after `delay_s`; a second call with the same name replaces the first."""

    def cancel_timer(self, name: str) -> None:
        """Cancel the timer, if it is set."""

    def log(self, level: str, text: str) -> None:
        """Write a log line; `level` is a syslog priority's name: debug, info, notice, warning, err, crit."""

    @property
    def has_quorum(self) -> bool:
        """Whether this node's ring has quorum."""

    def load(self, name: str) -> bytes | None:
        """Return the content of the state file `name` from before the daemon's restart; None if there is none."""

    def persist(self, name: str, data: bytes, stored: Callable[[str | None], None] | None = None) -> None:
        """Atomically write the file `name`, of at most STATE_FILE_BYTES_MAX, in the state directory.

        `stored` is called with None once this content or a later one is durable, or else with the error.
        """

    def shut_down(self, reason: str, *, status: int = 0, at_once: bool = False) -> None:
        """Stop the daemon: with a clean leave, or `at_once` without notifying the ring."""

    def request_reload(self, done: Callable[[str | None], None]) -> None:
        """Reload the configuration file, then call `done` with None if it took effect, or with the error text."""

    def reopen_logs(self) -> None:
        """Request that the log file be reopened, without waiting for it."""


class BatchHost(Host, Protocol):
    """The extended host interface for cpg, which carries clients' messages."""

    def multicast_all(self, heads: Sequence[bytes], data: Sequence[Buffer], *, fill: bool) -> int:
        """Queue a batch of service messages of one type for agreed delivery; message i is `heads[i]` followed by
        `data[i]`. Return how many were queued, counting from the first.

        None are queued during synchronization. Without `fill`, some queue space is left free. To learn why a message
        was not queued, pass it to `multicast`.
        """

    def whisper(self, nodeid: NodeId, group: bytes, pid: int, data: bytes) -> bool:
        """Send a process's message as an unordered, unreliable unicast. Return False if that is not possible."""


class MessageHandler(Protocol):
    """The calls that every service receives from the node. Messages are passed whole, with their 16-byte header."""

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        """Handle a message, own ones included, in total order. Raise BadPacket if it is invalid."""

    def membership_changed(self, change: RingMembership) -> None:
        """Handle a transitional or regular configuration. Called before synchronization."""

    def retry_pending(self) -> bool | None:
        """Multicast messages that could not be queued earlier. The node ignores the result.

        Called when the send queue has room again and after synchronization.
        """


class Service(MessageHandler, Protocol):
    """A service that the cmap lists by name, with counters for each of its message types.

    A service with state that all members must agree on also implements `sync.api.Synchronizable`.
    """

    @property
    def service_id(self) -> int:
        """The service's id in message headers."""

    @property
    def name(self) -> str:
        """The name used in logs and in the keys of the service's counters."""

    @property
    def message_kinds(self) -> int:
        """The number of message types (functions), which are numbered from 0."""


class ServiceMaker(Protocol):
    """A service class that the node can instantiate by passing only a `Host`."""

    @property
    def name(self) -> str: ...

    def __call__(self, host: Host, /) -> Service: ...
