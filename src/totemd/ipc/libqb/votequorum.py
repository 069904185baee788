"""Serves libvotequorum clients: votes, quorum state and the quorum device (protocol/, "Library messages").

The service has a socket only if a quorum provider is configured.
"""

from collections.abc import Callable
from enum import IntEnum, IntFlag
from struct import Struct
from typing import Final

from totemd.errors import Code, ServiceError
from totemd.ids import RingId
from totemd.ipc.libqb.api import Port, QbService
from totemd.ipc.libqb.codec import response, ring_id
from totemd.ipc.libqb.handling import DeferredResponse, c_string, fields
from totemd.ipc.native.services import Services
from totemd.services.base import ServiceId
from totemd.services.votequorum.events import ExpectedVotesChanged, NodelistChanged, NodeVotes, QuorumChanged
from totemd.services.votequorum.service import VoteQuorum
from totemd.wire.votequorum import DEVICE_NODEID

U32_MAX: Final = 2**32 - 1


class Request(IntEnum):
    """The message ids of the requests that libvotequorum sends."""

    GETINFO = 0
    SETEXPECTED = 1
    SETVOTES = 2
    TRACKSTART = 3
    TRACKSTOP = 4
    QDEVICE_REGISTER = 5
    QDEVICE_UNREGISTER = 6
    QDEVICE_UPDATE = 7
    QDEVICE_POLL = 8
    QDEVICE_MASTER_WINS = 9


class Reply(IntEnum):
    """The message ids of the responses and events sent to libvotequorum. All requests but GETINFO get a STATUS
    response.
    """

    STATUS = 0
    GETINFO = 1
    QUORUM = 3
    EXPECTED_VOTES = 4
    NODELIST = 5


class Track(IntFlag):
    """The CS_TRACK_* flags of votequorum_trackstart(3), which select the quorum notifications that a client gets."""

    CURRENT = 1
    CHANGES = 2
    CHANGES_ONLY = 4


_READ_ONLY: Final = (Request.GETINFO, Request.TRACKSTART, Request.TRACKSTOP)
"""The libvotequorum requests that change neither votes nor the quorum device, so that any client may send them."""

_GETINFO: Final = Struct("=16xI")
_INFO: Final = Struct("=9I255s5x")
_SETEXPECTED: Final = Struct("=16xI")
_SETVOTES: Final = Struct("=16xII")
_TRACKSTART: Final = Struct("=16xQI")
_NAME: Final = Struct("=16x255s")
_UPDATE: Final = Struct("=16x255s255s")
_POLL: Final = Struct("=16x255sxi4xI4xQ")
_MASTER_WINS: Final = Struct("=16x255sxI")
_QUORUM: Final = Struct("=I4xQI4x")
_NODE_STATE: Final = Struct("=II")
_EXPECTED_VOTES: Final = Struct("=QI4x")
_NODE_COUNT: Final = Struct("=I4x")
_CONTEXT: Final = Struct("=Q")
_NODEID: Final = Struct("=I")

_DONE: Final = response(Reply.STATUS)


