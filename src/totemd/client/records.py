"""Replies and events of the native socket as typed records (protocol/, chapter "native socket").

Each `decode_<name>(value)` takes an unpacked message from the daemon and raises ProtocolError if its shape does not
match that chapter. Decoding follows the field definitions; `_decoding` has the rules for missing and unknown keys.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Annotated, Any, TypeAlias, TypeVar

from totemd.client._decoding import REQUIRED, IfEmpty, decode, decode_list, expect_map
from totemd.ids import NO_RING, NodeId, RingId
from totemd.record import record, replace

Scalar: TypeAlias = "int | float | str | bytes"


@record
class Welcome:
    """The daemon's hello. `incarnation` is a random id that changes on every start of the daemon."""

    version: str
    nodeid: NodeId
    cluster_name: str
    incarnation: Annotated[str, REQUIRED]
    features: tuple[str, ...] = ()
    """The names of the optional protocol features that this daemon supports.

    Examples are "quiet" (multicast without a reply) and "whisper" (unordered unicast).
    """


@record
class NodeLink:
    """A monitored link to a node. For the local node, the record describes the local end of the link."""

    number: int
    address: str
    up: bool
    reason: str = ""
    """The reason why the link is down."""
    latency_ms: float | None = None
    mtu_bytes: int | None = None
    """The MTU for whole packets, as on a network interface. None if the link is down, and for the local end."""
    loss_percent: float | None = None
    """The percentage of roughly the last hundred pings that went unanswered."""
    heard_ago_s: float | None = None
    """Seconds since the last packet from the remote end."""


@record
class Hearing:
    """Latency and packet loss between the local node and another member, in both directions.

    The figures come from reports that members exchange, on any transport. None means not known yet.
    """

    latency_ms: float | None
    lost_from_percent: float | None
    """The percentage of packets lost from the other member to this node."""
    lost_to_percent: float | None
    """The percentage of packets lost from this node to the other member."""
    heard_ago_s: float
    asked_again: int
    """The number of retransmissions that the other member has requested since it started."""


@record
class Member:
    """One member of the current ring."""

    nodeid: NodeId
    name: str
    address: str
    votes: int
    local: bool
    links: tuple[NodeLink, ...] = ()
    """The member's links. Empty with udp or udpu on a single network, where the link is not monitored."""
    hearing: Hearing | None = None
    """Latency and packet loss between the local node and this member.

    None for the local node, for non-members, and if any node of the ring runs corosync or an older totemd.
    """
    version: Annotated[str | None, IfEmpty(None)] = None
    """The member's totemd version. None: unknown, because it runs corosync or a totemd that announces none."""


@record
class Node:
    """A node that is in the nodelist or has ever been seen. `state` is "member", "dead", "leaving" or "never"."""

    nodeid: NodeId
    name: str
    address: str
    votes: int
    local: bool
    state: str
    links: tuple[NodeLink, ...] = ()
    hearing: Hearing | None = None
    version: Annotated[str | None, IfEmpty(None)] = None
    """The totemd version that the node runs; None if it is not a member, runs corosync, or announces no version."""


@record
class Votes:
    """The vote counts defined in votequorum(5)."""

    expected: int
    highest: int
    total: int
    quorum: int


@record
class ForcedVotes:
    """The expected votes forced by an administrator, and the configured number."""

    votes: int
    configured: int
    seconds_left: float
    timed: bool = True
    """Whether the forced expected votes have a time limit.

    False if they were set by `totemctl expected` or corosync-quorumtool; `seconds_left` is then 0.
    """


@record
class RemovedNode:
    """A node that was permanently removed from the cluster in configuration version `version`."""

    nodeid: NodeId
    name: str
    version: int


@record
class ConfigurationInForce:
    """The daemon's active configuration. `address` is the multicast address, if there is one."""

    file: str
    version: int
    cluster_id: Annotated[str | None, IfEmpty(None)]
    """The cluster's id, as 32 hex digits. None for an unmanaged cluster, whose configuration is synchronized by
    hand."""
    transport: str
    address: Annotated[str | None, IfEmpty(None)]
    port: int
    sealed: Annotated[str | None, IfEmpty(None)]
    """The cipher suite that protects packets (totemd's own or knet's), or None if they are unencrypted."""
    joining: tuple[NodeId, ...]
    """Nodes that are listed without votes because they have not finished joining."""
    removed: tuple[RemovedNode, ...]
    after_restart: tuple[str, ...] = ()
    """Keys whose values in the file take effect only when the daemon is restarted."""
    all_at_once: tuple[str, ...] = ()
    """The changed keys in `after_restart` that must take effect on all nodes at once: stop every daemon, then start
    them."""


