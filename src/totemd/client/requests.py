"""The requests of the native socket, each defined once with its arguments, reply decoder and documentation.

The async and blocking clients send the same request objects, and build their methods from these functions.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict
from typing import Any, Generic, TypeVar

from totemd.client import _decoding, config_records, records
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
from totemd.ownership.rules import LeaseState
from totemd.services.questions.topics import Answer, TakenQuestion
from totemd.wire.replicas import ReplicaSet, pack_nodes
from totemd.wire.witness import StoreReport, StoreView

T = TypeVar("T")


class Request(Generic[T]):
    """A request to the server: the operation's name (`do`), its `arguments`, and the function that decodes its reply.

    `decode` raises ProtocolError if the reply is malformed.
    """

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
    """Return the ring, its members, the votes and the quorum state, as this node sees them."""
    return Request("status", {}, records.decode_status)


def nodes() -> Request[tuple[Node, ...]]:
    """Return all nodes that are in a nodelist or in the ring."""
    return Request("nodes", {}, records.decode_nodes)


def stats() -> Request[dict[str, Any]]:
    """Return the daemon's counters, grouped by section."""
    return Request("stats", {}, records.as_map)


def metrics() -> Request[tuple[Metric, ...]]:
    """Return the daemon's statistics (the same values as `stats`), each with its kind, unit and description."""
    return Request("metrics", {}, decode_metrics)


def link_matrix() -> Request[tuple[records.LinkMeasurement, ...]]:
    """Return the latency and packet loss between all pairs of members. Unmeasured pairs are omitted."""
    return Request("link_matrix", {}, records.decode_link_matrix)


def member_records() -> Request[tuple[records.MemberRecord, ...]]:
    """Return the record of each member of the ring."""
    return Request("member_records", {}, records.decode_member_records)


def member_entry_set(name: str, value: bytes | str | None) -> Request[None]:
    """Set an entry in this node's member record until this connection ends, or remove it if `value` is None.

    `name` has the form "myapp.protocol". Every member has the change before any message that this node sends after the
    call has returned. A node's clients have 1024 bytes together. Only administrators may set entries.
    """
    return Request("member_entry_set", {"name": name, "value": value}, records.nothing)


def ask(topic: str, data: bytes, nodes: Iterable[NodeId] | None, timeout_s: float) -> Request[tuple[Answer, ...]]:
    """Ask `nodes`, or all members, and return an entry for each."""
    listed = None if nodes is None else pack_nodes(tuple(nodes))
    wanted = {"topic": topic, "data": data, "nodes": listed, "timeout_ms": max(1, round(timeout_s * 1000))}
    return Request("ask", wanted, lambda value: _decoding.decode_list(Answer, value, "answers"))


def question_take(topics: Iterable[str]) -> Request[TakenQuestion]:
    """Wait for the next question about one of `topics`. For administrators."""
    return Request("question_take", {"topics": " ".join(topics)}, lambda value: _decoding.decode(TakenQuestion, value))


def question_answer(ident: int, data: bytes) -> Request[None]:
    """Answer a question that this connection has taken."""
    return Request("question_answer", {"ident": ident, "data": data}, records.nothing)


def hosts(*, routine: bool = False) -> Request[tuple[records.HostReport, ...]]:
    """Return the members' latest reports on their hosts, and ask for new ones, which a later call returns.

    With `routine`, a large cluster reuses its reports for up to 14 s.
    """
    return Request("hosts", {"routine": routine}, records.decode_hosts)


def flight_record() -> Request[dict[str, Any]]:
    """Return this node's token statistics for each second of the last ten minutes, oldest first."""
    return Request("flight_record", {}, records.as_map)


def renew_session() -> Request[None]:
    """Make this node start a new encryption session for its ring traffic.

    Use this after cloning its virtual machine or restoring a memory snapshot, since both copy the old session.
    """
    return Request("renew_session", {}, records.nothing)


def track() -> Request[tuple[Membership | QuorumStatus, ...]]:
    return Request("track", {"current": True}, records.decode_current)


def untrack(subscription: int) -> Request[None]:
    """Cancel a `track` or `cmap_track` subscription, identified by the id of the request that started it."""
    return Request("untrack", {"id": subscription}, records.nothing)


def expected(votes: int) -> Request[None]:
    """Set the expected votes on all members."""
    return Request("expected", {"votes": votes}, records.nothing)


