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
    """The ids that say which service (cmap, cpg, ...) a message belongs to (protocol/, chapter "Services")."""

    CMAP = 0
    CFG = 1
    CPG = 2
    QUORUM = 3
    PLOAD = 4
    VOTEQUORUM = 5
    QUESTIONS = 31
    CHANGES = 32
    NODELISTS = SERVICE_NODELISTS
    TRIALS = 34
    HISTORY = 35
    # Release 0.6 sends messages with the id 36. They are ignored, like those of any unknown service.
    API_TOKENS = 37
    WITNESS = 38
    RECORDS = 39


class Listener(Protocol):
    """A local receiver of a service's events. Listeners are compared by identity."""

    def push(self, event: object) -> None:
        """Receive the next event. Must not call back into the service."""


class Host(Protocol):
    """The operations that a node offers to its services: multicast, timers, logging, state files and shutdown."""

    @property
    def nodeid(self) -> NodeId: ...

    @property
    def now(self) -> float:
        """The time of the packet, request or timer being handled, in seconds on a monotonic clock."""

    @property
    def sync_in_progress(self) -> bool:
        """Whether the services are synchronizing after a membership change. Also true until the first ring is ready."""

    @property
    def sync_at_once(self) -> bool:
        """Whether all services synchronize in parallel after a membership change, instead of one after another.

        Every member must support this; corosync does not.
        """

    @property
    def between_rings(self) -> bool:
        """Whether a new ring is forming or synchronizing.

        A message multicast now may be delivered to a different set of members.
        """

    def multicast(self, message: bytes, *, safe: bool = False, needs_confirmation: bool = True) -> bool:
        """Queue a service message for multicast on the ring. Return False if the queue is full.

        `message` includes the 16-byte header. `safe` selects SAFE instead of AGREED delivery. `needs_confirmation`
        says that a sequencer shall ask a majority to acknowledge the message.
        """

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
        """Read the state file `name`, as saved by an earlier run of the daemon. Return None if it does not exist."""

    def persist(self, name: str, data: bytes, stored: Callable[[str | None], None] | None = None) -> None:
        """Atomically write `data`, at most STATE_FILE_BYTES_MAX bytes, to the file `name` in the state directory.

        The callback `stored` is called with None when the file is durable, or with the error text if the write fails.
        The file may by then hold the data of a later call.
        """

    def shut_down(self, reason: str, *, status: int = 0, at_once: bool = False) -> None:
        """Stop the daemon with the exit status `status`.

        The node first leaves the ring cleanly. If `at_once` is true, it exits without notifying the other nodes.
        """

    def request_reload(self, done: Callable[[str | None], None]) -> None:
        """Reload the configuration file, then call `done` with None if it took effect, or with the error text."""

    def reopen_logs(self) -> None:
        """Ask the daemon to reopen its log file, and return immediately."""


class BatchHost(Host, Protocol):
    """The interface through which the cpg service uses its node: `Host`, plus unicast and batched multicast."""

    def multicast_all(
        self, heads: Sequence[bytes], data: Sequence[Buffer], *, fill: bool, needs_confirmation: bool = True
    ) -> int:
        """Queue several service messages of one type for multicast in agreed order, and return how many were queued.

        Each message is a header from `heads` followed by the matching payload from `data`. Queueing stops at the first
        message that does not fit. Nothing is queued during synchronization. If `fill` is false, part of the send queue
        is left free for other senders.
        """
        # To learn why a message was not queued, pass it to `multicast`.

    def whisper(self, nodeid: NodeId, group: bytes, pid: int, data: bytes) -> bool:
        """Unicast a CPG client's message to one node, bypassing the ring. It may be lost or reordered.

        Return False if unicast is unavailable.
        """


class MessageHandler(Protocol):
    """The callbacks through which a node passes messages and membership changes to a service.

    Messages include their 16-byte header.
    """

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        """Handle a message that the ring has delivered in total order. This node's own messages arrive here too.

        Raise BadPacket if the message is invalid.
        """

    def membership_changed(self, change: RingMembership) -> None:
        """Handle a change of the ring's membership (transitional or regular). Called before the services
        synchronize.
        """

    def retry_pending(self) -> bool | None:
        """Multicast the service's messages that could not be queued earlier.

        The node calls this method after synchronization, and whenever the send queue has room again. The return value
        is ignored.
        """


class Service(MessageHandler, Protocol):
    """The interface that every service, such as cpg or votequorum, implements.

    A service that synchronizes its state after membership changes also implements `sync.api.Synchronizable`.
    """

    # Each service's name and message counters are shown in cmap.

    @property
    def service_id(self) -> int:
        """The service's id in message headers."""

    @property
    def name(self) -> str:
        """The name used in logs and in the keys of the service's counters."""

    @property
    def message_kinds(self) -> int:
        """The number of message types that this service defines. Their function ids start at 0."""