@record
class Refusal:
    """Another node's reason for rejecting this node from its ring: a reason code, a description and a remedy."""

    nodeid: NodeId
    reason: str
    text: str
    remedy: str


@record
class ClusterWarning:
    """A problem in a working ring: a machine-readable kind, the affected nodes, and a text with the remedy."""

    kind: str
    """The kind of warning, such as "nodelist", "transport" or "options". More values may be added."""
    nodes: tuple[NodeId, ...]
    text: str


@record
class KeptOut:
    """Why this node deliberately stays out of the other nodes' ring, how to fix that, and the seconds until it tries
    to join again.
    """

    reason: str
    text: str
    remedy: str
    again_in_s: float


@record
class FailureTimeout:
    """How long a host may be unreachable before the others go on without it."""

    seconds: float
    """This node's own failure timeout, in seconds. 0 means that the failure detector and the quorum lease are off."""
    source: str
    """Where the failure timeout comes from: the `silence` or `token` setting, or a default for managed clusters.

    The values are "silence", "token", "managed" and "managed_guest". More may be added.
    """
    ring_seconds: float | None
    """The failure timeout in effect, which is the longest among the members. None if the ring has no quorum lease."""
    failover_seconds: float
    """The time from a host failure until the other nodes start to install a ring without that host."""
    without_lease: tuple[NodeId, ...]
    """Members that do not take part in the quorum lease: they run corosync or an older totemd, or have `silence: 0`."""


@record
class QuorumLease:
    """The state of the quorum lease: a member's vote counts on this node only while that member keeps renewing a
    time-limited promise not to vote in a ring without this node.
    """

    granted_by: tuple[NodeId, ...]
    withheld_by: tuple[NodeId, ...]
    """Members whose votes do not count yet, because they promised them to nodes outside this ring and those promises
    have not expired.
    """
    own_vote_in_s: float
    """Seconds until this node's own vote counts again. It is withheld while still promised to nodes outside the
    ring."""
    blocks_quorum: str = ""
    """Why the ring has no quorum although enough votes are present; empty unless the lease is the reason."""


@record
class QuarantinedNode:
    """A node that is excluded from the ring until its links have passed a probation period."""

    nodeid: NodeId
    reason: str
    """Why the node was quarantined: "silent", "flapping", "loss", "delay", "mtu", "unicast" or "cut". More may be
    added."""
    evidence: str
    """The measurements that led to the quarantine, as human-readable text."""
    strikes: int
    """How many times the node was recently evicted from the ring. Its waiting time in quarantine doubles with each
    eviction."""
    since_s: float
    state: str
    """The phase of the quarantine: "waiting" for the next attempt, or "probation" while the node's links are being
    tested."""
    next_attempt_in_s: float
    probation_s: float
    """How long the node's links must stay healthy before it is readmitted."""


@record
class Cause:
    """The machine-readable cause of a new ring. The protocol's chapter "Native socket" lists the values of `kind`."""

    kind: str
    nodes: tuple[NodeId, ...]


@record
class LastChange:
    """The reason for the last membership change and its age in seconds. Older daemons report no `cause`."""

    reason: str
    ring: Annotated[RingId, IfEmpty(NO_RING)]
    time_ago_s: float
    cause: Cause | None = None


@record
class Status:
    """The local node's view of the ring and of quorum. `ring` is None until the first ring is installed."""

    cluster_name: str
    nodeid: NodeId
    name: str
    version: str
    incarnation: str
    ring: RingId | None
    ring_state: str
    syncing: Annotated[bool, IfEmpty(False)]
    provider: Annotated[str | None, IfEmpty(None)]
    quorate: bool
    votes: Annotated[Votes, IfEmpty(Votes(0, 0, 0, 0))]
    """The vote counts; all 0 without a quorum provider, in which case older daemons send nil."""
    flags: tuple[str, ...]
    members: tuple[Member, ...]
    last_change: LastChange | None
    forced: ForcedVotes | None = None
    """The forced expected votes, or None if they are not forced."""
    configuration: ConfigurationInForce | None = None
    """The active configuration. None if the daemon is too old to report it."""
    refused_by: tuple[Refusal, ...] = ()
    warnings: tuple[ClusterWarning, ...] = ()
    kept_out: KeptOut | None = None
    """The reason why this node excludes itself from the ring, or None if it takes part."""
    failure_timeout: FailureTimeout | None = None
    """The failure timeout. None if the daemon is too old to report it."""
    lease: QuorumLease | None = None
    """The state of the quorum lease, which determines whose votes this node may count. None if the ring uses no
    lease."""
    quarantined: tuple[QuarantinedNode, ...] = ()
    excluded_by: tuple[NodeId, ...] = ()
    """Nodes that have quarantined this node, that is, temporarily refuse to let it rejoin their ring."""
    uptime_s: float | None = None
    """Seconds since the daemon started. None if the daemon does not report it."""
    sync_phase: str = ""
    """The current phase of service synchronization."""
    sync_waits_for: tuple[NodeId, ...] = ()
    """The members that service synchronization, which follows each membership change, is still waiting for."""


