"""This node's group processes: the (group, pid) that each listener represents, and its join state.

    UNJOINED -> JOIN_STARTED -> JOIN_COMPLETED -> LEAVE_STARTED -> UNJOINED
             join()      own join delivered  leave()    own leave delivered

A disconnected client has no listener, but its process stays here until its leave has been delivered.
"""

from enum import Enum

from totemd.services.base import Listener
from totemd.services.cpg.run import TakeRun
from totemd.wire.cpg import CpgReason


class EndpointState(Enum):
    """The join state of a local process."""

    UNJOINED = "unjoined"
    JOIN_STARTED = "join started"
    JOIN_COMPLETED = "join completed"
    LEAVE_STARTED = "leave started"


class LocalProcess:
    """A local client's membership in a process group, identified by group name and pid."""

    __slots__ = (
        "endpoint",
        "group",
        "head",
        "head_size",
        "initial_configuration",
        "interrupted",
        "joined",
        "pid",
        "push_run",
        "state",
        "unsent_leave",
    )

    def __init__(self, endpoint: Listener, group: bytes, pid: int, initial_configuration: bool) -> None:
        self.endpoint: Listener | None = endpoint
        """The client's listener; None after it has disconnected."""
        self.push_run: TakeRun | None = getattr(endpoint, "push_run", None)
        """The listener's method for batch delivery, if it has one."""
        self.group = group
        self.pid = pid
        self.state = EndpointState.JOIN_STARTED
        self.joined = False
        """Whether the ring has delivered this process's join message."""
        self.initial_configuration = initial_configuration
        self.interrupted = False
        """Whether the group's membership has changed since this process sent the first fragment of a fragmented
        message. It must then start that message again."""
        self.unsent_leave: CpgReason | None = None
        """The cpg reason code of this process's leave message, while that waits to be sent; otherwise None."""
        self.head = b""
        """The cached message header for a payload of `head_size` bytes."""
        self.head_size = -1

    @property
    def key(self) -> tuple[bytes, int]:
        return self.group, self.pid


class LocalProcesses:
    """All local processes, indexed by listener identity, by (group, pid), and by the group they receive from."""

    def __init__(self) -> None:
        self.by_endpoint: dict[int, LocalProcess] = {}
        """The local group members, keyed by `id()` of their client's listener.

        This index and `hearing`, the receivers by group, are public for speed. Callers must not modify them.
        """
        self._by_key: dict[tuple[bytes, int], LocalProcess] = {}
        self.hearing: dict[bytes, tuple[LocalProcess, ...]] = {}

    def __len__(self) -> int:
        return len(self._by_key)

    def of(self, endpoint: Listener) -> LocalProcess | None:
        """Return the group membership of the client behind `endpoint`; None if it is in no group."""
        return self.by_endpoint.get(id(endpoint))

    def find(self, group: bytes, pid: int) -> LocalProcess | None:
        """Return the local member `pid` of `group`, even if its client has disconnected; None if there is none."""
        return self._by_key.get((group, pid))

    def hearers(self, group: bytes) -> tuple[LocalProcess, ...]:
        """Return the group's local receivers: connected processes whose join has been delivered."""
        return self.hearing.get(group, ())

    def listeners(self) -> list[Listener]:
        """Return the connected listeners that have started to join, in join order."""
        return [process.endpoint for process in self._by_key.values() if process.endpoint is not None]

    def joined(self) -> list[LocalProcess]:
        """Return the processes whose join has been delivered, in join order."""
        return [process for process in self._by_key.values() if process.joined]

    def add(self, process: LocalProcess) -> None:
        """Add a process that is starting to join."""
        assert process.endpoint is not None
        self.by_endpoint[id(process.endpoint)] = process
        self._by_key[process.key] = process

    def complete_join(self, process: LocalProcess) -> None:
        """Mark the process's join as delivered. If it has started to leave meanwhile, it keeps leaving."""
        process.joined = True
        if process.state is EndpointState.JOIN_STARTED:
            process.state = EndpointState.JOIN_COMPLETED
        if process.endpoint is not None:
            self.hearing[process.group] = (*self.hearers(process.group), process)

    def detach(self, endpoint: Listener) -> LocalProcess | None:
        """Stop delivering to a disconnected client. Return its process, if it had one."""
        process = self.by_endpoint.pop(id(endpoint), None)
        if process is not None:
            process.endpoint = None
            self._stop_delivery(process)
        return process

    def retire(self, process: LocalProcess) -> None:
        """Remove a process that has left its group, so that its listener may join again."""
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
