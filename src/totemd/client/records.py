"""Results and events of the native socket as typed records (protocol/, chapter "native socket").

Every `decode_<name>(value)` takes what the daemon sent (already unpacked) and raises ProtocolError when it has another
shape than the chapter says. Unknown additional keys are ignored, so that a newer daemon can say more.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

from totemd.client.errors import ProtocolError
from totemd.ids import NO_RING, NodeId, RingId
from totemd.record import record

Scalar: TypeAlias = "int | float | str | bytes"


@record
class Welcome:
    """The daemon's hello. `incarnation` is random and new with every start of the daemon."""

    version: str
    nodeid: NodeId
    cluster_name: str
    incarnation: str
    features: tuple[str, ...] = ()
    """Words for what this daemon has beyond the first of its protocol's version: "quiet", "whisper"."""


@record
class NodeLink:
    """A link to a node, where links are looked after; of the daemon's own node this end of it."""

    number: int
    address: str
    up: bool
    reason: str = ""
    """Why it is down."""
    latency_ms: float | None = None
    mtu_bytes: int | None = None
    """Of whole packets, as interfaces have it. None: it is down, or this end."""
    loss_percent: float | None = None
    """How many of the last hundred pings or so were not answered."""
    heard_ago_s: float | None = None
    """Since anything came from the other end."""


@record
class Hearing:
    """How well the daemon's node hears another member, and that one it: by what members tell each other, whatever the
    transport. What is None is not known yet."""

    latency_ms: float | None
    lost_from_percent: float | None
    """Of what the other one sends, this does not get here."""
    lost_to_percent: float | None
    """Of what this node sends, this does not get there."""
    heard_ago_s: float
    asked_again: int
    """Packets that the other one had to ask for since its start, as they had not come."""


@record
class Member:
    """One member of the present configuration."""

    nodeid: NodeId
    name: str
    address: str
    votes: int
    local: bool
    links: tuple[NodeLink, ...] = ()
    """None in a ring with udp or udpu that has one network: nobody looks after it."""
    hearing: Hearing | None = None
    """None: of this node itself, of one that is no member, and where corosync or an earlier totemd is in the ring."""
    version: str | None = None
    """The member's totemd version. None: unknown, because it runs corosync or a totemd that announces none."""


@record
class Node:
    """One node of the nodelist, or ever seen. `state` is "member", "dead", "leaving" or "never"."""

    nodeid: NodeId
    name: str
    address: str
    votes: int
    local: bool
    state: str
    links: tuple[NodeLink, ...] = ()
    hearing: Hearing | None = None
    version: str | None = None
    """As `Member.version`; None for a node that is no member."""


@record
class Votes:
    """The arithmetic of votequorum(5)."""

    expected: int
    highest: int
    total: int
    quorum: int


@record
class ForcedVotes:
    """Expected votes that the operator has forced, and how many are configured."""

    votes: int
    configured: int
    seconds_left: float
    timed: bool = True
    """False: set by `totemctl expected` or corosync-quorumtool, without a time limit; `seconds_left` is 0."""


@record
class RemovedNode:
    """A node that was taken out of the cluster for good, in configuration version `version`."""

    nodeid: NodeId
    name: str
    version: int


@record
class ConfigurationInForce:
    """What the daemon runs with. `address` is the multicast address, if there is one."""

    file: str
    version: int
    cluster_id: str | None
    """32 hex digits; None: the cluster is not managed, its configuration is kept alike by hand."""
    transport: str
    address: str | None
    port: int
    sealed: str | None
    """The suite that packets are sealed with, or what knet protects them with; None: they are open."""
    joining: tuple[NodeId, ...]
    """Listed without votes, as their join is not complete."""
    removed: tuple[RemovedNode, ...]
    after_restart: tuple[str, ...] = ()
    """Keys whose values in the file wait until the daemon is started anew."""
    all_at_once: tuple[str, ...] = ()
    """Those among them that no node must change alone: stop the daemons of all nodes, then start them."""


