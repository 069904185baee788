"""The cpg service: local clients' requests, messages from all nodes, and synchronization of the process table.

A client's request only sends a message. Groups change when that message is delivered in total order, so every node sees
the same changes (protocol/, chapter "Services", section cpg). Groups also change during synchronization, in which every
member of a new ring announces its processes:

    sync_init      drop earlier announcements
    sync_process   multicast a down list (for corosync's logs), then join lists, unless there is nothing to announce
    sync_activate  remove lost nodes' processes (nodedown), add announced processes (nodeup),
                   remove processes that their node no longer announces (procdown)

A broken ring's last messages come before that synchronization, and members on lost nodes may never get them. Clients
are therefore told first that those members are departing ([CPG-12]). That is an extra event: joins and leaves keep
their places, because they must be the same for libcpg clients and on nodes with other programs or releases.

Two things differ from corosync, though other nodes cannot tell:

- A node counts as lost if any transitional configuration since the last completed synchronization lacked it.
  totemd thus sees a new process even if a restarted node reuses a pid. corosync checks only the latest configuration.
- If a client dies and its leave message cannot be queued, the join lists omit it.
"""

from collections.abc import Callable, Sequence
from typing import ClassVar, Final

from totemd.errors import BadPacket, Code, ServiceError
from totemd.ids import NO_RING, NodeId, RingId
from totemd.limits import (
    CPG_DATA_MAX,
    CPG_NAME_MAX,
    CPG_PROCESSES_MAX,
    CPG_PROCESSES_PER_NODE_MAX,
    PROCESSOR_COUNT_MAX,
)
from totemd.services.base import BatchHost, Listener, ServiceId
from totemd.services.cpg.events import (
    CpgChange,
    CpgDelivered,
    CpgGroup,
    CpgMember,
    CpgMembershipChanged,
    CpgPartialDelivered,
    CpgWhispered,
    TotemMembershipChanged,
)
from totemd.services.cpg.local import EndpointState, LocalProcess, LocalProcesses
from totemd.services.cpg.processes import ProcessTable
from totemd.services.cpg.round import Round
from totemd.services.cpg.run import CpgRun, McastHead, read_head
from totemd.totem.api import MembershipKind, RingMembership
from totemd.wire import cpg as wire
from totemd.wire.cpg import CpgFragment, CpgFunction, CpgReason
from totemd.wire.groups import Buffer

_PID_MAX: Final = 0xFFFFFFFF
_REASONS: Final = {int(reason): reason for reason in CpgReason}
_SENDING_STATES: Final = (EndpointState.JOIN_STARTED, EndpointState.JOIN_COMPLETED)