def force_expected(votes: int, seconds: int, *, yes: bool) -> Request[None]:
    """Override expected_votes on all members for `seconds`.

    If `votes` is lower than the configured value, `yes` must be true as a confirmation.
    """
    return Request("force_expected", {"votes": votes, "seconds": seconds, "yes": yes}, records.nothing)


def set_votes(nodeid: NodeId, votes: int) -> Request[None]:
    """Set one node's votes."""
    return Request("votes", {"nodeid": nodeid, "votes": votes}, records.nothing)


def cancel_wait_for_all() -> Request[None]:
    """Stop requiring all nodes to be seen before quorum is granted (quorum.wait_for_all), until the daemon restarts."""
    return Request("cancel_wait_for_all", {}, records.nothing)


def cpg_join(group: str | bytes, *, needs_confirmation: bool = True) -> Request[None]:
    """Join a process group.

    Without `needs_confirmation`, the ring does not acknowledge the member's messages, and a node that is cut off may
    deliver any number of them. Nor is the member told of departing members before they have left.
    """
    arguments: dict[str, object] = {"group": _name(group)}
    if not needs_confirmation:
        arguments["needs_confirmation"] = False
    return Request("cpg_join", arguments, records.nothing)


def cpg_leave(group: str | bytes) -> Request[None]:
    return Request("cpg_leave", {"group": _name(group)}, records.nothing)


def cpg_multicast(group: str | bytes, data: bytes, *, safe: bool) -> Request[None]:
    guarantee = "safe" if safe else "agreed"
    arguments = {"group": _name(group), "data": data, "guarantee": guarantee}
    return Request("cpg_multicast", arguments, records.nothing)


def cpg_post(group: str | bytes, data: bytes, *, safe: bool) -> Request[None]:
    """Multicast `data` to a process group. The daemon replies only if it rejects the message.

    `safe` selects Totem's safe delivery instead of agreed delivery. If the send queue is full, the daemon holds the
    message until there is room.
    """
    arguments = {**cpg_multicast(group, data, safe=safe).arguments, "quiet": True}
    return Request("cpg_multicast", arguments, records.nothing)


def cpg_whisper(group: str | bytes, data: bytes, nodeid: NodeId) -> Request[None]:
    """Send `data` only to the members of `group` that run on node `nodeid`.

    Unlike a multicast, the message is not ordered and may be lost. The daemon sends no reply.
    """
    return Request("cpg_multicast", {**cpg_post(group, data, safe=False).arguments, "only": nodeid}, records.nothing)


def cpg_members(group: str | bytes) -> Request[tuple[GroupMember, ...]]:
    """Return the members of `group` across the cluster."""
    return Request("cpg_members", {"group": _name(group)}, records.decode_group_members)


def cpg_groups() -> Request[tuple[GroupInfo, ...]]:
    """Return all process groups in the cluster."""
    return Request("cpg_groups", {}, records.decode_groups)


def cmap_get(key: str, map_name: str = "icmap") -> Request[CmapValue]:
    """Return one key of the configuration map, or of the statistics if `map_name` is "stats".

    Raises Refused ("not_exist") if the key does not exist.
    """
    return Request("cmap_get", {"key": key, "map": map_name}, lambda value: records.decode_cmap_value(value, key))


def cmap_set(key: str, value: Scalar, type_name: str | None = None) -> Request[None]:
    """Set a cmap key on this node. Without `type_name`, keep the key's current type, or infer one from `value`."""
    arguments: dict[str, object] = {"key": key, "value": value}
    if type_name is not None:
        arguments["type"] = type_name
    return Request("cmap_set", arguments, records.nothing)


def cmap_delete(key: str) -> Request[None]:
    """Delete a cmap key on this node."""
    return Request("cmap_delete", {"key": key}, records.nothing)


def cmap_adjust(key: str, step: int) -> Request[None]:
    """Add `step` to the value of a numeric cmap key."""
    return Request("cmap_adjust", {"key": key, "step": step}, records.nothing)


def cmap_list(prefix: str = "", map_name: str = "icmap") -> Request[tuple[CmapValue, ...]]:
    """Return all cmap keys that start with `prefix`, with their values."""
    return Request("cmap_list", {"prefix": prefix, "map": map_name}, records.decode_cmap_list)


def cmap_track(prefix: str, *, exact: bool = False, map_name: str = "icmap") -> Request[None]:
    return Request("cmap_track", {"prefix": prefix, "exact": exact, "map": map_name}, records.nothing)


