"""Replies and events of the native socket as typed records (protocol/, chapter "native socket").

Each `decode_<name>(value)` takes an unpacked message from the daemon and raises ProtocolError if its shape does not
match that chapter. Unknown keys are ignored, so that newer daemons can add fields.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

from totemd.client.errors import ProtocolError
from totemd.ids import NO_RING, NodeId, RingId
from totemd.record import record

Scalar: TypeAlias = "int | float | str | bytes"


@record
class Welcome:
    """The daemon's hello. `incarnation` is a random id that changes on every start of the daemon."""

    version: str
    nodeid: NodeId
    cluster_name: str
    incarnation: str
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
    version: str | None = None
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
    version: str | None = None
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
    cluster_id: str | None
    """The cluster's id, as 32 hex digits. None for an unmanaged cluster, whose configuration is synchronized by
    hand."""
    transport: str
    address: str | None
    port: int
    sealed: str | None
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
    """The reason why this node excludes itself from the others' ring, the remedy, and the seconds until it retries."""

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
    """The state of the quorum lease, which determines whose votes this node may count."""

    granted_by: tuple[NodeId, ...]
    withheld_by: tuple[NodeId, ...]
    """Members whose votes this node cannot count yet, because their quorum lease to nodes outside the ring is still
    running."""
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
    ring: RingId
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
    syncing: bool
    provider: str | None
    quorate: bool
    votes: Votes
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
    """Nodes of another ring that keep this node in quarantine."""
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

    kind: str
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
    ring: RingId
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

    key: str
    type: str
    value: Scalar


@record
class CmapChanged:
    """An event that reports a change of a cmap key. `event` is "add", "modify" or "delete"."""

    event: str
    key: str
    new: CmapValue | None
    old: CmapValue | None


@record
class HistoryEvent:
    """An event in the cluster history, recorded by `node` with that node's sequence `number`."""

    node: NodeId
    number: int
    time: float
    """Unix time, by the clock of the recording node."""
    kind: str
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


def items(value: object, name: str) -> list[dict[str, Any]]:
    """Return the list of maps stored under `name` in a reply."""
    return [_map(item, name) for item in _list(_map(value, name), name)]