class Cpg:
    """The cpg service (id 2): closed process groups, with totally ordered multicast and membership events.

    A client passes a separate listener (event receiver) for each group that it joins.
    """

    # The node must call `retry_pending` after synchronization, and whenever the send queue has room again.

    service_id: ClassVar[int] = ServiceId.CPG
    name: ClassVar[str] = "cpg"
    message_kinds: ClassVar[int] = len(CpgFunction)

    def __init__(self, host: BatchHost) -> None:
        self._host = host
        self._table = ProcessTable()
        self._local = LocalProcesses()
        self._connected: dict[int, Listener] = {}
        self._unsent_leaves: dict[tuple[bytes, int], LocalProcess] = {}
        self._handlers: Final[dict[int, Callable[[NodeId, bytes], None]]] = {
            CpgFunction.PROC_JOIN: self._receive_proc_join,
            CpgFunction.PROC_LEAVE: self._receive_proc_leave,
            CpgFunction.JOIN_LIST: self._receive_join_list,
            CpgFunction.MCAST: self._receive_mcast,
            CpgFunction.DOWN_LIST_OLD: self._receive_down_list_old,
            CpgFunction.DOWN_LIST: self._receive_down_list,
            CpgFunction.PARTIAL_MCAST: self._receive_partial_mcast,
        }
        self._activated: frozenset[NodeId] = frozenset()
        """The ring members at the last completed synchronization."""
        self._lost: frozenset[NodeId] = frozenset()
        """Those of them that have been missing from a transitional configuration since then."""
        self._departing: frozenset[NodeId] = frozenset()
        """The nodes that the coming transitional configuration lacks. A synchronization may complete before it."""
        self._ring = NO_RING
        self._members: tuple[NodeId, ...] = ()
        self._round: Round | None = None
        self._on_all_left: Callable[[], None] | None = None
        """The callback that continues the daemon's shutdown once all local clients have left their groups.

        None until shutdown starts.
        """
        self._observers: dict[bytes, Callable[[set[NodeId]], None]] = {}
        self._library_members: set[tuple[bytes, int]] = set()
        """The keys of the local processes that use libcpg, from their request to join until they have left."""
        self._on_library_members: Callable[[bool], None] = lambda _: None

    def observe(self, group: bytes, observer: Callable[[set[NodeId]], None]) -> None:
        """Call `observer` whenever the membership of `group` changes.

        The argument is the set of ids of the nodes that have a process in the group.
        """
        self._observers[group] = observer

    def observe_library_members(self, observer: Callable[[bool], None]) -> None:
        """Tell `observer` whether a local libcpg client is in a group, whenever that may have changed."""
        self._on_library_members = observer

    @property
    def has_library_clients(self) -> bool:
        """Whether a local program is connected through libcpg."""
        return bool(self._connected)

    # requests

    def connect(self, endpoint: Listener) -> None:
        """Register a cpg client for ring membership events (`TotemMembershipChanged`).

        The client gets them until `disconnect`, even while it is in no group.
        """
        self._connected[id(endpoint)] = endpoint

    def join(
        self,
        endpoint: Listener,
        group: bytes,
        pid: int,
        *,
        initial_configuration: bool = False,
        needs_confirmation: bool = True,
    ) -> None:
        """Start joining a client to a process group. The client gets a group membership event when the join completes.

        With `initial_configuration`, the client then also gets the current ring membership. A client that waits for
        its peers' answers paces itself, and may clear `needs_confirmation`.

        Raise ServiceError with one of these codes:

        - NAME_TOO_LONG: the group name is too long.
        - INVALID_PARAM: `pid` is invalid.
        - EXIST: the pid is already in this group, or the client is already in a group.
        - BUSY: the client is still leaving a group.
        - TRY_AGAIN: the pid is still leaving this group, the send queue is full, the ring is synchronizing, or the
          daemon is stopping.
        - NO_RESOURCES: too many processes have joined groups.
        """
        if len(group) > CPG_NAME_MAX:
            raise ServiceError(
                Code.NAME_TOO_LONG, f"the group name is too long: {len(group)} bytes, at most {CPG_NAME_MAX}"
            )
        if not 0 <= pid <= _PID_MAX:
            raise ServiceError(Code.INVALID_PARAM, f"invalid process id {pid}: expected 0 to {_PID_MAX}")
        match self.state(endpoint):
            case EndpointState.LEAVE_STARTED:
                raise ServiceError(Code.BUSY, "this client is still leaving its previous CPG group; try again")
            case EndpointState.JOIN_STARTED | EndpointState.JOIN_COMPLETED:
                raise ServiceError(Code.EXIST, "this client is already in a CPG group")
        other = self._local.find(group, pid)
        if other is not None and other.state is not EndpointState.LEAVE_STARTED:
            raise ServiceError(Code.EXIST, f"process {pid} of this node is already in this CPG group")
        if other is not None or (group, self._host.nodeid, pid) in self._table:
            raise ServiceError(Code.TRY_AGAIN, f"process {pid} of this node is still leaving this CPG group; try again")
        if self._on_all_left is not None:
            raise ServiceError(Code.TRY_AGAIN, "cannot join the group: the daemon is stopping")
        if len(self._local) >= CPG_PROCESSES_PER_NODE_MAX or len(self._table) >= CPG_PROCESSES_MAX:
            raise ServiceError(
                Code.NO_RESOURCES,
                f"cannot join the group: the limit of {CPG_PROCESSES_PER_NODE_MAX} CPG members per node "
                f"or {CPG_PROCESSES_MAX} per cluster, counted over all groups, is reached",
            )
        self._multicast(wire.encode_proc_join(wire.ProcChange(group, pid, CpgReason.JOIN)))
        if id(endpoint) in self._connected:
            self._library_members.add((group, pid))
            self._on_library_members(True)
        process = LocalProcess(endpoint, group, pid, initial_configuration, needs_confirmation)
        # libcpg has no such event. The stores, which need no confirmation, must all see the same memberships.
        process.hears_of_departures = needs_confirmation and id(endpoint) not in self._connected
        self._local.add(process)

    def leave(self, endpoint: Listener, *, while_joining: bool = False) -> None:
        """Start removing a client from its process group. A final membership event tells the client that it has left.

        If the send queue is full, the leave message is sent later. With `while_joining`, the client may leave even
        before its join has completed.

        Raise ServiceError with one of these codes:

        - NOT_EXIST: the client is not in a group, or is already leaving it.
        - BUSY: the client is still joining, and `while_joining` is false.
        """
        process = self._local.of(endpoint)
        if process is None or process.state is EndpointState.LEAVE_STARTED:
            raise ServiceError(Code.NOT_EXIST, "this client is not in a CPG group")
        if process.state is EndpointState.JOIN_STARTED and not while_joining:
            raise ServiceError(Code.BUSY, "cannot leave the group yet: the join is still in progress")
        self._begin_leave(process, CpgReason.LEAVE)

    def disconnect(self, endpoint: Listener) -> None:
        """Stop delivering to a disconnected client and make its process leave its group. This never fails."""
        self._connected.pop(id(endpoint), None)
        process = self._local.detach(endpoint)
        if process is not None and process.state is not EndpointState.LEAVE_STARTED:
            self._begin_leave(process, CpgReason.PROC_DOWN)

    @property
    def is_stopping(self) -> bool:
        """Whether all clients have been dismissed."""
        return self._on_all_left is not None

    def dismiss(self, gone: Callable[[], None]) -> bool:
        """Disconnect all cpg clients because the daemon is stopping.

        Return True if some clients are still leaving their groups. In that case the callback `gone` runs after the last
        one has left.
        """
        for endpoint in (*self._connected.values(), *self._local.listeners()):
            self.disconnect(endpoint)
        self._on_all_left = gone
        return len(self._local) > 0

    def multicast(self, endpoint: Listener, data: bytes, *, safe: bool = False) -> None:
        """Multicast `data` to the process group of the client `endpoint`, in agreed order.

        With `safe`, the message is delivered only after every node has received it, or in a transitional configuration.

        Raise ServiceError with one of these codes:

        - NOT_EXIST: the client is not in a group, or is leaving it.
        - TOO_BIG: the message is too large.
        - TRY_AGAIN: the send queue is full, or the ring is synchronizing.
        """
        process = self._sending_process(endpoint)
        if len(data) > CPG_DATA_MAX:
            raise ServiceError(Code.TOO_BIG, f"the message is too large: {len(data)} bytes, at most {CPG_DATA_MAX}")
        message = wire.Mcast(process.group, process.pid, self._host.nodeid, 0, data)
        self._multicast(wire.encode_mcast(message), safe=safe, needs_confirmation=process.needs_confirmation)

    def whisper(self, endpoint: Listener, nodeid: NodeId, data: bytes) -> None:
        """Send `data` to the members of a client's group on one node, as an unordered, unreliable unicast.

        Fall back to `multicast` if a unicast is not possible. Raises the same errors as `multicast`.
        """
        process = self._sending_process(endpoint)
        if not self._host.whisper(nodeid, process.group, process.pid, data):
            self.multicast(endpoint, data)

    def multicast_all(self, endpoint: Listener, data: Sequence[Buffer], *, fill: bool = True) -> int:
        """Multicast several messages to a client's group in agreed order, and return how many were queued.

        Each message may have up to CPG_DATA_MAX bytes. Queueing stops at the first message that does not fit. If `fill`
        is false, part of the send queue is left free for other senders.
        """
        # To learn why a message was not queued, pass it to `multicast`.
        process = self._local.by_endpoint.get(id(endpoint))
        if process is None or process.state not in _SENDING_STATES:
            return 0
        nodeid = self._host.nodeid
        heads = [wire.encode_mcast_head(process.group, process.pid, nodeid, len(piece)) for piece in data]
        return self._host.multicast_all(heads, data, fill=fill, needs_confirmation=process.needs_confirmation)

    def partial_multicast(
        self, endpoint: Listener, fragment: bytes, kind: CpgFragment, total: int, *, safe: bool = False
    ) -> None:
        """Multicast one fragment of a large message to the process group of the client `endpoint`.

        `total` is the whole message's size in bytes. For `safe`, see `multicast`.

        Raise ServiceError with one of these codes:

        - NOT_EXIST: the client is not in a group, or is leaving it.
        - TOO_BIG: the fragment is too large.
        - INVALID_PARAM: `total` is smaller than the fragment, or is 4 GiB or more.
        - INTERRUPT: the membership has changed since the first fragment. Send the whole message again.
        - TRY_AGAIN: the send queue is full, or the ring is synchronizing.
        """
        process = self._sending_process(endpoint)
        if len(fragment) > CPG_DATA_MAX:
            raise ServiceError(
                Code.TOO_BIG, f"the message fragment is too large: {len(fragment)} bytes, at most {CPG_DATA_MAX}"
            )
        if not len(fragment) <= total <= 0xFFFFFFFF:
            raise ServiceError(
                Code.INVALID_PARAM,
                f"invalid total size of a fragmented message: {total} bytes, expected at least this fragment's "
                f"{len(fragment)} bytes and less than 4 GiB",
            )
        if kind is not CpgFragment.FIRST and process.interrupted:
            raise ServiceError(
                Code.INTERRUPT,
                "the membership has changed since the message's first fragment; send the whole message again",
            )
        message = wire.PartialMcast(process.group, process.pid, kind, total, self._host.nodeid, 0, fragment)
        self._multicast(wire.encode_partial_mcast(message), safe=safe, needs_confirmation=process.needs_confirmation)
        if kind is CpgFragment.FIRST:
            process.interrupted = False

    def state(self, endpoint: Listener) -> EndpointState:
        """Return whether a client is outside any group, joining one, a member, or leaving."""
        process = self._local.of(endpoint)
        return EndpointState.UNJOINED if process is None else process.state

    def members(self, group: bytes) -> tuple[CpgMember, ...]:
        """Return the group's current members in sorted order. An unknown group has no members."""
        return self._table.members(group)

    def groups(self, *, by_age: bool = False) -> tuple[CpgGroup, ...]:
        """Return all non-empty groups, sorted by name or, with `by_age`, oldest first."""
        names = self._table.groups_by_age() if by_age else self._table.groups()
        return tuple(CpgGroup(name, self._table.members(name)) for name in names)

    def retry_pending(self) -> bool:
        """Send the group leave messages that did not fit in the send queue earlier. Return True if none remains
        unsent."""
        for key, process in list(self._unsent_leaves.items()):
            if not self._send_leave(process):
                return False
            del self._unsent_leaves[key]
        return True

    def _sending_process(self, endpoint: Listener) -> LocalProcess:
        process = self._local.of(endpoint)
        if process is None or process.state not in _SENDING_STATES:
            raise ServiceError(Code.NOT_EXIST, "this client is not in a CPG group")
        return process

    def _multicast(self, message: bytes, *, safe: bool = False, needs_confirmation: bool = True) -> None:
        if self._host.sync_in_progress:
            raise ServiceError(Code.TRY_AGAIN, "cannot send to the group while the ring is synchronizing; try again")
        if not self._host.multicast(message, safe=safe, needs_confirmation=needs_confirmation):
            raise ServiceError(Code.TRY_AGAIN, "cannot send to the group: the send queue is full; try again")

    def _begin_leave(self, process: LocalProcess, reason: CpgReason) -> None:
        process.state = EndpointState.LEAVE_STARTED
        process.unsent_leave = reason
        if not self._send_leave(process):
            self._unsent_leaves[process.key] = process

    def _send_leave(self, process: LocalProcess) -> bool:
        assert process.unsent_leave is not None
        if self._host.sync_in_progress:
            return False
        change = wire.ProcChange(process.group, process.pid, process.unsent_leave)
        if not self._host.multicast(wire.encode_proc_leave(change)):
            return False
        process.unsent_leave = None
        return True

    # messages in the total order

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        """Handle a cpg message that the ring has delivered, such as a join. Raise BadPacket if it is invalid."""
        handler = self._handlers.get(function)
        if handler is None:
            raise BadPacket("cpg unknown function", str(function))
        handler(sender, message)

    def receive_mcasts(self, sender: NodeId, messages: list[bytes]) -> bool:
        """Fast path: deliver a batch of cpg messages if all of them are unfragmented client multicasts.

        Otherwise return False without delivering any; the caller must then pass each to `receive`.
        """
        heads: list[McastHead] = []
        for message in messages:
            head = read_head(message)
            if head is None:
                return False
            heads.append(head)
        if not heads:
            return False
        group = heads[0].group
        begin = 0
        for index, head in enumerate(heads):
            if head.group is not group and head.group != group:
                self._deliver_run(sender, group, heads[begin:index], messages[begin:index])
                begin, group = index, head.group
        if begin:
            heads, messages = heads[begin:], messages[begin:]
        self._deliver_run(sender, group, heads, messages)
        return True

    # The daemon does not use the next three methods. They are part of the released API.

    def head_of(self, sender: NodeId, message: bytes) -> McastHead | None:
        """Return the decoded header of an unfragmented client multicast; None for any other cpg message."""
        return read_head(message)

    def receive_known(self, sender: NodeId, head: McastHead, message: bytes) -> None:
        """Deliver a cpg multicast to the group's local members. `head` is its header, as decoded by `head_of`."""
        self._deliver_run(sender, head.group, [head], [message])

    def who_hears(self, sender: NodeId, group: bytes) -> list[Listener] | None:
        """Return the local clients that should get a message from node `sender` to `group`.

        Return None if there are such clients but the message must be dropped, because no process on `sender` has joined
        the group.
        """
        hearers = self._local.hearers(group)
        if hearers and not self._table.node_in_group(group, sender):
            return None
        return [process.endpoint for process in hearers if process.endpoint is not None]

    def _deliver_run(self, sender: NodeId, group: bytes, heads: list[McastHead], bodies: list[bytes]) -> None:
        hearers = self._local.hearing.get(group)
        if not hearers:
            return
        if not self._table.node_in_group(group, sender):
            for _ in heads:
                self._accepts_sender(sender, group)
            return
        self._announce_departures(group)
        run = CpgRun(sender, heads, bodies)
        events = None
        for process in hearers:
            endpoint = process.endpoint
            if endpoint is None:
                continue
            if process.push_run is not None:
                process.push_run(run)
            else:
                if events is None:
                    events = run.events()
                for event in events:
                    endpoint.push(event)

    def _receive_proc_join(self, sender: NodeId, message: bytes) -> None:
        join = wire.decode_proc_join(message)
        process = self._local.find(join.group, join.pid) if sender == self._host.nodeid else None
        try:
            added = self._table.add(join.group, sender, join.pid)
        except BadPacket:
            if process is not None and not process.joined:
                self._refuse_own_join(process)
            raise
        if process is not None and not process.joined:
            self._local.complete_join(process)
        if added:
            self._notify(join.group, joined=(CpgChange(sender, join.pid, CpgReason.JOIN),))
        if process is not None and process.endpoint is not None and process.initial_configuration:
            process.initial_configuration = False
            process.endpoint.push(TotemMembershipChanged(self._ring, self._members))

    def _refuse_own_join(self, process: LocalProcess) -> None:
        """Undo a local client's join, because the limit on group members was reached while it was joining.

        The client gets an event saying that it has left the group.
        """
        if process.endpoint is not None:
            left = (CpgChange(self._host.nodeid, process.pid, CpgReason.PROC_DOWN),)
            process.endpoint.push(CpgMembershipChanged(process.group, self._table.members(process.group), (), left))
        self._retire(process)

    def _receive_proc_leave(self, sender: NodeId, message: bytes) -> None:
        leave = wire.decode_proc_leave(message)
        reason = _REASONS.get(leave.reason, CpgReason.UNDEFINED)
        self._remove(leave.group, sender, leave.pid, reason)
        process = self._local.find(leave.group, leave.pid) if sender == self._host.nodeid else None
        if process is not None and process.state is EndpointState.LEAVE_STARTED and not process.joined:
            # The join should have been delivered first, so it must have been corrupted in transit.
            self._retire(process)

    def _receive_mcast(self, sender: NodeId, message: bytes) -> None:
        mcast = wire.decode_mcast(message)
        hearers = self._local.hearers(mcast.group)
        if not hearers or not self._accepts_sender(sender, mcast.group):
            return
        self._announce_departures(mcast.group)
        event = CpgDelivered(mcast.group, sender, mcast.pid, mcast.payload)
        for process in hearers:
            if process.endpoint is not None:
                process.endpoint.push(event)

    def whispered(self, sender: NodeId, pid: int, group: bytes, data: bytes) -> None:
        """Deliver a cpg message that was sent only to this node, outside the total order, to the group's local
        members.
        """
        hearers = self._local.hearers(group)
        if hearers and self._accepts_sender(sender, group):
            event = CpgWhispered(group, sender, pid, data)
            for process in hearers:
                if process.endpoint is not None:
                    process.endpoint.push(event)

    def _receive_partial_mcast(self, sender: NodeId, message: bytes) -> None:
        mcast = wire.decode_partial_mcast(message)
        hearers = self._local.hearers(mcast.group)
        if not hearers or not self._accepts_sender(sender, mcast.group):
            return
        self._announce_departures(mcast.group)
        kind = CpgFragment(mcast.kind)
        event = CpgPartialDelivered(mcast.group, sender, mcast.pid, kind, mcast.total, mcast.payload)
        for process in hearers:
            if process.endpoint is not None:
                process.endpoint.push(event)

    def _accepts_sender(self, sender: NodeId, group: bytes) -> bool:
        # After a merge, a peer's queue may still hold a message from a process that is unknown here.
        if self._table.node_in_group(group, sender):
            return True
        self._host.log("debug", f"dropped a message to group {group!r}: sender node {sender} is not in the group")
        return False

    def _receive_join_list(self, sender: NodeId, message: bytes) -> None:
        joins = wire.decode_join_list(message)
        if self._round is not None:
            self._round.announce(sender, joins)

    def _receive_down_list(self, sender: NodeId, message: bytes) -> None:
        down = wire.decode_down_list(message)
        self._host.log(
            "debug",
            f"cpg: downlist from node {sender}: {len(down.left)} of the {down.old_members} members of its "
            "previous ring have left",
        )

    def _receive_down_list_old(self, sender: NodeId, message: bytes) -> None:
        wire.decode_down_list_old(message)

    def _remove(self, group: bytes, nodeid: NodeId, pid: int, reason: CpgReason) -> None:
        if not self._table.remove(group, nodeid, pid):
            return
        self._notify(group, left=(CpgChange(nodeid, pid, reason),))
        process = self._local.find(group, pid) if nodeid == self._host.nodeid else None
        if process is not None and process.joined:
            self._retire(process)

    def _retire(self, process: LocalProcess) -> None:
        self._unsent_leaves.pop(process.key, None)
        self._local.retire(process)
        if process.key in self._library_members:
            self._library_members.remove(process.key)
            self._on_library_members(bool(self._library_members))
        if self._on_all_left is not None and not len(self._local):
            self._on_all_left()

    def _notify(self, group: bytes, *, joined: tuple[CpgChange, ...] = (), left: tuple[CpgChange, ...] = ()) -> None:
        if group in self._observers:
            self._observers[group]({member.nodeid for member in self._table.members(group)})
        hearers = self._local.hearers(group)
        if not hearers:
            return
        event = CpgMembershipChanged(group, self._table.members(group), joined, left)
        without_lost = self._without_lost(event)
        for process in hearers:
            process.interrupted = True
            self._push_change(process, without_lost if process.hears_of_departures else event)

    def _announce_departures(self, group: bytes) -> None:
        """Before a message to `group`, tell its clients of departing members that they have not yet heard of."""
        if not self._lost and not self._departing:
            return
        event = self._without_lost(CpgMembershipChanged(group, self._table.members(group), (), ()))
        for process in self._local.hearers(group):
            if process.hears_of_departures and process.departing != event.departing:
                self._push_change(process, event)

    def _without_lost(self, event: CpgMembershipChanged) -> CpgMembershipChanged:
        """Return `event` with the processes of lost nodes moved from `members` to `departing`."""
        lost = self._lost | self._departing
        if not lost:
            return event
        members = tuple(member for member in event.members if member.nodeid not in lost)
        departing = tuple(member for member in event.members if member.nodeid in lost)
        return CpgMembershipChanged(event.group, members, event.joined, event.left, departing)

    def _push_change(self, process: LocalProcess, event: CpgMembershipChanged) -> None:
        process.departing = event.departing
        if process.endpoint is not None:
            process.endpoint.push(event)

    # synchronization

    def members_departing(self, left: tuple[NodeId, ...]) -> None:
        """Note which nodes the ring is about to lose, so that clients hear of that before its remaining messages."""
        self._departing = frozenset(left)

    def membership_changed(self, change: RingMembership) -> None:
        """Note which nodes are lost. Their processes leave the groups when synchronization completes."""
        if change.kind is MembershipKind.TRANSITIONAL:
            self._lost |= self._activated.difference(change.members)
            self._departing = frozenset()

    def sync_init(self, transitional: tuple[NodeId, ...], members: tuple[NodeId, ...], ring: RingId) -> None:
        """Start synchronizing the process groups in a new ring, discarding the state of any aborted synchronization."""
        self._members = members
        self._ring = ring
        self._round = Round(members)

    def sync_process(self) -> bool:
        """Multicast the down list (lost nodes) and the join lists (local group members).

        Return False if the send queue fills up. The next call then sends the rest.
        """
        if self._round is None:
            return True
        if not self._round.down_list_sent and not self._host.sync_at_once:
            lost = sorted(self._lost)[:PROCESSOR_COUNT_MAX]
            if not self._host.multicast(wire.encode_down_list(wire.DownList(len(self._activated), tuple(lost)))):
                return False
            self._round.down_list_sent = True
        while joins := self._round.next_join_list(self._local):
            if not self._host.multicast(wire.encode_join_list(joins)):
                return False
            self._round.sent(joins)
        return True

    def sync_activate(self) -> None:
        """Finish synchronization: update the groups from the members' join lists, and notify the clients."""
        if self._round is None:
            return
        self._remove_lost_nodes(self._lost)
        self._lost = frozenset()
        self._add_announced(self._round)
        self._remove_unannounced(self._round)
        self._activated = frozenset(self._members)
        self._round = None
        event = TotemMembershipChanged(self._ring, self._members)
        listeners = {id(endpoint): endpoint for endpoint in (*self._connected.values(), *self._local.listeners())}
        for endpoint in listeners.values():
            endpoint.push(event)

    def sync_abort(self) -> None:
        """Discard the processes announced in this synchronization, which another membership change has aborted."""
        self._round = None

    def _remove_lost_nodes(self, lost: frozenset[NodeId]) -> None:
        for group in self._table.groups():
            gone = [member for member in self._table.members(group) if member.nodeid in lost]
            for member in gone:
                self._table.remove(group, member.nodeid, member.pid)
            if gone:
                left = tuple(CpgChange(member.nodeid, member.pid, CpgReason.NODE_DOWN) for member in gone)
                self._notify(group, left=left)

    def _add_announced(self, ended: Round) -> None:
        arrivals: dict[bytes, list[CpgChange]] = {}
        for nodeid in ended.announcers():
            if nodeid == self._host.nodeid:
                continue
            for group, pid in sorted(ended.announced_by(nodeid)):
                try:
                    if self._table.add(group, nodeid, pid):
                        arrivals.setdefault(group, []).append(CpgChange(nodeid, pid, CpgReason.NODE_UP))
                except BadPacket as error:
                    self._host.log(
                        "warning",
                        f"cpg: cannot add a group member from node {nodeid}'s join list, ignoring the rest of the "
                        f"list: {error}",
                    )
                    break
        for group in sorted(arrivals):
            self._notify(group, joined=tuple(arrivals[group]))

    def _remove_unannounced(self, ended: Round) -> None:
        # This includes local processes: the other members remove those that we did not announce at this same point.
        for nodeid, pid, group in list(self._table):
            if (group, pid) not in ended.announced_by(nodeid):
                self._remove(group, nodeid, pid, CpgReason.PROC_DOWN)