def kill(nodeid: NodeId, reason: str = "") -> Request[None]:
    """Tell the daemon on member `nodeid` to exit."""
    return Request("kill", {"nodeid": nodeid, "reason": reason}, records.nothing)


def shutdown() -> Request[None]:
    """Leave the ring and stop this node's daemon."""
    return Request("shutdown", {}, records.nothing)


def pause(seconds: int, *, step_out: bool = False) -> Request[None]:
    """Announce that this host is about to be paused, for example for a virtual machine snapshot.

    The other members do not declare this node failed for `seconds`, counted from when this call returns. With
    `step_out` they may go on without it, but leave it its services, locks and leader roles for that time.
    """
    return Request("pause", {"seconds": seconds} | ({"step_out": True} if step_out else {}), records.nothing)


def witness_report(report: StoreReport) -> Request[StoreView]:
    """Tell totemd the state of this node's file replica, and ask whether the replica may accept writes alone.

    In a two-node cluster, that needs the vote of the witness, an external tie-breaker.
    """
    arguments = {**asdict(report), "state": report.state.value}
    return Request("witness_report", arguments, lambda value: _decoding.decode(StoreView, value))


def replicas_report(report: ReplicaSet) -> Request[None]:
    """Tell totemd which replicas of the shared files count towards the write majority, and which stores work."""
    arguments = {
        name: pack_nodes(value) if isinstance(value, tuple) else value for name, value in asdict(report).items()
    }
    return Request("replicas_report", arguments, records.nothing)


def presence_watch(timeout_s: float) -> Request[None]:
    """Start a watchdog: the daemon closes this connection if the client sends no heartbeat for `timeout_s`.

    The heartbeat is the `presence_confirm` request.
    """
    # If totemd-files freezes, closing its connection removes it from its process groups. The other nodes see it leave,
    # and can then expire its clients' locks.
    return Request("presence_watch", {"timeout_ms": round(timeout_s * 1000)}, records.nothing)


def presence_confirm(timeout_s: float) -> Request[tuple[int, tuple[NodeId, ...]]]:
    """Ask whether nodes with a majority of the votes still count this node as a member. Return (term, nodes).

    - `term` is a number that changes whenever the majority is lost. If two calls return the same nonzero term, this
      node had a majority for the whole time in between. A term of 0 means that the daemon cannot give this guarantee
      now.
    - `nodes` lists the nodes that currently count this node as a member.

    The request also serves as a heartbeat. A client that has called `presence_watch`, as totemd-files does, is
    disconnected if its heartbeats stop.
    """
    # A node confirms the membership by granting this node a quorum lease.

    def decode(value: object) -> tuple[int, tuple[NodeId, ...]]:
        fields = records.as_map(value)
        return int(fields.get("term", 0)), tuple(fields.get("nodes", ()))

    return Request("presence_confirm", {"timeout_ms": round(timeout_s * 1000)}, decode)


def quorum_lease(longest_s: float) -> Request[float]:
    """Return for how many seconds, up to `longest_s`, this node keeps quorum if it hears no more; 0 without quorum."""
    arguments = {"timeout_ms": round(longest_s * 1000)}
    return Request("quorum_lease", arguments, lambda value: float(records.as_map(value)["left_s"]))


def lease_poll(prefix: bytes, instance: str, timeout_s: float, marks: int | None = None) -> Request[LeaseState]:
    """Poll the state of a leader election: who the candidates are, and whether this node is in a majority.

    Highly available services also use this request, to choose the node that runs them.

    - `prefix` names the election.
    - `instance` is the caller's unique id. The caller must first join the cpg group named `prefix` + `instance`.
    - `timeout_s` is the time allowed until the next poll. If that poll is late, the daemon closes the connection.
    - `marks` are a runner's marks for shutdowns.
    """
    arguments = {"prefix": prefix, "instance": instance, "timeout_ms": round(timeout_s * 1000)}
    if marks is not None:
        arguments["marks"] = marks
    return Request("lease_poll", arguments, lambda value: _decoding.decode(LeaseState, value))


def cluster_shutdown(step: str) -> Request[None]:
    """Order the runners to "stop" all services, or to power off the "others" or "self", while this connection lasts."""
    return Request("cluster_shutdown", {"step": step}, records.nothing)


