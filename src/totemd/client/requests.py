"""Every request of the native socket, once: its name, its arguments, how its reply reads, and what it is for.

Both clients (async and blocking) send these same objects, and have methods made of these functions.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Generic, TypeVar

from totemd.client import config_records, records
from totemd.client.config_records import ChangeOutcome, ConfigurationVersion, HistoryEntry
from totemd.client.metrics import Metric, decode_metrics
from totemd.client.records import (
    CmapValue,
    GroupInfo,
    GroupMember,
    HistoryEvent,
    Membership,
    Node,
    QuorumStatus,
    Scalar,
    Status,
)
from totemd.ids import NodeId

T = TypeVar("T")


class Request(Generic[T]):
    """`do` with `arguments`; `decode` turns the reply's value into a T or raises ProtocolError."""

    __slots__ = ("arguments", "decode", "do")

    def __init__(self, do: str, arguments: Mapping[str, object], decode: Callable[[object], T]) -> None:
        self.do = do
        self.arguments = arguments
        self.decode = decode

    def __repr__(self) -> str:
        return f"Request({self.do!r}, {dict(self.arguments)!r})"


def _name(group: str | bytes) -> bytes:
    return group.encode() if isinstance(group, str) else group


def ping() -> Request[dict[str, Any]]:
    return Request("ping", {}, records.as_map)


def status() -> Request[Status]:
    """Ring, members, votes and quorum as this node sees them."""
    return Request("status", {}, records.decode_status)


def nodes() -> Request[tuple[Node, ...]]:
    """All nodes of the nodelist and every node ever seen."""
    return Request("nodes", {}, records.decode_nodes)


def stats() -> Request[dict[str, Any]]:
    """Counters, by area."""
    return Request("stats", {}, records.as_map)


def metrics() -> Request[tuple[Metric, ...]]:
    """What `stats` has, each with what it means."""
    return Request("metrics", {}, decode_metrics)


def flight_record() -> Request[dict[str, Any]]:
    """The visits of the token at this node in the last ten minutes: seconds, the oldest first."""
    return Request("flight_record", {}, records.as_map)


def renew_session() -> Request[None]:
    """Have a sealed node begin a new session: after its virtual machine was cloned, or put back with its memory."""
    return Request("renew_session", {}, records.nothing)


def track() -> Request[tuple[Membership | QuorumStatus, ...]]:
    return Request("track", {"current": True}, records.decode_current)


def untrack(subscription: int) -> Request[None]:
    """End a `track` or a `cmap_track`, named by the id of the request that began it."""
    return Request("untrack", {"id": subscription}, records.nothing)


def expected(votes: int) -> Request[None]:
    """Set the expected votes on all members."""
    return Request("expected", {"votes": votes}, records.nothing)


def force_expected(votes: int, seconds: int, *, yes: bool) -> Request[None]:
    """Set the expected votes on all members for a while; fewer than configured need a yes."""
    return Request("force_expected", {"votes": votes, "seconds": seconds, "yes": yes}, records.nothing)


def set_votes(nodeid: NodeId, votes: int) -> Request[None]:
    """Set one node's votes."""
    return Request("votes", {"nodeid": nodeid, "votes": votes}, records.nothing)


votes = set_votes
"""As programs know it that were written for 0.1.0."""


def cancel_wait_for_all() -> Request[None]:
    """Stop waiting for all nodes (quorum.wait_for_all) on this start."""
    return Request("cancel_wait_for_all", {}, records.nothing)


def cpg_join(group: str | bytes) -> Request[None]:
    return Request("cpg_join", {"group": _name(group)}, records.nothing)


def cpg_leave(group: str | bytes) -> Request[None]:
    return Request("cpg_leave", {"group": _name(group)}, records.nothing)


def cpg_multicast(group: str | bytes, data: bytes, *, safe: bool) -> Request[None]:
    guarantee = "safe" if safe else "agreed"
    arguments = {"group": _name(group), "data": data, "guarantee": guarantee}
    return Request("cpg_multicast", arguments, records.nothing)


def cpg_post(group: str | bytes, data: bytes, *, safe: bool) -> Request[None]:
    """A multicast that has no reply but a refusal, and waits in the daemon while there is no room for it."""
    arguments = {**cpg_multicast(group, data, safe=safe).arguments, "quiet": True}
    return Request("cpg_multicast", arguments, records.nothing)


