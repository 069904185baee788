"""Tracks which local clients are in which process groups, and how far each join or leave has progressed.

    UNJOINED -> JOIN_STARTED -> JOIN_COMPLETED -> LEAVE_STARTED -> UNJOINED
             join()      own join delivered  leave()    own leave delivered

A disconnected client has no listener, but its process stays here until its leave has been delivered.
"""

from enum import Enum

from totemd.services.base import Listener
from totemd.services.cpg.events import CpgMember
from totemd.services.cpg.run import TakeRun
from totemd.wire.cpg import CpgReason


class EndpointState(Enum):
    """How far a local client has got in joining or leaving its cpg group."""

    UNJOINED = "unjoined"
    JOIN_STARTED = "join started"
    JOIN_COMPLETED = "join completed"
    LEAVE_STARTED = "leave started"


class LocalProcess:
    """A local client's membership in a process group, identified by group name and pid."""

    __slots__ = (
        "departing",
        "endpoint",
        "group",
        "hears_of_departures",
        "initial_configuration",
        "interrupted",
        "joined",
        "needs_confirmation",
        "pid",
        "push_run",
        "state",
        "unsent_leave",
    )

    def __init__(
        self, endpoint: Listener, group: bytes, pid: int, initial_configuration: bool, needs_confirmation: bool = True
    ) -> None:
        self.endpoint: Listener | None = endpoint
        """The receiver of this client's cpg events; None after the client has disconnected."""
        self.push_run: TakeRun | None = getattr(endpoint, "push_run", None)
        """The callback that delivers a batch of cpg messages to this client; None if it takes them only one by one."""
        self.group = group
        self.pid = pid
        self.state = EndpointState.JOIN_STARTED
        self.joined = False
        """Whether the ring has delivered this process's join message."""
        self.initial_configuration = initial_configuration
        self.needs_confirmation = needs_confirmation
        """Whether a sequencer asks a majority to acknowledge the process's messages."""
        self.hears_of_departures = False
        """Whether the process is told of departing members before a broken ring's last messages."""
        self.departing: tuple[CpgMember, ...] = ()
        """The departing members that the process was last told of."""
        # If true, the process must send the message again from its first fragment.
        self.interrupted = False
        """Whether a membership change has interrupted the fragmented message that this process is sending."""
        self.unsent_leave: CpgReason | None = None
        """The cpg reason code of a leave message that still has to be multicast for this process, or None."""

    @property
    def key(self) -> tuple[bytes, int]:
        return self.group, self.pid


class LocalProcesses:
    """The cpg group members on this node, indexed by client, by (group, pid) and by group."""

    def __init__(self) -> None:
        self.by_endpoint: dict[int, LocalProcess] = {}
        """Maps `id(process.endpoint)` to the process, for each connected cpg client. Public for speed; do not
        modify.
        """
        self._by_key: dict[tuple[bytes, int], LocalProcess] = {}
        self.hearing: dict[bytes, tuple[LocalProcess, ...]] = {}
        """The local processes that receive each group's messages, by group name. Public for speed; do not modify."""

    def __len__(self) -> int:
        return len(self._by_key)

    def of(self, endpoint: Listener) -> LocalProcess | None:
        """Look up a client's cpg group membership by its event listener. Return None if the client is in no group."""
        return self.by_endpoint.get(id(endpoint))

    def find(self, group: bytes, pid: int) -> LocalProcess | None:
        """Return the local member `pid` of `group`, even if its client has disconnected; None if there is none."""
        return self._by_key.get((group, pid))

    def hearers(self, group: bytes) -> tuple[LocalProcess, ...]:
        """Return the local processes that receive messages to `group`: those that have joined and are still
        connected.
        """
        return self.hearing.get(group, ())

    def listeners(self) -> list[Listener]:
        """Return the event receivers of all connected clients that are in a group or joining one, in join order."""
        return [process.endpoint for process in self._by_key.values() if process.endpoint is not None]

    def joined(self) -> list[LocalProcess]:
        """Return the local processes whose group join the ring has delivered, in join order."""
        return [process for process in self._by_key.values() if process.joined]

    def add(self, process: LocalProcess) -> None:
        """Register a local client that has asked to join a cpg group, before the ring delivers its join message."""
        assert process.endpoint is not None
        self.by_endpoint[id(process.endpoint)] = process
        self._by_key[process.key] = process

    def complete_join(self, process: LocalProcess) -> None:
        """Mark a local process as joined and start delivering to it. Called when the ring delivers its cpg join
        message.

        If the process has already asked to leave, its state remains LEAVE_STARTED.
        """
        process.joined = True
        if process.state is EndpointState.JOIN_STARTED:
            process.state = EndpointState.JOIN_COMPLETED
        if process.endpoint is not None:
            self.hearing[process.group] = (*self.hearers(process.group), process)

    def detach(self, endpoint: Listener) -> LocalProcess | None:
        """Stop delivering to a disconnected client. Return its group membership, or None if it was in no group."""
        process = self.by_endpoint.pop(id(endpoint), None)
        if process is not None:
            process.endpoint = None
            self._stop_delivery(process)
        return process

    def retire(self, process: LocalProcess) -> None:
        """Forget a local process that has left its group, so that the client may join a group again."""
        self._stop_delivery(process)
        del self._by_key[process.key]
        process.state = EndpointState.UNJOINED
        if process.endpoint is not None:
            del self.by_endpoint[id(process.endpoint)]

    def _stop_delivery(self, process: LocalProcess) -> None:
        rest = tuple(other for other in self.hearers(process.group) if other is not process)
        if rest:
            self.hearing[process.group] = rest
        else:
            self.hearing.pop(process.group, None)