class VotequorumFront:
    """The handler for one libvotequorum client's requests and events."""

    def __init__(self, services: Services, port: Port) -> None:
        if services.votequorum is None:
            raise ServiceError(Code.NOT_EXIST, "no quorum provider is configured")
        self._votes: VoteQuorum = services.votequorum
        self._access = services.access
        self._port = port
        self._context = 0
        self._tracking = False
        self._sent_loss: bytes | None = None
        """The last verdict sent for the current ring, if it was "not quorate".

        A loss can be reported before the ring has synchronized. corosync sends one verdict, so it is not repeated.
        """
        self._handlers: Final[dict[int, Callable[[bytes], bytes | None]]] = {
            Request.GETINFO: self._get_info,
            Request.SETEXPECTED: self._set_expected,
            Request.SETVOTES: self._set_votes,
            Request.TRACKSTART: self._track_start,
            Request.TRACKSTOP: self._track_stop,
            Request.QDEVICE_REGISTER: self._register,
            Request.QDEVICE_UNREGISTER: self._unregister,
            Request.QDEVICE_UPDATE: self._update,
            Request.QDEVICE_POLL: self._poll,
            Request.QDEVICE_MASTER_WINS: self._master_wins,
        }

    def handle(self, function: int, message: bytes) -> bytes | None:
        """Serve the libvotequorum request with the id `function`. Return the response, or None if it will be sent
        later.

        Raises ServiceError (ACCESS) if the request changes votes or the quorum device and the client may not do that.
        """
        if function not in _READ_ONLY:
            self._access.check_library_votes(self._port.credentials)
        return self._handlers[function](message)

    def close(self) -> None:
        """Stop sending quorum events to a client that has disconnected."""
        # If the client registered a quorum device, the device stays registered. The device's vote expires when the next
        # poll fails to arrive.
        if self._tracking:
            self._tracking = False
            self._votes.track_stop(self)

    def push(self, event: object) -> None:
        """Notify the libvotequorum client of a change in quorum, membership or expected votes."""
        if isinstance(event, QuorumChanged):
            body = _QUORUM.pack(event.quorate, self._context, len(event.nodes))
            body += b"".join(map(_encode_node_state, event.nodes))
            if body != self._sent_loss:
                self._port.send_event(response(Reply.QUORUM, body=body))
            self._sent_loss = None if event.quorate else body
        elif isinstance(event, NodelistChanged):
            self._sent_loss = None
            body = _CONTEXT.pack(self._context) + ring_id(event.ring) + _NODE_COUNT.pack(len(event.nodes))
            body += b"".join(map(_NODEID.pack, event.nodes))
            self._port.send_event(response(Reply.NODELIST, body=body))
        elif isinstance(event, ExpectedVotesChanged):
            body = _EXPECTED_VOTES.pack(self._context, min(event.expected_votes, U32_MAX))
            self._port.send_event(response(Reply.EXPECTED_VOTES, body=body))

    # requests about votes

    def _get_info(self, message: bytes) -> bytes:
        (nodeid,) = fields(_GETINFO, message)
        try:
            info = self._votes.get_info(nodeid)
        except ServiceError as error:
            return response(Reply.GETINFO, error.code, bytes(_INFO.size))
        counts = (
            info.votes,
            info.expected_votes,
            info.highest_expected,
            info.total_votes,
            info.quorum,
            info.flags,
            info.qdevice_votes,
        )
        bounded = (min(count, U32_MAX) for count in counts)
        return response(Reply.GETINFO, body=_INFO.pack(info.nodeid, info.state, *bounded, info.qdevice_name))

    def _set_expected(self, message: bytes) -> bytes:
        (expected,) = fields(_SETEXPECTED, message)
        self._votes.set_expected(expected)
        return _DONE

    def _set_votes(self, message: bytes) -> bytes:
        votes, nodeid = fields(_SETVOTES, message)
        self._votes.set_votes(nodeid, votes)
        return _DONE

    # tracking

    def _track_start(self, message: bytes) -> bytes:
        context, flags = fields(_TRACKSTART, message)
        former, self._context = self._context, context
        self._sent_loss = None
        try:
            self._votes.track_start(
                self,
                current=bool(flags & (Track.CURRENT | Track.CHANGES)),
                changes=bool(flags & (Track.CHANGES | Track.CHANGES_ONLY)),
            )
        except ServiceError:
            self._context = former
            raise
        self._tracking = bool(flags & (Track.CHANGES | Track.CHANGES_ONLY))
        return _DONE

    def _track_stop(self, message: bytes) -> bytes:
        self._votes.track_stop(self)
        self._tracking = False
        return _DONE

    # the quorum device

    def _register(self, message: bytes) -> bytes | None:
        (name,) = fields(_NAME, message)
        later = DeferredResponse(self._port)

        def answer(refusal: ServiceError | None) -> None:
            later.give(_DONE if refusal is None else response(Reply.STATUS, refusal.code))

        self._votes.device.register(c_string(name), answer)
        return later.result_or_defer()

    def _unregister(self, message: bytes) -> bytes:
        (name,) = fields(_NAME, message)
        self._votes.device.unregister(c_string(name))
        return _DONE

    def _update(self, message: bytes) -> bytes:
        old_name, new_name = fields(_UPDATE, message)
        self._votes.device.update(c_string(old_name), c_string(new_name))
        return _DONE

    def _poll(self, message: bytes) -> bytes:
        name, cast_vote, representative, seq = fields(_POLL, message)
        self._votes.device.poll(c_string(name), bool(cast_vote), RingId(representative, seq))
        return _DONE

    def _master_wins(self, message: bytes) -> bytes:
        name, allow = fields(_MASTER_WINS, message)
        self._votes.device.master_wins(c_string(name), bool(allow))
        return _DONE


def _encode_node_state(node: NodeVotes) -> bytes:
    # As in corosync, the quorum device has no state here; a GETINFO flag shows whether it is alive.
    return _NODE_STATE.pack(node.nodeid, 0 if node.nodeid == DEVICE_NODEID else node.state)


SERVICE: Final[QbService] = QbService(
    name="votequorum",
    service_id=ServiceId.VOTEQUORUM,
    functions=len(Request),
    flow_controlled=frozenset(),
    unanswered=frozenset(),
    make=VotequorumFront,
    for_readers=frozenset(_READ_ONLY),
)