def cpg_whisper(group: str | bytes, data: bytes, nodeid: NodeId) -> Request[None]:
    """The same for the members on that node alone, outside of the order; it may get lost."""
    return Request("cpg_multicast", {**cpg_post(group, data, safe=False).arguments, "only": nodeid}, records.nothing)


def cpg_members(group: str | bytes) -> Request[tuple[GroupMember, ...]]:
    """Who is in `group`, in the whole cluster."""
    return Request("cpg_members", {"group": _name(group)}, records.decode_group_members)


def cpg_groups() -> Request[tuple[GroupInfo, ...]]:
    """All process groups of the cluster."""
    return Request("cpg_groups", {}, records.decode_groups)


def _of_map(arguments: dict[str, object], map_name: str) -> dict[str, object]:
    """Without the argument it is the configuration map; earlier daemons know no other."""
    return arguments if map_name == "icmap" else {**arguments, "map": map_name}


def cmap_get(key: str, map_name: str = "icmap") -> Request[CmapValue]:
    """One key of the configuration map (or of "stats", the statistics); Refused ("not_exist")."""
    return Request("cmap_get", _of_map({"key": key}, map_name), lambda value: records.decode_cmap_value(value, key))


def cmap_set(key: str, value: Scalar, type_name: str | None = None) -> Request[None]:
    """Set a key on this node. Without a type it keeps its present one, or gets the one that fits `value`."""
    arguments: dict[str, object] = {"key": key, "value": value}
    if type_name is not None:
        arguments["type"] = type_name
    return Request("cmap_set", arguments, records.nothing)


def cmap_delete(key: str) -> Request[None]:
    """Delete a key on this node."""
    return Request("cmap_delete", {"key": key}, records.nothing)


def cmap_adjust(key: str, step: int) -> Request[None]:
    """Add `step` to a number."""
    return Request("cmap_adjust", {"key": key, "step": step}, records.nothing)


def cmap_list(prefix: str = "", map_name: str = "icmap") -> Request[tuple[CmapValue, ...]]:
    """All keys that begin with `prefix`."""
    return Request("cmap_list", _of_map({"prefix": prefix}, map_name), records.decode_cmap_list)


def cmap_track(prefix: str, *, exact: bool = False, map_name: str = "icmap") -> Request[None]:
    return Request("cmap_track", _of_map({"prefix": prefix, "exact": exact}, map_name), records.nothing)


def kill(nodeid: NodeId, reason: str = "") -> Request[None]:
    """Have a member end itself."""
    return Request("kill", {"nodeid": nodeid, "reason": reason}, records.nothing)


def shutdown() -> Request[None]:
    """Have this node leave the ring and its daemon end."""
    return Request("shutdown", {}, records.nothing)


def pause(seconds: int) -> Request[None]:
    """Have the other members wait for this node, whose machine is about to stand still, for so many seconds from the
    answer on."""
    return Request("pause", {"seconds": seconds}, records.nothing)


def presence_watch(timeout_s: float) -> Request[None]:
    """Have the daemon close this connection when the process sends no `presence_confirm` in time. For the store."""
    return Request("presence_watch", {"timeout_ms": round(timeout_s * 1000)}, records.nothing)


def presence_confirm(timeout_s: float) -> Request[tuple[int, tuple[NodeId, ...]]]:
    """Restart that timeout. Returns the process's term (0: not confirmed) and the nodes whose grants the node holds."""

    def decode(value: object) -> tuple[int, tuple[NodeId, ...]]:
        fields = records.as_map(value)
        return int(fields.get("term", 0)), tuple(fields.get("nodes", ()))

    return Request("presence_confirm", {"timeout_ms": round(timeout_s * 1000)}, decode)


def readmit(nodeid: NodeId) -> Request[None]:
    """End the quarantine wait of a node on all members; it still has to pass a probation. Refused ("not_exist") if the
    node is not quarantined."""
    return Request("readmit", {"nodeid": nodeid}, records.nothing)


def reload(*, local: bool = False) -> Request[records.Reloaded]:
    """Have all nodes (`local`: this one alone) read their configuration file again; Refused ("failed_operation") says
    what is wrong in this node's."""
    # A daemon that was started before an update knows no argument.
    return Request("reload", {"local": True} if local else {}, records.decode_reloaded)


