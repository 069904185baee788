"""Copies each node's log of cluster events to all members (protocol/, chapter "History").

When partitions merge, each partition announces the latest event number that it has from every node's log. The
announcements are totally ordered, so all members agree on who lacks what and who must send it. For each log, one member
then multicasts the missing events in chunks. After that, every node multicasts its own new events.
"""

from collections.abc import Callable, Iterable
from enum import IntEnum
from itertools import pairwise, takewhile
from typing import Any, Final, Protocol

import msgpack

from totemd.errors import BadPacket
from totemd.ids import NO_RING, NodeId, RingId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.record import replace
from totemd.services.base import Host, ServiceId
from totemd.services.history.event import TIME_MAX
from totemd.services.history.node_log import Entry, entry_of, unpacked
from totemd.totem.api import MembershipKind, RingMembership
from totemd.wire.service import SERVICE_HEADER_SIZE, encode_service_header

PIECE_BYTES: Final = 8 * 1024
"""Maximum total size of the history events in one message. A single larger event is sent alone."""

STATE_TIMEOUT_S: Final = 5.0
"""How long a new ring waits for all members to announce which history events they have.

After that, missing events are sent to those that have announced.
"""

_STATE_TIMER: Final = "patience"

_INVALID_MESSAGE: Final = "bad message about the history"
"""The drop reason under which malformed history messages are counted. Released as a label, so do not reword it."""

type LatestNumbers = dict[NodeId, int]
"""A map from node id to the sequence number of the latest history event known from that node."""


class Function(IntEnum):
    STATE = 0
    EVENTS = 1


class Store(Protocol):
    """The interface to this node's stored event history, as used to replicate that history between members."""

    def lasts(self) -> LatestNumbers:
        """Return a map from node id to the sequence number of the latest history event stored here from that node."""

    def after(self, node: NodeId, number: int) -> Iterable[Entry]:
        """Return the history events of `node` whose sequence numbers exceed `number`.

        For the local node, this includes events that are on disk but not yet replicated.
        """

    def read_clock(self) -> float:
        """Return the present in the steady time of `Entry.seen_at`."""

    def take(self, node: NodeId, entries: Iterable[Entry]) -> None:
        """Append received history events to the local copy of `node`'s log.

        The events must be newer than the last event already stored for `node`.
        """

    def settle(self) -> None:
        """Mark this node's new history events as replicated, without sending them.

        Called when no other member runs the history service.
        """
        # Members that do not support the history do not count.


