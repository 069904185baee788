"""The local client of a simulated node: it joins a process group, multicasts, and records the history."""

from hashlib import blake2b
from random import Random
from struct import Struct
from typing import Final

from simulator.history import Accepted, Configured, Delivered, Departing, GroupChanged, QuorumChanged, Synchronized
from simulator.simulation import Daemon
from totemd.errors import Code, ServiceError
from totemd.ipc.native.ports import Synchronized as RingSynchronized
from totemd.services.cpg import CpgDelivered, CpgMembershipChanged, EndpointState
from totemd.services.cpg.run import CpgRun
from totemd.services.quorum import MODEL_NOTIFICATION, QuorumNotification
from totemd.totem.api import RingMembership
from totemd.wire.cpg import MCAST_OVERHEAD, CpgReason

GROUP: Final = b"simulation"
RETRY_S: Final = 0.05
"""Seconds before a CPG join or leave is retried when the daemon is busy."""

_HEAD: Final = Struct("<HIB")
# The padding repeats these bytes. Their number is prime, so that each fragment of a message starts at a different
# offset in them, and mixed-up fragments are detected.
_NOISE: Final = Random("what messages are made of").randbytes(65_521)
"""Random bytes with which test messages are padded."""
_REASON_NAMES: Final = {
    CpgReason.JOIN: "join",
    CpgReason.LEAVE: "leave",
    CpgReason.NODE_DOWN: "nodedown",
    CpgReason.NODE_UP: "nodeup",
    CpgReason.PROC_DOWN: "procdown",
}


class Process:
    """A simulated client that joins the process group, multicasts test messages and records what it receives."""

    # The pid is the id of the daemon's incarnation. Every test message starts with a seven-byte identifying header.

    def __init__(self, life: Daemon) -> None:
        self._life = life
        self.wants_in = True
        self.accepted = 0
        self.own_heard = 0
        self._retrying = False

    def connect(self) -> None:
        """Subscribe to membership and quorum events."""
        node = self._life.node
        node.subscribe_membership(self)
        node.quorum.track_start(self, MODEL_NOTIFICATION, current=True, changes=True)

    @property
    def joined(self) -> bool:
        """Whether the client is a member of the process group, with its join completed."""
        return self._life.node.cpg.state(self) is EndpointState.JOIN_COMPLETED

    @property
    def settled(self) -> bool:
        """Whether this client has no CPG join or leave pending, and all its messages have been delivered back to it."""
        return self.joined == self.wants_in and self.own_heard == self.accepted

    def join(self) -> None:
        """Make this client join the test process group, retrying while the daemon is busy."""
        self.wants_in = True
        self._join_or_leave()

    def part(self) -> None:
        """Make this client leave the test process group, retrying while the daemon is busy."""
        self.wants_in = False
        self._join_or_leave()

    def _join_or_leave(self) -> None:
        life = self._life
        if not life.alive or self._retrying or self.joined == self.wants_in:
            return
        if life.host.busy_until > life.sim.now:
            life.sim.at(life.host.free_at(life.sim.now), self._join_or_leave)
            return
        try:
            if self.wants_in:
                life.call(lambda: life.node.cpg.join(self, GROUP, life.number))
            else:
                life.call(lambda: life.node.cpg.leave(self))
        except ServiceError as error:
            if error.code in (Code.TRY_AGAIN, Code.BUSY):
                self._retrying = True
                life.sim.at(life.sim.now + RETRY_S, self._retry)

    def _retry(self) -> None:
        self._retrying = False
        self._join_or_leave()

    def send(self, count: int, size: int, safe: bool) -> None:
        """Multicast `count` messages of `size` bytes to the cpg group. Stop early if the daemon rejects one.

        If `safe` is true, request SAFE instead of AGREED delivery.
        """
        life = self._life
        for _ in range(count):
            data = self._message(self.accepted, size, safe)
            try:
                life.call(lambda data=data: life.node.cpg.multicast(self, data, safe=safe))  # type: ignore[misc]
            except ServiceError:
                return
            if not life.alive:
                return
            self._note_accepted(data, safe)

    def send_all(self, count: int, size: int) -> None:
        """Multicast `count` messages with agreed delivery in one batch, like client requests that arrive together."""
        life = self._life
        data = [self._message(self.accepted + index, size, safe=False) for index in range(count)]
        taken: list[int] = []
        # Clients of libcpg leave some room in the queue, others do not.
        fill = bool(life.number % 2)
        life.call(lambda: taken.append(life.node.cpg.multicast_all(self, data, fill=fill)))
        for message in data[: sum(taken)]:
            self._note_accepted(message, safe=False)

    def _message(self, number: int, size: int, safe: bool) -> bytes:
        head = _HEAD.pack(self._life.number, number, safe)
        size = max(0, size - len(head))
        begin = (number * 31 + self._life.number) * 251 % len(_NOISE)
        body = _NOISE[begin : begin + size]
        if len(body) < size:
            body += (_NOISE * (size // len(_NOISE) + 1))[: size - len(body)]
        return head + body

    def _note_accepted(self, data: bytes, safe: bool) -> None:
        life, number = self._life, self.accepted
        self.accepted += 1
        message = (life.number, number)
        life.note(Accepted(life.sim.now, life.nodeid, life.number, message, safe, _digest(data)))

    def push_run(self, run: CpgRun) -> None:
        """Receive a batch ("run") of CPG messages, and record each one for the simulation's checkers."""
        for head, body in zip(run.heads, run.bodies, strict=True):
            self.push(CpgDelivered(head.group, run.nodeid, head.pid, body[MCAST_OVERHEAD:]))

    def push(self, event: object) -> None:
        """Receive a CPG, membership or quorum event from the daemon, and record it for the simulation's checkers."""
        life = self._life
        if not life.alive or life.node.stopping:
            return
        now, nodeid, number = life.sim.now, life.nodeid, life.number
        if isinstance(event, CpgDelivered):
            sender, count, safe = _HEAD.unpack_from(event.data)
            self.own_heard += sender == number
            source = (event.nodeid, event.pid)
            life.note(Delivered(now, nodeid, number, (sender, count), source, bool(safe), _digest(event.data)))
        elif isinstance(event, CpgMembershipChanged):
            members = tuple((member.nodeid, member.pid) for member in event.members)
            joined = tuple((c.nodeid, c.pid, _REASON_NAMES.get(c.reason, "undefined")) for c in event.joined)
            left = tuple((c.nodeid, c.pid, _REASON_NAMES.get(c.reason, "undefined")) for c in event.left)
            departing = tuple((member.nodeid, member.pid) for member in event.departing)
            if joined or left:
                life.note(GroupChanged(now, nodeid, number, tuple(sorted(members + departing)), joined, left))
            if departing:
                life.note(Departing(now, nodeid, number, departing))
            life.sim.at(now, self._join_or_leave)
        elif isinstance(event, RingMembership):
            life.note(Configured(now, nodeid, number, event.kind, event.ring, event.members, event.joined, event.left))
        elif isinstance(event, RingSynchronized):
            life.note(Synchronized(now, nodeid, number, event.ring))
            life.sim.at(now, self._join_or_leave)
        elif isinstance(event, QuorumNotification):
            life.note(QuorumChanged(now, nodeid, number, event.quorate, event.ring, event.members))


class Guest:
    """A short-lived simulated client in the process group. It sends nothing, and appears only in
    the group's membership."""

    def push(self, event: object) -> None:
        """Discard an event from the daemon, because this client records nothing."""


def _digest(data: bytes) -> bytes:
    return blake2b(data, digest_size=8).digest()