def cluster_invite(ttl_s: int, node_name: str | None = None, votes: int = 1) -> Request[dict[str, Any]]:
    """A ticket with which one new node can join: ticket, id, expires (Unix seconds), contacts. The node gets so many
    votes at most."""
    return Request("cluster_invite", {"ttl_s": ttl_s, "node_name": node_name, "votes": votes}, records.as_map)


def cluster_tickets() -> Request[dict[str, Any]]:
    """The tickets that this node gave, and who came with them: tickets."""
    return Request("cluster_tickets", {}, records.as_map)


def cluster_revoke(ticket: str) -> Request[dict[str, Any]]:
    """Let nobody come any more with a ticket of this node, by its id, or with "all" that are open: tickets."""
    return Request("cluster_revoke", {"ticket": ticket}, records.as_map)


def cluster_remove(node: str, *, force: bool = False) -> Request[dict[str, Any]]:
    """Take another node, by name or id, out of the cluster for good: nodeid, name, version."""
    return Request("cluster_remove", {"node": node, "force": force}, records.as_map)


def cluster_leave() -> Request[dict[str, Any]]:
    """Take this node out of the cluster for good; its daemon ends: nodeid, name, version."""
    return Request("cluster_leave", {}, records.as_map)


def cluster_add_link(addresses: Mapping[str, str], *, force: bool = False) -> Request[dict[str, Any]]:
    """Have the nodes, by name or id, use these addresses as well, once they have tried them: number, version,
    problems."""
    return Request("cluster_add_link", {"addresses": addresses, "force": force}, records.as_map)


def cluster_remove_link(number: int, *, force: bool = False) -> Request[dict[str, Any]]:
    """Have nobody use that network any more: number, version."""
    return Request("cluster_remove_link", {"number": number, "force": force}, records.as_map)


def config_show(version: int | None = None) -> Request[ConfigurationVersion]:
    """The version of the replicated configuration that is in force, or an earlier one that is still kept."""
    return Request("config_show", {"version": version}, config_records.decode_version)


def config_history() -> Request[tuple[HistoryEntry, ...]]:
    """The latest changes of the configuration and what became of them, the oldest first."""
    return Request("config_history", {}, config_records.decode_history)


def config_validate(text: str) -> Request[ChangeOutcome]:
    """Ask every present node whether `text` would do; nothing changes."""
    return Request("config_validate", {"text": text}, config_records.decode_outcome)


def config_propose(
    text: str, *, base_version: int | None = None, what: str = "", rollback_after_s: int | None = None
) -> Request[ChangeOutcome]:
    """Have `text` become the next version in all the cluster; returns when it is in force here, or refused.

    `base_version`: the version it was made from (None: whatever is in force); without quorum for `rollback_after_s`
    afterwards (None: 30) nodes go back by themselves where that is safe.
    """
    arguments = {"text": text, "base_version": base_version, "what": what, "rollback_after_s": rollback_after_s}
    return Request("config_propose", arguments, config_records.decode_outcome)


def config_rollback(version: int | None = None) -> Request[ChangeOutcome]:
    """Have the text of an earlier version (None: the one before) become the next version."""
    return Request("config_rollback", {"version": version}, config_records.decode_outcome)


def config_rotate_key() -> Request[ChangeOutcome]:
    """Have the ring sealed with a new key, which every node gets with the change; no message is lost."""
    return Request("config_rotate_key", {}, config_records.decode_outcome)


def history(
    since: float | None = None,
    nodes: NodeId | Iterable[NodeId] = (),
    kinds: str | Iterable[str] = (),
    limit: int = 100,
    until: float | None = None,
) -> Request[tuple[HistoryEvent, ...]]:
    """The latest events of the cluster's history, at most `limit`, the oldest first: of all nodes, those that are away
    now included. `since` and `until` are seconds since 1970; `nodes`: only what is about one of them."""
    arguments = {"since": since, "until": until, "nodes": _joined(nodes), "kinds": _joined(kinds), "limit": limit}
    return Request("history", arguments, records.decode_events)


def _joined(words: object) -> str:
    """With commas between them, for a request has no lists; one may stand alone."""
    return ",".join(map(str, words)) if isinstance(words, Iterable) and not isinstance(words, str) else str(words)


def history_note(kind: str, text: str) -> Request[None]:
    """Add an event to the history, for totemd's own services. `text` continues a sentence after "node N"."""
    return Request("history_note", {"kind": str(kind), "text": text}, records.nothing)


def history_track() -> Request[None]:
    return Request("history_track", {}, records.nothing)