@record
class Refusal:
    """Why a node does not let ours into its ring, as it says: a word, what it found, what is to be done."""

    nodeid: NodeId
    reason: str
    text: str
    remedy: str


@record
class ClusterWarning:
    """What is not as it should be though the ring works: a word for programs, the nodes concerned, and what to do."""

    kind: str
    """"nodelist", "transport" or "options"; more may come."""
    nodes: tuple[NodeId, ...]
    text: str


@record
class KeptOut:
    """Why the node stays out of the others' ring by itself, what is to be done, and when it tries again (seconds)."""

    reason: str
    text: str
    remedy: str
    again_in_s: float


@record
class FailureTimeout:
    """How long a host may be unreachable before the others go on without it."""

    seconds: float
    """This node's own timeout; 0: the failure detector and the lease are off."""
    source: str
    """One of "silence", "token", "managed" and "managed_guest"; more may come."""
    ring_seconds: float | None
    """The timeout in force, which is the longest among the members. None: the ring has no lease."""
    failover_seconds: float
    """How long after a host has failed the others start to install a ring without it."""
    without_lease: tuple[NodeId, ...]
    """Members that run corosync or an older totemd, or have `silence: 0`."""


@record
class QuorumLease:
    """The members whose votes this node may count."""

    granted_by: tuple[NodeId, ...]
    withheld_by: tuple[NodeId, ...]
    """Members whose votes are still promised to nodes outside the ring."""
    own_vote_in_s: float
    """For how much longer this node withholds its own vote."""
    blocks_quorum: str = ""
    """Why the ring has no quorum although enough votes are present; empty unless the lease is the reason."""


@record
class QuarantinedNode:
    """A node that the ring keeps out until its links have passed a probation."""

    nodeid: NodeId
    reason: str
    """One of "silent", "flapping", "loss", "delay", "mtu", "unicast" and "cut"; more may come."""
    evidence: str
    """The measurements, for people."""
    strikes: int
    """The number of recent evictions; the wait doubles with each."""
    since_s: float
    state: str
    """Either "waiting" or "probation"."""
    next_attempt_in_s: float
    probation_s: float
    """How long its links have to be clean."""


@record
class Cause:
    """What made the nodes form a new ring, for programs: `kind` is a word of the protocol (chapter "Native socket")."""

    kind: str
    nodes: tuple[NodeId, ...]


@record
class LastChange:
    """Why the membership changed last, and how long ago (seconds). `cause` is None if the daemon is an older one."""

    reason: str
    ring: RingId
    time_ago_s: float
    cause: Cause | None = None


@record
class Status:
    """The node's own view of ring and quorum. `ring` is None before the first configuration."""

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
    """None: the expected votes are not forced."""
    configuration: ConfigurationInForce | None = None
    """None: the daemon is of an earlier version."""
    refused_by: tuple[Refusal, ...] = ()
    warnings: tuple[ClusterWarning, ...] = ()
    kept_out: KeptOut | None = None
    """None: it takes part."""
    failure_timeout: FailureTimeout | None = None
    """None: the daemon is of an earlier version."""
    lease: QuorumLease | None = None
    """None: the ring has no lease."""
    quarantined: tuple[QuarantinedNode, ...] = ()
    excluded_by: tuple[NodeId, ...] = ()
    """Nodes of another ring that keep this node in quarantine."""
    uptime_s: float | None = None
    """Since the daemon's start. None: the daemon does not say."""
    sync_phase: str = ""
    """How far the synchronization of the services has got."""
    sync_waits_for: tuple[NodeId, ...] = ()
    """Members that the synchronization is waiting for."""


@record
class Membership:
    """A configuration of the ring. `kind` is "regular", or "transitional" for those who go on together to the next.
    `cause` is None if the daemon is an older one."""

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
    """Quorum gained, lost or confirmed on `ring`."""

    quorate: bool
    ring: RingId
    expected_votes: int
    total_votes: int
    quorum: int
    nodes: tuple[NodeState, ...]