def _map(value: object, what: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise ProtocolError(f"{what}: expected a map, got {type(value).__name__}")
    return value


def _get(value: dict[str, Any], key: str, kind: type | tuple[type, ...]) -> Any:
    """Return `value[key]`, checking that it is a `kind`. A bool is never accepted as a number."""
    found = value.get(key)
    if not isinstance(found, kind) or (isinstance(found, bool) and kind is not bool):
        raise ProtocolError(f"field {key!r}: missing or of an unexpected type ({type(found).__name__})")
    return found


def _text(value: dict[str, Any], key: str) -> str:
    """Return a string field, or "" if it is null or missing (a node without a name, a change without a reason)."""
    return "" if value.get(key) is None else str(_get(value, key, str))


def _list(value: dict[str, Any], key: str) -> list[Any]:
    """Return a list field, or an empty list if it is missing."""
    return [] if value.get(key) is None else list(_get(value, key, (list, tuple)))


def _ids(value: dict[str, Any], key: str) -> tuple[NodeId, ...]:
    ids = _list(value, key)
    if not all(isinstance(item, int) for item in ids):
        raise ProtocolError(f"field {key!r}: expected node ids")
    return tuple(ids)


def _ring(value: object) -> RingId:
    fields = _map(value, "ring")
    return RingId(_get(fields, "rep", int), _get(fields, "seq", int))


def _ring_or_none(value: object) -> RingId | None:
    return None if value is None else _ring(value)


def decode_welcome(value: object) -> Welcome:
    fields = _map(value, "hello")
    return Welcome(
        version=_text(fields, "version"),
        nodeid=_get(fields, "nodeid", int),
        cluster_name=_text(fields, "cluster_name"),
        incarnation=_get(fields, "incarnation", str),
        features=tuple(map(str, _list(fields, "features"))),
    )


def decode_member(value: object) -> Member:
    fields = _map(value, "member")
    return Member(
        nodeid=_get(fields, "nodeid", int),
        name=_text(fields, "name"),
        address=_text(fields, "address"),
        votes=_get(fields, "votes", int),
        local=_get(fields, "local", bool),
        links=tuple(_link(_map(item, "link")) for item in _list(fields, "links")),
        hearing=_hearing(fields.get("hearing")),
        version=_text(fields, "version") or None,
    )


def _hearing(value: object) -> Hearing | None:
    if value is None:
        return None
    fields = _map(value, "hearing")
    return Hearing(
        latency_ms=_figure(fields, "latency_ms"),
        lost_from_percent=_figure(fields, "lost_from_percent"),
        lost_to_percent=_figure(fields, "lost_to_percent"),
        heard_ago_s=float(_get(fields, "heard_ago_s", (int, float))),
        asked_again=_get(fields, "asked_again", int),
    )


def _link(fields: dict[str, Any]) -> NodeLink:
    mtu_bytes = fields.get("mtu_bytes")
    return NodeLink(
        number=_get(fields, "number", int),
        address=_text(fields, "address"),
        up=_get(fields, "up", bool),
        reason=_text(fields, "reason"),
        latency_ms=_figure(fields, "latency_ms"),
        mtu_bytes=None if mtu_bytes is None else _get(fields, "mtu_bytes", int),
        loss_percent=_figure(fields, "loss_percent"),
        heard_ago_s=_figure(fields, "heard_ago_s"),
    )


def _figure(fields: dict[str, Any], name: str) -> float | None:
    return None if fields.get(name) is None else float(_get(fields, name, (int, float)))


_VOTES: Final = ("expected", "highest", "total", "quorum")


def decode_status(value: object) -> Status:
    fields = _map(value, "status")
    # Older daemons send nil if there is no quorum provider.
    votes = _map(fields.get("votes") or dict.fromkeys(_VOTES, 0), "votes")
    return Status(
        cluster_name=_text(fields, "cluster_name"),
        nodeid=_get(fields, "nodeid", int),
        name=_text(fields, "name"),
        version=_text(fields, "version"),
        incarnation=_text(fields, "incarnation"),
        ring=_ring_or_none(fields.get("ring")),
        ring_state=_text(fields, "ring_state"),
        syncing=bool(fields.get("syncing", False)),
        provider=_text(fields, "provider") or None,
        quorate=_get(fields, "quorate", bool),
        votes=Votes(*(_get(votes, key, int) for key in _VOTES)),
        flags=tuple(str(flag) for flag in _list(fields, "flags")),
        members=tuple(decode_member(member) for member in _list(fields, "members")),
        last_change=_last_change(fields.get("last_change")),
        forced=_forced(fields.get("forced")),
        configuration=_configuration(fields.get("configuration")),
        refused_by=tuple(_refusal(_map(item, "refusal")) for item in _list(fields, "refused_by")),
        warnings=tuple(_warning(_map(item, "warning")) for item in _list(fields, "warnings")),
        kept_out=_kept_out(fields.get("kept_out")),
        failure_timeout=_failure_timeout(fields.get("failure_timeout")),
        lease=_lease(fields.get("lease")),
        quarantined=tuple(_quarantined(_map(item, "quarantined")) for item in _list(fields, "quarantined")),
        excluded_by=_ids(fields, "excluded_by"),
        uptime_s=_figure(fields, "uptime_s"),
        sync_phase=_text(fields, "sync_phase"),
        sync_waits_for=_ids(fields, "sync_waits_for"),
    )


def _seconds(fields: dict[str, Any], name: str) -> float:
    return float(_get(fields, name, (int, float)))


def _failure_timeout(value: object) -> FailureTimeout | None:
    if value is None:
        return None
    fields = _map(value, "failure_timeout")
    return FailureTimeout(
        seconds=_seconds(fields, "seconds"),
        source=_text(fields, "source"),
        ring_seconds=_figure(fields, "ring_seconds"),
        failover_seconds=_seconds(fields, "failover_seconds"),
        without_lease=_ids(fields, "without_lease"),
    )


def _lease(value: object) -> QuorumLease | None:
    if value is None:
        return None
    fields = _map(value, "lease")
    return QuorumLease(
        granted_by=_ids(fields, "granted_by"),
        withheld_by=_ids(fields, "withheld_by"),
        own_vote_in_s=_seconds(fields, "own_vote_in_s"),
        blocks_quorum=_text(fields, "blocks_quorum"),
    )


def _quarantined(fields: dict[str, Any]) -> QuarantinedNode:
    return QuarantinedNode(
        nodeid=_get(fields, "nodeid", int),
        reason=_text(fields, "reason"),
        evidence=_text(fields, "evidence"),
        strikes=_get(fields, "strikes", int),
        since_s=_seconds(fields, "since_s"),
        state=_text(fields, "state"),
        next_attempt_in_s=_seconds(fields, "next_attempt_in_s"),
        probation_s=_seconds(fields, "probation_s"),
    )


def _forced(value: object) -> ForcedVotes | None:
    if value is None:
        return None
    fields = _map(value, "forced")
    left_s = float(_get(fields, "seconds_left", (int, float)))
    return ForcedVotes(
        _get(fields, "votes", int), _get(fields, "configured", int), left_s, bool(fields.get("timed", True))
    )


def _warning(fields: dict[str, Any]) -> ClusterWarning:
    nodes = tuple(nodeid for nodeid in _list(fields, "nodes") if isinstance(nodeid, int))
    return ClusterWarning(_text(fields, "kind"), nodes, _text(fields, "text"))


def _kept_out(value: object) -> KeptOut | None:
    if value is None:
        return None
    fields = _map(value, "kept_out")
    again_in_s = float(_get(fields, "again_in_s", (int, float)))
    return KeptOut(_text(fields, "reason"), _text(fields, "text"), _text(fields, "remedy"), again_in_s)


def _refusal(fields: dict[str, Any]) -> Refusal:
    words = (_text(fields, key) for key in ("reason", "text", "remedy"))
    return Refusal(_get(fields, "nodeid", int), *words)


def _configuration(value: object) -> ConfigurationInForce | None:
    if value is None:
        return None
    fields = _map(value, "configuration")
    removed = [_map(item, "removed") for item in _list(fields, "removed")]
    return ConfigurationInForce(
        file=_text(fields, "file"),
        version=_get(fields, "version", int),
        cluster_id=_text(fields, "cluster_id") or None,
        transport=_text(fields, "transport"),
        address=_text(fields, "address") or None,
        port=_get(fields, "port", int),
        sealed=_text(fields, "sealed") or None,
        joining=_ids(fields, "joining"),
        removed=tuple(
            RemovedNode(_get(item, "nodeid", int), _text(item, "name"), _get(item, "version", int)) for item in removed
        ),
        after_restart=tuple(map(str, _list(fields, "after_restart"))),
        all_at_once=tuple(map(str, _list(fields, "all_at_once"))),
    )


def _last_change(value: object) -> LastChange | None:
    if value is None:
        return None
    fields = _map(value, "last_change")
    ring = _ring_or_none(fields.get("ring")) or NO_RING
    time_ago_s = float(_get(fields, "time_ago_s", (int, float)))
    return LastChange(_text(fields, "reason"), ring, time_ago_s, _cause(fields.get("cause")))


def _cause(value: object) -> Cause | None:
    if value is None:
        return None
    fields = _map(value, "cause")
    return Cause(_text(fields, "kind"), _ids(fields, "nodes"))


def decode_nodes(value: object) -> tuple[Node, ...]:
    return tuple(_node(node) for node in _list(_map(value, "nodes"), "nodes"))


def _node(value: object) -> Node:
    member = decode_member(value)
    state = _text(_map(value, "node"), "state")
    return Node(
        member.nodeid,
        member.name,
        member.address,
        member.votes,
        member.local,
        state,
        member.links,
        member.hearing,
        member.version,
    )


def decode_membership(value: object) -> Membership:
    fields = _map(value, "membership")
    return Membership(
        kind=_text(fields, "kind") or "regular",
        ring=_ring(fields.get("ring")),
        members=_ids(fields, "members"),
        joined=_ids(fields, "joined"),
        left=_ids(fields, "left"),
        reason=_text(fields, "reason"),
        cause=_cause(fields.get("cause")),
    )


def decode_quorum(value: object) -> QuorumStatus:
    fields = _map(value, "quorum")
    return QuorumStatus(
        quorate=_get(fields, "quorate", bool),
        ring=_ring_or_none(fields.get("ring")) or NO_RING,
        expected_votes=_get(fields, "expected_votes", int),
        total_votes=_get(fields, "total_votes", int),
        quorum=_get(fields, "quorum", int),
        nodes=tuple(_node_state(node) for node in _list(fields, "nodes")),
    )


def _node_state(value: object) -> NodeState:
    fields = _map(value, "node")
    return NodeState(_get(fields, "nodeid", int), _text(fields, "state"))


def decode_current(value: object) -> tuple[Membership | QuorumStatus, ...]:
    """Decode the reply to `track`: the state at the time of subscribing, expressed as events."""
    fields = _map(value, "track")
    known: list[Membership | QuorumStatus] = []
    if fields.get("membership") is not None:
        known.append(decode_membership(fields["membership"]))
    if fields.get("quorum") is not None:
        known.append(decode_quorum(fields["quorum"]))
    return tuple(known)


def _bytes(value: dict[str, Any], key: str) -> bytes:
    found = _get(value, key, (bytes, str))
    return found.encode() if isinstance(found, str) else bytes(found)


def _group_member(value: object) -> GroupMember:
    fields = _map(value, "group member")
    return GroupMember(_get(fields, "nodeid", int), _get(fields, "pid", int))


def _group_change(value: object) -> GroupChange:
    fields = _map(value, "group change")
    return GroupChange(_get(fields, "nodeid", int), _get(fields, "pid", int), _text(fields, "reason"))


def _group_members(value: dict[str, Any]) -> tuple[GroupMember, ...]:
    return tuple(_group_member(member) for member in _list(value, "members"))


def decode_delivered(value: object) -> Delivered:
    return Delivered(*_message(value, "deliver"))


def _decode_whispered(value: object) -> Whispered:
    return Whispered(*_message(value, "whisper"))


def _message(value: object, event: str) -> tuple[bytes, NodeId, int, bytes]:
    fields = _map(value, event)
    group, nodeid, pid, data = fields.get("group"), fields.get("nodeid"), fields.get("pid"), fields.get("data")
    # Fast path for nearly all messages; it takes a third of the time.
    if type(group) is bytes and type(nodeid) is int and type(pid) is int and type(data) is bytes:
        return group, nodeid, pid, data
    return _bytes(fields, "group"), _get(fields, "nodeid", int), _get(fields, "pid", int), _bytes(fields, "data")


def decode_members_changed(value: object) -> MembersChanged:
    fields = _map(value, "members")
    return MembersChanged(
        group=_bytes(fields, "group"),
        members=_group_members(fields),
        joined=tuple(_group_change(change) for change in _list(fields, "joined")),
        left=tuple(_group_change(change) for change in _list(fields, "left")),
    )


def decode_group_members(value: object) -> tuple[GroupMember, ...]:
    return _group_members(_map(value, "cpg_members"))


def decode_groups(value: object) -> tuple[GroupInfo, ...]:
    groups = [_map(group, "group") for group in _list(_map(value, "cpg_groups"), "groups")]
    return tuple(GroupInfo(_bytes(group, "group"), _group_members(group)) for group in groups)


def decode_cmap_value(value: object, key: str = "") -> CmapValue:
    fields = _map(value, "cmap value")
    scalar = _get(fields, "value", (int, float, str, bytes))
    return CmapValue(key or _get(fields, "key", str), _get(fields, "type", str), scalar)


def decode_cmap_list(value: object) -> tuple[CmapValue, ...]:
    return tuple(decode_cmap_value(entry) for entry in _list(_map(value, "cmap_list"), "entries"))


def decode_cmap_changed(value: object) -> CmapChanged:
    fields = _map(value, "cmap")
    key = str(_get(fields, "key", str))
    new, old = (None if fields.get(side) is None else decode_cmap_value(fields[side], key) for side in ("new", "old"))
    return CmapChanged(_text(fields, "event"), key, new, old)


def decode_history_event(value: object) -> HistoryEvent:
    fields = _map(value, "history event")
    return HistoryEvent(
        node=_get(fields, "node", int),
        number=_get(fields, "number", int),
        time=float(_get(fields, "time", (int, float))),
        kind=_get(fields, "kind", str),
        nodes=_ids(fields, "nodes"),
        text=_text(fields, "text"),
        details=_map(fields.get("details", {}), "details"),
    )


def decode_events(value: object) -> tuple[HistoryEvent, ...]:
    return tuple(map(decode_history_event, items(value, "events")))


def _decode_expected_votes(value: object) -> ExpectedVotes:
    return ExpectedVotes(_get(_map(value, "expected_votes"), "expected_votes", int))


def _decode_synchronized(value: object) -> Synchronized:
    return Synchronized(_ring(_map(value, "synchronized").get("ring")))


_EVENTS: dict[str, Callable[[object], "Event"]] = {
    "deliver": decode_delivered,
    "whisper": _decode_whispered,
    "members": decode_members_changed,
    "membership": decode_membership,
    "quorum": decode_quorum,
    "expected_votes": _decode_expected_votes,
    "synchronized": _decode_synchronized,
    "cmap": decode_cmap_changed,
    "history": decode_history_event,
}


def decode_event(name: str, data: object) -> Event | None:
    """Decode the event `name`. Return None if this version does not know the name."""
    decode = _EVENTS.get(name)
    return decode(data) if decode else None


def decode_reloaded(value: object) -> Reloaded:
    """Decode the reply to `reload`. Daemons of version 0.1.0 do not report on the other members."""
    fields = _map(value, "reload")
    refused = [_map(item, "refusal") for item in _list(fields, "refused")]
    return Reloaded(
        refused=tuple((_get(item, "nodeid", int), _text(item, "reason")) for item in refused),
        silent=_ids(fields, "silent"),
    )


def nothing(value: object) -> None:
    """Decode a reply that only signals success."""


def as_map(value: object) -> dict[str, Any]:
    """Decode a reply that is passed to the caller as a plain map, such as `stats`."""
    return _map(value, "reply")