def readmit(nodeid: NodeId) -> Request[None]:
    """End the waiting period of a node that was excluded from the ring (quarantined) for network faults.

    The request takes effect on all members. The node rejoins only after its links have passed a health test. Raises
    Refused ("not_exist") if the node is not quarantined.
    """
    return Request("readmit", {"nodeid": nodeid}, records.nothing)


def reload(*, local: bool = False) -> Request[records.Reloaded]:
    """Reload the configuration file on all nodes, or only on this node if `local` is set.

    Raises Refused ("failed_operation"), with the reason, if this node's file is invalid.
    """
    return Request("reload", {"local": local}, records.decode_reloaded)


def cluster_invite(ttl_s: int, node_name: str | None = None, votes: int = 1, uses: int = 1) -> Request[dict[str, Any]]:
    """Create a ticket that lets `uses` new nodes join, each with at most `votes` votes.

    Returns a map with `ticket`, `id`, `expires` (Unix time) and `contacts`.
    """
    arguments = {"ttl_s": ttl_s, "node_name": node_name, "votes": votes, "uses": uses}
    return Request("cluster_invite", arguments, records.as_map)


def cluster_invite_replacement(node: str, ttl_s: int) -> Request[dict[str, Any]]:
    """Create a ticket with which a new host takes over the name, id and votes of a dead node.

    Returns the same map as `cluster_invite`, plus the node's `nodeid` and `name`.
    """
    return Request("cluster_invite_replacement", {"node": node, "ttl_s": ttl_s}, records.as_map)


def cluster_invite_witness(ttl_s: int) -> Request[dict[str, Any]]:
    """Create a ticket for `totemctl witness join`. Returns the same map as `cluster_invite`."""
    return Request("cluster_invite_witness", {"ttl_s": ttl_s}, records.as_map)


def cluster_remove_witness() -> Request[dict[str, Any]]:
    """Remove the cluster's witness. Returns a map with its `id` and `address`, and the new configuration `version`."""
    return Request("cluster_remove_witness", {}, records.as_map)


def cluster_witness_takeover() -> Request[dict[str, Any]]:
    """Force the witness (the tie-breaker of a two-node cluster) to vote for this node.

    The other node must be powered off. Writes that only the other node has are discarded.
    """
    return Request("cluster_witness_takeover", {}, records.as_map)


def cluster_tickets() -> Request[dict[str, Any]]:
    """List the tickets that this node has issued, and who used them. Returns a map with `tickets`.

    A ticket is a credential that lets one new node join the cluster.
    """
    return Request("cluster_tickets", {}, records.as_map)


def cluster_revoke(ticket: str) -> Request[dict[str, Any]]:
    """Revoke a join ticket that this node issued. `ticket` is the ticket's id, or "all" for all unused tickets.

    Returns a map whose key `tickets` lists the revoked tickets.
    """
    return Request("cluster_revoke", {"ticket": ticket}, records.as_map)


def cluster_remove(node: str, *, force: bool = False) -> Request[dict[str, Any]]:
    """Permanently remove another node, given by name or id, from the cluster.

    A running node is removed only with `force`, which stops its daemon first.

    Returns a map with its `nodeid` and `name`, and the new configuration `version`.
    """
    return Request("cluster_remove", {"node": node, "force": force}, records.as_map)


def cluster_leave() -> Request[dict[str, Any]]:
    """Permanently remove this node from the cluster and stop its daemon.

    Returns a map with its `nodeid` and `name`, and the new configuration `version`.
    """
    return Request("cluster_leave", {}, records.as_map)


def cluster_set_node(
    node: str,
    *,
    address: str | None = None,
    link: int = 0,
    name: str | None = None,
    votes: int | None = None,
    force: bool = False,
) -> Request[dict[str, Any]]:
    """Change a node's address, name or votes. `node` is the node's current name or id.

    `link` is the number of the link to which `address` applies. With `force`, the address is set even if it fails the
    network test.

    Returns a map with these keys:

    - `nodeid`, `name`, `link`, `address`, `votes`: the node's settings
    - `member`: whether the node is in the ring
    - `changed`: whether anything was changed
    - `version`: the configuration version
    - `problems`: the findings of the network test
    """
    given = {"node": node, "address": address, "link": link, "name": name, "votes": votes, "force": force}
    return Request("cluster_set_node", given, records.as_map)


def cluster_add_link(addresses: Mapping[str, str], *, force: bool = False) -> Request[dict[str, Any]]:
    """Add a redundant network link to the cluster, after the nodes have tested it.

    `addresses` maps each node's name or id to its address on the new link. Returns a map with the link's `number`, the
    new configuration `version`, and `problems`.

    With `force`, the link is added even if the test finds problems.
    """
    return Request("cluster_add_link", {"addresses": addresses, "force": force}, records.as_map)