@record
class Reloaded:
    """What the other members made of a reload that this node has taken."""

    refused: tuple[tuple[NodeId, str], ...]
    """Who did not take its file, and why."""
    silent: tuple[NodeId, ...]
    """Who has not said."""


@record
class ExpectedVotes:
    """The number of expected votes changed."""

    expected_votes: int


@record
class Synchronized:
    """All members of `ring` agree on the state of all services: multicasts flow again."""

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
    """One message at its place in the total order, the same on every node."""

    group: bytes
    nodeid: NodeId
    pid: int
    data: bytes


@record
class Whispered:
    """A message for the members on this node alone, at no place of the order."""

    group: bytes
    nodeid: NodeId
    pid: int
    data: bytes


@record
class MembersChanged:
    """A process group's new membership, at its place in the total order."""

    group: bytes
    members: tuple[GroupMember, ...]
    joined: tuple[GroupChange, ...]
    left: tuple[GroupChange, ...]


@record
class GroupInfo:
    """A process group that exists in the cluster, and who is in it."""

    group: bytes
    members: tuple[GroupMember, ...]


@record
class CmapValue:
    """One key of the configuration map; `type` is corosync's word: "u32", "str", "bin" ..."""

    key: str
    type: str
    value: Scalar


@record
class CmapChanged:
    """A key was added, modified or deleted (`event`: "add", "modify" or "delete")."""

    event: str
    key: str
    new: CmapValue | None
    old: CmapValue | None


@record
class HistoryEvent:
    """Something that has happened in the cluster. `node` has noted it, as its `number`-th event."""

    node: NodeId
    number: int
    time: float
    """Seconds since 1970, by the clock of that node."""
    kind: str
    """A word that stays: "membership", "quorum_lost" ... The protocol's chapter "History" has them all."""
    nodes: tuple[NodeId, ...]
    """Whom it is about; none: the whole ring."""
    text: str
    """For people."""
    details: Mapping[str, Any]
    """The cause as data, by kind."""


@record
class DaemonRestarted:
    """The connection was lost (`reason`) and made again: events may have been missed in between.

    When the daemon itself was started anew, `incarnation` differs from `previous`; when they are equal, only this
    connection was cut.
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
    """The maps that a reply lists under that name."""
    return [_map(item, name) for item in _list(_map(value, name), name)]


def _map(value: object, what: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise ProtocolError(f"{what}: expected a map, got {type(value).__name__}")
    return value


def _get(value: dict[str, Any], key: str, kind: type | tuple[type, ...]) -> Any:
    """`value[key]` if it is a `kind`; a bool never passes for a number."""
    found = value.get(key)
    if not isinstance(found, kind) or (isinstance(found, bool) and kind is not bool):
        raise ProtocolError(f"field {key!r}: missing or of an unexpected type ({type(found).__name__})")
    return found


def _text(value: dict[str, Any], key: str) -> str:
    """A string; null and absence read as "" (a node without a name, a change without a reason)."""
    return "" if value.get(key) is None else str(_get(value, key, str))


def _list(value: dict[str, Any], key: str) -> list[Any]:
    """A list; absence reads as empty."""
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
    # Earlier daemons say nil where nobody counts votes.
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
    """The reply to `track`: what is known at the moment of subscribing, as the events that would have said so."""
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
    # As nearly all are: that takes a third of the time.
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
    """The event `name` with its `data`; None for a name that this version does not know."""
    decode = _EVENTS.get(name)
    return decode(data) if decode else None


def decode_reloaded(value: object) -> Reloaded:
    """Daemons of version 0.1.0 say nothing of the others."""
    fields = _map(value, "reload")
    refused = [_map(item, "refusal") for item in _list(fields, "refused")]
    return Reloaded(
        refused=tuple((_get(item, "nodeid", int), _text(item, "reason")) for item in refused),
        silent=_ids(fields, "silent"),
    )


def nothing(value: object) -> None:
    """Decoder of replies that only say that it worked."""


def as_map(value: object) -> dict[str, Any]:
    """Decoder of replies that are handed on as they are (stats)."""
    return _map(value, "reply")