class Exchange:
    """Replicates the cluster's event history (its log of events such as link failures) among the ring's members."""

    def __init__(self, host: Host, store: Store, takes_part: Callable[[NodeId], bool]) -> None:
        """Set up replication of the event history in `store`.

        `takes_part(nodeid)` returns whether a node supports this replication.
        """
        self._host = host
        self._store = store
        self._takes_part = takes_part
        self._ring = NO_RING
        self._members: tuple[NodeId, ...] = ()
        self._transitional: tuple[NodeId, ...] = ()
        """The members of the last transitional configuration: those that were in this node's previous ring too."""
        # Members with equal inner maps share one object.
        self._positions: dict[NodeId, LatestNumbers] = {}
        """The history events that each member has, as {member id: {originating node id: latest event number}}."""
        # When partitions merge, one node speaks for its whole partition if all nodes in it have the same events.
        self._announces_for: tuple[NodeId, ...] = ()
        """The nodes on whose behalf this node must tell a new ring which history events they have; empty if none.

        The members need these reports (STATE messages) to find out which events to send to each other. A node reports
        either for itself alone, or for a group of nodes from its previous ring that all have the same events.
        """
        self._common: LatestNumbers = {}
        """The history events that this node and its previous ring have, as {originating node id: latest event number}.

        Used only after a merge, when this node reports them to the new ring on behalf of several nodes
        (`_announces_for`).
        """
        self._sending = False
        """Whether this node has multicast history events that the ring has not delivered yet."""
        self._awaiting_states = False

    def membership_changed(self, change: RingMembership) -> None:
        """Prepare to compare this node's event history with that of the other members of a new ring.

        Normally each member multicasts a summary of its stored events. This node sends nothing if all members already
        have its summary. If several members are known to have identical histories, the one with the lowest id sends a
        summary on behalf of them all.
        """
        if change.kind is MembershipKind.TRANSITIONAL:
            self._transitional = change.members
            return
        me = self._host.nodeid
        self._ring, self._members, self._sending = change.ring, change.members, False
        known = {member: lasts for member, lasts in self._positions.items() if member in self._transitional}
        self._positions = {}
        self._announces_for = (me,)
        if set(self._members) <= set(self._transitional):
            # No node has joined, so all members have seen the same messages.
            self._positions = known
            self._announces_for = () if me in known else (me,)
        elif me in known and all(lasts is known[me] for lasts in known.values()):
            self._announces_for = tuple(sorted(known)) if me == min(known) else ()
            self._common = known[me]

    def synchronized(self) -> None:
        """Start exchanging missing history events with the members, now that the ring has synchronized."""
        self._awaiting_states = True
        self._host.set_timer(_STATE_TIMER, STATE_TIMEOUT_S, self._state_timed_out)
        self.send_next()

    def _state_timed_out(self) -> None:
        self._awaiting_states = False
        self.send_next()

    def send_next(self) -> bool:
        """Multicast the next history replication message, if one is due. Return False if the send queue is full."""
        if self._host.sync_in_progress or self._sending:
            return True
        if not any(self._replicates(member) for member in self._members if member != self._host.nodeid):
            self._store.settle()
            return True
        if self._announces_for:
            lasts = self._store.lasts() if len(self._announces_for) == 1 else self._common
            if not self._send(Function.STATE, [list(self._announces_for), lasts]):
                return False
            self._announces_for = ()
        found = self._next_chunk()
        if found is not None:
            node, after, entries = found
            now = self._store.read_clock()
            items = [[entry.number, entry.data] for entry in entries]
            ages_ms = [_age_ms(entry, now) for entry in entries]
            self._sending = self._send(Function.EVENTS, [node, after, items, ages_ms])
            return self._sending
        return True

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        """Process a member's multicast: either a summary of the history events it has, or a batch of events.

        Raise BadPacket if the message is invalid.
        """
        if function == Function.EVENTS and sender == self._host.nodeid:
            self._sending = False
        fields = unpacked(message[SERVICE_HEADER_SIZE:])
        if type(fields) is not list or len(fields) < 4:
            raise BadPacket(
                _INVALID_MESSAGE,
                text=f"invalid event history message from node {sender}: expected a list of at least 4 fields",
            )
        # Ignore messages from an earlier ring. They are sent again if needed.
        if RingId(*map(_number, fields[:2])) == self._ring and sender in self._members:
            if function == Function.STATE:
                self._receive_state(*fields[2:4])
            elif function == Function.EVENTS and len(fields) > 5:
                self._receive_events(*fields[2:6])
        self.send_next()

    def _replicates(self, member: NodeId) -> bool:
        return member in self._positions or self._takes_part(member)

    def _send(self, function: Function, fields: list[object]) -> bool:
        body: bytes = msgpack.packb([self._ring.rep, self._ring.seq, *fields])
        header = encode_service_header(ServiceId.HISTORY, function, SERVICE_HEADER_SIZE + len(body))
        return self._host.multicast(header + body)

    # Tracking the members' positions

    def _receive_state(self, members: Any, lasts: Any) -> None:
        if type(members) is not list or type(lasts) is not dict or len(lasts) > PROCESSOR_COUNT_MAX:
            raise BadPacket(
                _INVALID_MESSAGE,
                text="invalid event history message (STATE): expected a list of ring members "
                "and a map of each node's latest event number",
            )
        found = {_number(node): _number(last) for node, last in lasts.items()}
        for member in members:
            if member in self._members:
                self._positions[member] = found
        self._share_equal_positions()

    def _receive_events(self, node: Any, after: Any, items: Any, ages_ms: Any) -> None:
        if type(items) is not list or not items:
            raise BadPacket(
                _INVALID_MESSAGE,
                text="invalid event history message (EVENTS): expected a non-empty list of events",
            )
        if type(ages_ms) is not list or len(ages_ms) != len(items):
            ages_ms = [None] * len(items)
        now = self._store.read_clock()
        pairs = zip(items, ages_ms, strict=True)
        entries = [_with_age(entry_of(_number(node), item), age_ms, now) for item, age_ms in pairs]
        numbers = [_number(after), *(entry.number for entry in entries)]
        if any(former >= number for former, number in pairwise(numbers)):
            raise BadPacket(
                _INVALID_MESSAGE,
                text=f"invalid event history message: the event numbers of node {node} are not in ascending order",
            )
        last = entries[-1].number
        for lasts in self._distinct_positions():
            if after <= lasts.get(node, 0) < last:
                lasts[node] = last
        here = self._store.lasts().get(node, 0)
        if after <= here < last:
            self._store.take(node, (entry for entry in entries if entry.number > here))
        self._share_equal_positions()

    def _distinct_positions(self) -> list[LatestNumbers]:
        return list({id(lasts): lasts for lasts in self._positions.values()}.values())

    def _share_equal_positions(self) -> None:
        """Make members whose event histories are equal share one summary object, for fast comparison.

        A member's summary maps each node id to the latest event number that the member has from that node.
        """
        # The tables can then be compared by identity; comparing them by value is slow with many nodes.
        distinct: list[LatestNumbers] = []
        for member, lasts in self._positions.items():
            same = next((other for other in distinct if other is lasts or other == lasts), None)
            if same is None:
                distinct.append(lasts)
            else:
                self._positions[member] = same

    # Choosing what to send

    def _next_chunk(self) -> tuple[NodeId, int, list[Entry]] | None:
        """Return the next batch of history events that this node must multicast, or None if there is none.

        The result is (node, after, events). The events come from the log of `node`, and start after the sequence number
        `after`.
        """
        me, positions = self._host.nodeid, self._positions
        if me not in positions or (self._awaiting_states and not all(map(self._has_announced, self._members))):
            return None
        distinct = self._distinct_positions()
        nodes = set().union(*distinct) if len(distinct) > 1 else set()
        for node in sorted(nodes):
            has = [lasts.get(node, 0) for lasts in distinct]
            if min(has) < max(has) and self._sender_of(node, max(has)) == me:
                return node, min(has), _first_chunk(self._store.after(node, min(has)))
        shared = positions[me].get(me, 0)
        if shared < max(lasts.get(me, 0) for lasts in distinct):
            # This node has lost its disk and others have more of its events. New events must be numbered after those.
            return None
        new = _first_chunk(self._store.after(me, shared))
        return (me, shared, new) if new else None

    def _has_announced(self, member: NodeId) -> bool:
        return member in self._positions or not self._takes_part(member)

    def _sender_of(self, node: NodeId, last: int) -> NodeId:
        """Choose the member that multicasts the history events of `node` to the members that lack them.

        The chosen member has all of these events, up to event number `last`.
        """
        # Among the members that have these events, `node` itself is preferred, then the lowest id.
        having = [member for member, lasts in self._positions.items() if lasts.get(node, 0) == last]
        return node if node in having else min(having)


def _age_ms(entry: Entry, now: float) -> int | None:
    if entry.seen_at is None or not entry.is_age_known:
        return None
    return max(0, round(1000 * (now - entry.seen_at)))


def _with_age(entry: Entry, age_ms: object, now: float) -> Entry:
    if type(age_ms) is int and 0 <= age_ms <= 1000 * TIME_MAX:
        return replace(entry, seen_at=now - age_ms / 1000, is_age_known=True)
    return replace(entry, seen_at=now)


def _first_chunk(entries: Iterable[Entry]) -> list[Entry]:
    """Return as many of the first history events as fit in one message, and at least one."""
    size = 0

    def fits(entry: Entry) -> bool:
        nonlocal size
        size += entry.size_bytes
        return size <= PIECE_BYTES or size == entry.size_bytes

    return list(takewhile(fits, entries))


def _number(value: Any) -> int:
    if type(value) is not int or not 0 <= value < 2**63:
        raise BadPacket(
            _INVALID_MESSAGE,
            text="invalid event history message: node ids and sequence numbers must be integers from 0 to 2^63 - 1",
        )
    return value