def cluster_remove_link(number: int, *, force: bool = False) -> Request[dict[str, Any]]:
    """Remove network link `number` from all nodes. Returns a map with `number` and the new configuration `version`.

    With `force`, the link is removed even if a node becomes unreachable.
    """
    return Request("cluster_remove_link", {"number": number, "force": force}, records.as_map)


def config_show(version: int | None = None) -> Request[ConfigurationVersion]:
    """Return the active version of the replicated configuration, or an earlier `version` that is still kept."""
    return Request("config_show", {"version": version}, config_records.decode_version)


def config_history() -> Request[tuple[HistoryEntry, ...]]:
    """Return the latest configuration changes and their outcomes, oldest first."""
    return Request("config_history", {}, config_records.decode_history)


def config_validate(text: str) -> Request[ChangeOutcome]:
    """Ask every online node whether it would accept `text` as the configuration. Nothing is changed."""
    return Request("config_validate", {"text": text}, config_records.decode_outcome)


def config_propose(
    text: str, *, base_version: int | None = None, what: str = "", rollback_after_s: int | None = None
) -> Request[ChangeOutcome]:
    """Propose `text` as the cluster's next corosync.conf. Wait until it is rejected, or active on this node.

    `base_version` is the version that the text was derived from (default: the active version). `what` describes the
    change for the configuration history.

    If the change leaves the cluster without quorum for `rollback_after_s` seconds (default: 30), the nodes roll back
    automatically, provided that a rollback is safe.
    """
    arguments = {"text": text, "base_version": base_version, "what": what, "rollback_after_s": rollback_after_s}
    return Request("config_propose", arguments, config_records.decode_outcome)


def config_rollback(version: int | None = None) -> Request[ChangeOutcome]:
    """Restore an earlier `version` of the cluster's configuration (default: the previous one) by proposing it as a
    new version.
    """
    return Request("config_rollback", {"version": version}, config_records.decode_outcome)


def config_rotate_key(
    *, without: str = "", forget_removed: bool = False, cluster_key_only: bool = False
) -> Request[ChangeOutcome]:
    """Switch the ring to a new encryption key, which is distributed to all nodes automatically. No message is lost.

    The nodes get new keys of their own too, which shuts out their old disks, and all join tickets are revoked. If that
    is impossible, for example with a witness or an absent node, the request is refused with the reason.
    The arguments are the options of `totemctl cluster rotate-key`; `without` has names, separated by commas.
    """
    if not cluster_key_only:
        arguments = {"without": without, "forget_removed": forget_removed}
        return Request("config_renew_keys", arguments, config_records.decode_outcome)
    if without or forget_removed:
        raise ValueError("cluster_key_only excludes without and forget_removed")
    return Request("config_rotate_key", {}, config_records.decode_outcome)


def history(
    since: float | None = None,
    nodes: NodeId | Iterable[NodeId] = (),
    kinds: str | Iterable[str] = (),
    limit: int = 100,
    until: float | None = None,
) -> Request[tuple[HistoryEvent, ...]]:
    """Return the latest `limit` events of the cluster history, oldest first.

    The history covers all nodes, including those that are offline now. `since` and `until` are Unix times. `nodes`
    selects events that concern any of those nodes, and `kinds` selects by event kind.
    """
    arguments = {"since": since, "until": until, "nodes": _joined(nodes), "kinds": _joined(kinds), "limit": limit}
    return Request("history", arguments, records.decode_events)


def _joined(words: object) -> str:
    """Join values with commas, because request arguments cannot be lists. A single value is accepted too."""
    return ",".join(map(str, words)) if isinstance(words, Iterable) and not isinstance(words, str) else str(words)


def history_note(
    kind: str, text: str, service: str = "", *, details: Mapping[str, object] | None = None
) -> Request[None]:
    """Add an event to the cluster history. This request is meant for totemd's own programs, such as totemd-files.

    The daemon prefixes `text` with "node N", where N is this node's id.
    """
    about = {"service": service} if service else {}
    if details:
        about["details"] = json.dumps(details)
    return Request("history_note", {"kind": str(kind), "text": text, **about}, records.nothing)


def history_track() -> Request[None]:
    return Request("history_track", {}, records.nothing)
