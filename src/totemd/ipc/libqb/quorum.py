"""Serves clients of corosync's libquorum (protocol/, [LIB-401]).

A client that uses QUORUM_MODEL_V0 is notified only of the quorum state. With QUORUM_MODEL_V1 it is also told which
nodes joined and left.

corosync reports each ring once: first its members, then its quorum. totemd can report a loss of quorum before the ring
has synchronized. The client then gets both events at that moment, and not again afterwards.
"""

from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final

from totemd.errors import Code, ServiceError
from totemd.ids import NodeId
from totemd.ipc.libqb.api import Port, QbService
from totemd.ipc.libqb.codec import response, ring_id
from totemd.ipc.libqb.handling import demand_size
from totemd.ipc.native.services import Services
from totemd.record import record
from totemd.services.base import ServiceId
from totemd.services.quorum import (
    MODEL_MEMBERSHIP,
    MODEL_NOTIFICATION,
    MembershipChanged,
    QuorumNotification,
)

_TRACK_CURRENT: Final = 1
_TRACK_CHANGES: Final = 2
_TRACK_CHANGES_ONLY: Final = 4

EVENT_NOTIFICATION: Final = 3
EVENT_QUORUM: Final = 6
EVENT_NODELIST: Final = 7

_VALUE: Final = Struct("=16xI4x")
"""The layout of a libquorum request with a single 32-bit argument, skipping the header."""
_U32: Final = Struct("=I4x")
_I32: Final = Struct("=i4x")
_U64: Final = Struct("=Q")


class QuorumFront:
    """The handler for one libquorum client's requests and events."""

    def __init__(self, services: Services, port: Port) -> None:
        self._quorum = services.quorum
        self._send = port.send_event
        self._model = MODEL_NOTIFICATION
        # The events that were sent before their ring had synchronized.
        self._early_members: MembershipChanged | None = None
        self._early_loss: QuorumNotification | None = None

    def handle(self, function: int, message: bytes) -> bytes | None:
        request = _REQUESTS[function]
        try:
            demand_size(message, request.size)
            return response(request.answer, body=request.serve(self, message))
        except ServiceError as error:
            return response(request.answer, error.code)

    def close(self) -> None:
        self._quorum.track_stop(self)

    def push(self, event: object) -> None:
        """Send a quorum change to the libquorum client. Membership changes are sent only with QUORUM_MODEL_V1."""
        if type(event) is QuorumNotification:
            self._send_quorum(event)
        elif type(event) is MembershipChanged:
            self._send_members(event)
            self._early_members = None

    def _send_quorum(self, event: QuorumNotification) -> None:
        if event == self._early_loss:
            self._early_loss = None
            return
        awaited = self._quorum.awaited(event.ring)
        if awaited is not None:
            self._send_members(awaited)
            self._early_members = awaited
        self._early_loss = None if awaited is None else event
        self._send(notification(event) if self._model == MODEL_NOTIFICATION else quorum(event))

    def _send_members(self, event: MembershipChanged) -> None:
        early = self._early_members
        if early is not None:
            if early.ring == event.ring:
                return
            # That ring never synchronized, so the service counts the changes from the ring before it.
            event = self._quorum.change_since(early.members, event.members, event.ring)
        if self._model == MODEL_MEMBERSHIP:
            self._send(nodelist(event))

    def _get_quorate(self, message: bytes) -> bytes:
        return _U32.pack(self._quorum.get_quorate())

    def _track_start(self, message: bytes) -> bytes:
        (flags,) = _VALUE.unpack_from(message)
        current = bool(flags & (_TRACK_CURRENT | _TRACK_CHANGES))
        changes = bool(flags & (_TRACK_CHANGES | _TRACK_CHANGES_ONLY))
        if current:
            self._early_members = self._early_loss = None
        self._quorum.track_start(self, self._model, current=current, changes=changes)
        return b""

    def _track_stop(self, message: bytes) -> bytes:
        self._quorum.track_stop(self)
        return b""

    def _get_type(self, message: bytes) -> bytes:
        return _U32.pack(self._quorum.get_type())

    def _choose_model(self, message: bytes) -> bytes:
        (model,) = _VALUE.unpack_from(message)
        if model not in (MODEL_NOTIFICATION, MODEL_MEMBERSHIP):
            raise ServiceError(Code.INVALID_PARAM, f"unknown libquorum model {model}: expected 0 or 1")
        self._model = model
        return _U32.pack(self._quorum.get_type())


def notification(event: QuorumNotification) -> bytes:
    """Encode a quorum notification for a client that uses libquorum's model 0."""
    body = (
        _I32.pack(event.quorate) + _U64.pack(event.ring.seq) + _encode_node_lists((len(event.members),), event.members)
    )
    return response(EVENT_NOTIFICATION, body=body)


def quorum(event: QuorumNotification) -> bytes:
    """Encode a quorum notification for a client that uses libquorum's model 1."""
    body = _I32.pack(event.quorate) + ring_id(event.ring) + _encode_node_lists((len(event.members),), event.members)
    return response(EVENT_QUORUM, body=body)


def nodelist(event: MembershipChanged) -> bytes:
    """Encode the nodelist notification of libquorum's model 1: the ring's members and the nodes that joined and
    left.
    """
    lists = (event.members, event.joined, event.left)
    nodes = [nodeid for nodeids in lists for nodeid in nodeids]
    return response(
        EVENT_NODELIST, body=ring_id(event.ring) + _encode_node_lists([len(nodeids) for nodeids in lists], nodes)
    )


def _encode_node_lists(counts: Sequence[int], nodes: Sequence[NodeId]) -> bytes:
    """Encode node lists for a libquorum event: first the length of each list, then all node ids."""
    # Four bytes of padding separate the lengths, and four more follow the last node id.
    return Struct("=" + "4x".join("I" * len(counts)) + f"{len(nodes)}I4x").pack(*counts, *nodes)


@record
class _Request:
    """A request's minimum size in bytes, its handler (which returns the response body), and the response's id."""

    size: int
    serve: Callable[[QuorumFront, bytes], bytes]
    answer: int


_REQUESTS: Final = (
    _Request(16, QuorumFront._get_quorate, 0),
    _Request(_VALUE.size, QuorumFront._track_start, 1),
    _Request(16, QuorumFront._track_stop, 2),
    _Request(16, QuorumFront._get_type, 4),
    _Request(_VALUE.size, QuorumFront._choose_model, 5),
)
"""The minimum size, handler and response id of each libquorum request type, indexed by request id."""

SERVICE: Final[QbService] = QbService(
    name="quorum",
    service_id=ServiceId.QUORUM,
    functions=len(_REQUESTS),
    flow_controlled=frozenset(),
    unanswered=frozenset(),
    make=QuorumFront,
    # All five requests are read-only.
    for_readers=frozenset(range(5)),
)
