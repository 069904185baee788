"""The contracts between services, the node that hosts them and the fronts that serve clients.

A service knows neither sockets nor encodings. Requests are plain method calls that return values or raise
`ServiceError`; events are records pushed to the `Listener` that asked for them. The native socket and any other front
are encodings of these same calls: no rule of a service lives in a front.
"""

from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Protocol

from totemd.ids import NodeId
from totemd.totem.api import RingMembership
from totemd.wire.groups import Buffer


class ServiceId(IntEnum):
    """Service ids on the wire (protocol/, chapter "Services")."""

    CMAP = 0
    CFG = 1
    CPG = 2
    QUORUM = 3
    PLOAD = 4
    VOTEQUORUM = 5
    CHANGES = 32
    NODELISTS = 33
    TRIALS = 34
    HISTORY = 35
    VERSIONS = 36


class Listener(Protocol):
    """Somebody on this node who receives a service's events. Compared by identity."""

    def push(self, event: object) -> None:
        """Take one event, in order. Must not call back into the service."""


class Host(Protocol):
    """What the node offers to its services."""

    @property
    def nodeid(self) -> NodeId: ...

    @property
    def now(self) -> float:
        """Time of the input being handled: seconds of a clock that never goes back."""

    @property
    def sync_in_progress(self) -> bool:
        """True from a membership change until synchronization has completed (and before the first)."""

    @property
    def sync_at_once(self) -> bool:
        """Whether the members that synchronize now are all of this kind: none is corosync, or older."""

    @property
    def between_rings(self) -> bool:
        """Whether what is multicast now may come to other members than those of the last membership."""

    def multicast(self, message: bytes, *, safe: bool = False) -> bool:
        """Queue a service message (16-byte header included) for the total order; False: the queue is full now."""

    def set_timer(self, name: str, delay_s: float, action: Callable[[], None]) -> None:
        """Run `action` once after `delay_s`; a second call with the same name replaces the first."""

    def cancel_timer(self, name: str) -> None:
        """Forget the timer; no error if there is none."""

    def log(self, level: str, text: str) -> None:
        """Write a log line; `level` is a syslog priority's name: debug, info, notice, warning, err, crit."""

    @property
    def has_quorum(self) -> bool:
        """Whether this node's ring has quorum."""

    def load(self, name: str) -> bytes | None:
        """What the last life has made durable as `name`; None: nothing."""

    def persist(self, name: str, data: bytes, stored: Callable[[str | None], None] | None = None) -> None:
        """Write the file `name` in the state directory, all of it or nothing, up to STATE_FILE_BYTES_MAX. `stored` is
        called when this content, or what replaced it, is durable: with None, or with why it is not."""

    def shut_down(self, reason: str, *, status: int = 0, at_once: bool = False) -> None:
        """End the daemon: with a clean leave, or `at_once` without a word to the ring."""

    def request_reload(self, done: Callable[[str | None], None]) -> None:
        """Have the configuration file read again; `done(None)` after it took effect, else `done(error text)`."""

    def reopen_logs(self) -> None:
        """Have the log file closed and opened anew; not waited for."""


class BatchHost(Host, Protocol):
    """What it offers to the service of programs' messages."""

    def multicast_all(self, heads: Sequence[bytes], data: Sequence[Buffer], *, fill: bool) -> int:
        """Queue service messages of one kind, each a head and data, in agreed order; how many of them, from the first
        on; none while the ring synchronizes. Without `fill` it leaves some room in the queue. What stopped it is told
        by `multicast` of the next."""

    def whisper(self, nodeid: NodeId, group: bytes, pid: int, data: bytes) -> bool:
        """Send a process's message to that node alone, outside of the order; it may get lost. False: it cannot be."""


class Service(Protocol):
    """A service as the node sees it. Its messages are whole, 16-byte header included. One that has a state which all
    members must agree on is a `sync.api.Synchronizable`, too."""

    @property
    def service_id(self) -> int:
        """Its number in messages."""

    @property
    def name(self) -> str:
        """For people, and in the keys of its counters."""

    @property
    def message_kinds(self) -> int:
        """How many kinds of messages its nodes send each other, numbered from 0."""

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        """A message at its place in the total order (own ones too). Raises BadPacket when it is not valid."""

    def membership_changed(self, change: RingMembership) -> None:
        """A transitional or regular membership; before synchronization."""

    def retry_pending(self) -> bool:
        """The send queue has room again, or the ring has just synchronized: multicast what was refused. False: there is
        still something."""


class ServiceMaker(Protocol):
    """A service's class, if nothing but its host is needed to make it."""

    @property
    def name(self) -> str: ...

    def __call__(self, host: Host, /) -> Service: ...