@record
class Membership:
    """A ring configuration change.

    `kind` is "regular", or "transitional" for the members that move to the next ring together. Older daemons report no
    `cause`.
    """

    kind: Annotated[str, IfEmpty("regular")]
    ring: RingId
    members: tuple[NodeId, ...]
    joined: tuple[NodeId, ...]
    left: tuple[NodeId, ...]
    reason: str
    cause: Cause | None = None


@record
class NodeState:
    """A node as votequorum sees it."""

    nodeid: NodeId
    state: str


@record
class QuorumStatus:
    """An event that reports whether `ring` has quorum, with the vote counts, when quorum is gained, lost or
    confirmed."""

    quorate: bool
    ring: Annotated[RingId, IfEmpty(NO_RING)]
    expected_votes: int
    total_votes: int
    quorum: int
    nodes: tuple[NodeState, ...]


@record
class Reloaded:
    """The other members' responses to a reload that succeeded on this node."""

    refused: tuple[tuple[NodeId, str], ...]
    """The nodes that rejected their configuration file, each with its reason."""
    silent: tuple[NodeId, ...]
    """The nodes that did not respond."""


@record
class ExpectedVotes:
    """The number of expected votes changed."""

    expected_votes: int


@record
class Synchronized:
    """All members of `ring` have synchronized their services, and multicasts resume."""

    ring: RingId


@record
class GroupMember:
    """One process in a process group."""

    nodeid: NodeId
    pid: int


@record
class GroupChange:
    """A process that joined or left; `reason` is "join", "leave", "nodedown", "nodeup" or "procdown"."""

    nodeid: NodeId
    pid: int
    reason: str


@record
class Delivered:
    """A multicast message, delivered in the same total order on every node."""

    group: bytes
    nodeid: NodeId
    pid: int
    data: bytes


@record
class Whispered:
    """An unordered unicast message, delivered only to the group members on this node."""

    group: bytes
    nodeid: NodeId
    pid: int
    data: bytes


@record
class MembersChanged:
    """A change in a process group's membership, delivered in total order with its messages."""

    group: bytes
    members: tuple[GroupMember, ...]
    joined: tuple[GroupChange, ...]
    left: tuple[GroupChange, ...]


@record
class GroupInfo:
    """A process group and its members across the cluster."""

    group: bytes
    members: tuple[GroupMember, ...]


@record
class CmapValue:
    """One key of the configuration map. `type` is corosync's type name, such as "u32", "str" or "bin"."""

    key: Annotated[str, REQUIRED]
    type: Annotated[str, REQUIRED]
    value: Scalar


@record
class CmapChanged:
    """An event that reports a change of a cmap key. `event` is "add", "modify" or "delete"."""

    event: str
    key: Annotated[str, REQUIRED]
    new: CmapValue | None
    old: CmapValue | None


@record
class HistoryEvent:
    """An event in the cluster history, recorded by `node` with that node's sequence `number`."""

    node: NodeId
    number: int
    time: float
    """Unix time, by the clock of the recording node."""
    kind: Annotated[str, REQUIRED]
    """The type of event: a stable name such as "membership" or "quorum_lost". The protocol's chapter "History" lists
    them."""
    nodes: tuple[NodeId, ...]
    """The affected nodes; empty if the whole ring is affected."""
    text: str
    """The human-readable description."""
    details: Mapping[str, Any]
    """Structured details, whose keys depend on `kind`."""


@record
class DaemonRestarted:
    """The connection was lost for `reason` and has been re-established. Events may have been missed in between.

    If `incarnation` differs from `previous`, the daemon restarted. Otherwise only this connection was closed.
    """

    incarnation: str
    previous: str
    reason: str


GroupEvent: TypeAlias = Delivered | Whispered | MembersChanged | DaemonRestarted
TrackEvent: TypeAlias = Membership | QuorumStatus | ExpectedVotes | Synchronized | DaemonRestarted
CmapEvent: TypeAlias = CmapChanged | DaemonRestarted
WatchEvent: TypeAlias = HistoryEvent | DaemonRestarted
Event: TypeAlias = (
    Delivered
    | Whispered
    | MembersChanged
    | Membership
    | QuorumStatus
    | ExpectedVotes
    | Synchronized
    | CmapChanged
    | HistoryEvent
)
_Message = TypeVar("_Message", Delivered, Whispered)


@record
class _TrackReply:
    membership: Membership | None
    quorum: QuorumStatus | None


def items(value: object, name: str) -> list[dict[str, Any]]:
    """Return the list of maps stored under `name` in a reply."""
    return list(decode_list(dict, value, name))


def decode_welcome(value: object) -> Welcome:
    return decode(Welcome, value)


def decode_member(value: object) -> Member:
    return decode(Member, value)


def decode_status(value: object) -> Status:
    return decode(Status, value)


def decode_membership(value: object) -> Membership:
    return decode(Membership, value)


def decode_quorum(value: object) -> QuorumStatus:
    return decode(QuorumStatus, value)


def decode_members_changed(value: object) -> MembersChanged:
    return decode(MembersChanged, value)


def decode_history_event(value: object) -> HistoryEvent:
    return decode(HistoryEvent, value)


def decode_nodes(value: object) -> tuple[Node, ...]:
    return decode_list(Node, value, "nodes")


def decode_group_members(value: object) -> tuple[GroupMember, ...]:
    return decode_list(GroupMember, value, "members")


def decode_groups(value: object) -> tuple[GroupInfo, ...]:
    return decode_list(GroupInfo, value, "groups")


def decode_cmap_list(value: object) -> tuple[CmapValue, ...]:
    return decode_list(CmapValue, value, "entries")


def decode_events(value: object) -> tuple[HistoryEvent, ...]:
    return decode_list(HistoryEvent, value, "events")


def decode_current(value: object) -> tuple[Membership | QuorumStatus, ...]:
    """Decode the reply to `track`: the state at the time of subscribing, expressed as events."""
    current = decode(_TrackReply, value)
    return tuple(event for event in (current.membership, current.quorum) if event is not None)


def decode_delivered(value: object) -> Delivered:
    return _decode_message(Delivered, value)


def _decode_message(kind: type[_Message], value: object) -> _Message:
    # Fast path for nearly all messages: the general decoder takes several times as long.
    if type(value) is dict:
        group, nodeid, pid, data = value.get("group"), value.get("nodeid"), value.get("pid"), value.get("data")
        if type(group) is bytes and type(nodeid) is int and type(pid) is int and type(data) is bytes:
            return kind(group, nodeid, pid, data)
    return decode(kind, value)


def decode_cmap_value(value: object, key: str = "") -> CmapValue:
    return decode(CmapValue, value, key=key) if key else decode(CmapValue, value)


def decode_cmap_changed(value: object) -> CmapChanged:
    # The old and the new value do not repeat the event's key.
    change, sent = decode(CmapChanged, value, new=None, old=None), as_map(value)
    new, old = (
        None if sent.get(side) is None else decode_cmap_value(sent[side], change.key) for side in ("new", "old")
    )
    return replace(change, new=new, old=old)


_EVENTS: dict[str, Callable[[object], "Event"]] = {
    "deliver": decode_delivered,
    "whisper": lambda value: _decode_message(Whispered, value),
    "members": decode_members_changed,
    "membership": decode_membership,
    "quorum": decode_quorum,
    "expected_votes": partial(decode, ExpectedVotes),
    "synchronized": partial(decode, Synchronized),
    "cmap": decode_cmap_changed,
    "history": decode_history_event,
}


def decode_event(name: str, data: object) -> Event | None:
    """Decode the event `name`. Return None if this version does not know the name."""
    decoder = _EVENTS.get(name)
    return decoder(data) if decoder else None


def decode_reloaded(value: object) -> Reloaded:
    """Decode the reply to `reload`. Daemons of version 0.1.0 do not report on the other members."""
    refusals = decode_list(Refusal, value, "refused")
    return decode(Reloaded, value, refused=tuple((refusal.nodeid, refusal.reason) for refusal in refusals))


def nothing(value: object) -> None:
    """Decode a reply that only signals success."""


def as_map(value: object) -> dict[str, Any]:
    """Decode a reply that is passed to the caller as a plain map, such as `stats`."""
    return expect_map(value, "the reply")
