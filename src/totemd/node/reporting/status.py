"""Builds the daemon's replies to the client requests `status` and `nodes` (protocol/, chapter "Native socket")."""

from collections.abc import Iterable, Iterator
from typing import Protocol

from totemd import __version__
from totemd.config.model import HASH_ONLY_SUFFIX, Configuration, NodeEntry
from totemd.ids import NodeId
from totemd.ipc.native.events import cause_map, ring_map
from totemd.ipc.native.services import Services
from totemd.naming import mentions_of
from totemd.node.context import NodeContext
from totemd.node.links.envelope import Envelope
from totemd.node.links.reachability import LinkQuality
from totemd.node.nodelist.report import RingWarning
from totemd.node.paths.prober import PathProber
from totemd.node.reporting import detector_report
from totemd.node.reporting.cpu_report import overload_warnings
from totemd.node.reporting.link_report import latent_warnings
from totemd.node.reporting.timeout_report import failure_timeout_warnings
from totemd.node.timeout_changes import TimeoutChanges
from totemd.ownership.runners import RUNNERS
from totemd.releases import ClusterVersion
from totemd.services.cluster_version import version_text
from totemd.services.quorum import Quorum
from totemd.services.votequorum.events import InfoFlag
from totemd.services.votequorum.forced import Forced
from totemd.services.votequorum.service import VoteQuorum
from totemd.sync.engine import SyncEngine
from totemd.totem.api import RingMembership
from totemd.totem.capabilities import VERSION
from totemd.totem.ring import Ring

BACKLOGS_LISTED_MAX = 5


class _Monitor(Protocol):
    def warnings(self) -> Iterable[RingWarning]: ...


class _Nodelists(_Monitor, Protocol):
    @property
    def in_force(self) -> Configuration: ...


class _PeerMonitor(_Monitor, Protocol):
    def report(self, nodeid: NodeId, /) -> object: ...


class _CpuMonitor(Protocol):
    def warnings(self, nodeid: NodeId, /) -> Iterable[RingWarning]: ...


class _SelfExclusion(Protocol):
    def status(self) -> dict[str, object] | None: ...


class WarningSources(Protocol):
    """The attributes of `Node` from which status warnings and reports of refused handshakes are built."""

    @property
    def nodeid(self) -> NodeId: ...
    @property
    def now(self) -> float: ...
    @property
    def ring(self) -> Ring: ...
    @property
    def nodelists(self) -> _Nodelists: ...
    @property
    def unlisted_peers(self) -> _Monitor: ...
    @property
    def links(self) -> _PeerMonitor | None: ...
    @property
    def beats(self) -> LinkQuality: ...
    @property
    def paths(self) -> PathProber: ...
    @property
    def cpu_monitor(self) -> _CpuMonitor: ...
    @property
    def standing(self) -> _Monitor | None: ...
    @property
    def context(self) -> NodeContext: ...
    @property
    def envelope(self) -> Envelope: ...


class StatusSources(WarningSources, Protocol):
    """The attributes of `Node` that are read to answer the client requests `status` and `nodes`."""

    @property
    def configuration(self) -> Configuration: ...
    @property
    def version(self) -> str: ...
    @property
    def incarnation(self) -> str: ...
    @property
    def started_at(self) -> float: ...
    @property
    def membership(self) -> RingMembership | None: ...
    @property
    def membership_at(self) -> float: ...
    @property
    def synchronizing(self) -> bool: ...
    @property
    def sync(self) -> SyncEngine: ...
    @property
    def quorum(self) -> Quorum: ...
    @property
    def votequorum(self) -> VoteQuorum | None: ...
    @property
    def mtu_exclusion(self) -> _SelfExclusion: ...
    @property
    def timeout_changes(self) -> TimeoutChanges: ...
    @property
    def api(self) -> Services: ...
    def cluster_version(self) -> ClusterVersion | None: ...


def status(node: StatusSources) -> dict[str, object]:
    """Return the reply to `status`: quorum state, votes, members, and the cause of the last membership change.

    The reply's fields are documented in `totemd.client.Status`.
    """
    membership = node.membership
    votequorum = node.votequorum
    members = membership.members if membership is not None else ()
    own = votequorum.get_info() if votequorum is not None else None
    return {
        "cluster_name": node.configuration.cluster_name,
        "nodeid": node.nodeid,
        "name": node.configuration.local.name,
        "version": node.version,
        "incarnation": node.incarnation,
        "ring": None if membership is None else ring_map(membership.ring),
        "ring_state": node.ring.state.value,
        "syncing": node.synchronizing,
        "sync_phase": node.sync.phase,
        "sync_waits_for": list(node.sync.missing),
        "configuration": _configuration(node.configuration),
        "refused_by": refusals(node, members),
        "warnings": [
            {
                "kind": warning.kind,
                "nodes": list(warning.nodes),
                "text": warning.text,
                "problem": warning.problem,
                "remedy": warning.remedy,
                "mentions": mentions_of(warning.text),
            }
            for warning in warnings(node)
        ],
        "kept_out": node.mtu_exclusion.status(),
        "failure_timeout": detector_report.failure_timeout(
            node.ring.core, node.now, is_pending=node.timeout_changes.is_pending
        ),
        "lease": detector_report.lease(node.ring.core, node.now, _lease_blocks_quorum(node)),
        "quarantined": detector_report.quarantined(node.ring.core, node.now),
        "excluded_by": detector_report.excluded_by(node.ring.core, node.now),
        "provider": node.configuration.quorum.provider,
        "quorate": node.quorum.get_quorate(),
        "votes": {
            # Votes are not counted without a quorum provider.
            "expected": 0 if own is None else own.expected_votes,
            "highest": 0 if own is None else own.highest_expected,
            "total": 0 if own is None else own.total_votes,
            "quorum": 0 if own is None else own.quorum,
        },
        "forced": None if votequorum is None else _forced(votequorum.forced.reported),
        "flags": list(votequorum.flags()) if votequorum is not None else [],
        "members": [_member(node, nodeid) for nodeid in members],
        "last_change": None
        if membership is None
        else {
            "reason": membership.reason,
            "summary": membership.summary,
            "mentions": mentions_of(membership.summary),
            "cause": cause_map(membership.cause),
            "ring": ring_map(membership.ring),
            "time_ago_s": round(node.now - node.membership_at, 3),
        },
        "uptime_s": round(node.now - node.started_at, 3),
        "vitals": _vitals(node),
        "quorum_overlap": "" if node.api.contenders is None else node.api.contenders.overlap(),
        "service_runners": {} if node.api.contenders is None else node.api.contenders.present(RUNNERS),
        "paths": node.paths.report(),
        "witness": None if node.api.witness is None else node.api.witness.status(),
        "cluster_version": _cluster_version(node.cluster_version()),
    }


def _cluster_version(cluster: ClusterVersion | None) -> dict[str, object] | None:
    if cluster is None:
        return None
    programs = [
        {
            "nodeid": program.nodeid,
            "name": program.name,
            "part": str(program.part),
            "version": program.version,
            "is_present": program.is_present,
        }
        for program in cluster.programs
    ]
    return {"version": cluster.version, "programs": programs, "committed": cluster.committed}


def _vitals(node: StatusSources) -> dict[str, object]:
    ordering = node.ring.core.ordering
    token_away_s = node.now - ordering.token_seen_at
    return {
        "delivered_seq": ordering.high_delivered,
        "pending_packets": max(ordering.high - ordering.high_delivered, 0) + len(ordering.queue),
        "waiting_for_all": node.votequorum is not None and node.votequorum.electorate.waiting_for_all,
        "token_overdue_s": round(max(token_away_s - node.ring.core.parameters.token_hold_timeout_s, 0.0), 3),
        "quorum_device": _quorum_device(node, node.nodeid),
        "member_devices": [
            {"nodeid": voter.nodeid, "state": state}
            for voter in (() if node.votequorum is None else node.votequorum.electorate.present())
            if voter.nodeid != node.nodeid and (state := _quorum_device(node, voter.nodeid)) != "none"
        ],
        "client_backlog_bytes": node.api.backlog.total_bytes,
        "client_backlogs": [
            {"name": each.name, "pid": each.pid, "backlog_bytes": each.queued_bytes}
            for each in node.api.backlog.largest(BACKLOGS_LISTED_MAX)
        ],
    }


def _quorum_device(node: StatusSources, nodeid: NodeId) -> str:
    if node.votequorum is None:
        return "none"
    flags = node.votequorum.get_info(nodeid).flags
    # A device that ended without unregistering stays registered, also after its removal from the configuration.
    if not node.configuration.quorum.device_model and not flags & InfoFlag.QDEVICE_CAST_VOTE:
        return "none"
    if not flags & InfoFlag.QDEVICE_REGISTERED:
        return "unregistered"
    if not flags & InfoFlag.QDEVICE_ALIVE:
        return "unresponsive"
    return "voting" if flags & InfoFlag.QDEVICE_CAST_VOTE else "not_voting"


def _lease_blocks_quorum(node: StatusSources) -> str | None:
    """Explain why this node reports no quorum although its ring has enough votes. Return None in any other state."""
    # This happens when some members withhold their quorum leases, or their leases have lapsed.
    if node.votequorum is None or node.quorum.get_quorate() or not node.votequorum.electorate.quorate:
        return None
    return node.context.barred.partition("; ")[0] or detector_report.missing_grants(node.ring.core, node.now)


def warnings(node: WarningSources) -> Iterator[RingWarning]:
    """Yield this node's current warnings, such as differing nodelists or faulty links, for the `status` reply."""
    if node.standing is not None:
        yield from node.standing.warnings()
    yield from node.nodelists.warnings()
    yield from node.unlisted_peers.warnings()
    yield from _link_warnings(node)
    yield from failure_timeout_warnings(node.ring.core.detector.timeouts)
    if node.links is not None:
        yield from node.links.warnings()
    yield from node.paths.warnings(node.beats.cuts())
    yield from node.beats.warnings()
    yield from node.cpu_monitor.warnings(node.nodeid)
    yield from overload_warnings(node.ring.core, node.now)


def _link_warnings(node: WarningSources) -> Iterator[RingWarning]:
    """Yield a warning for each network fault that keeps a node out of the ring.

    This includes faults that the current ring tolerates, but that may exclude a node from the next ring.
    """
    core = node.ring.core
    yield from detector_report.warnings(core, node.now)
    yield from latent_warnings({*core.detector.roll_call.cuts(node.now), *node.beats.cuts()})


def refusals(node: WarningSources, members: tuple[int, ...]) -> list[dict[str, object]]:
    """Return the reasons that other nodes gave for rejecting this one, omitting nodes that are now members."""
    return [
        {
            "nodeid": nodeid,
            "reason": None if verdict.reason is None else verdict.reason.value,
            "text": verdict.text,
            "remedy": verdict.remedy,
        }
        for nodeid, verdict in sorted(node.envelope.refusals.items())
        if nodeid not in members
    ]


def _configuration(configuration: Configuration) -> dict[str, object]:
    """Return the running configuration's file name, version, transport and other details for the `status` reply."""
    # `cluster_id` is None in an unmanaged cluster. `sealed` is None if packets are neither encrypted nor authenticated.
    transport = configuration.transport
    return {
        "file": configuration.file,
        "version": configuration.config_version,
        "cluster_id": None if configuration.cluster_id is None else configuration.cluster_id.hex(),
        "transport": transport.kind.value,
        "address": transport.mcast_address,
        "port": transport.port,
        "sealed": _protection(configuration),
        "is_exposed": configuration.is_exposed,
        "after_restart": list(configuration.after_restart),
        "all_at_once": list(configuration.all_at_once),
        "joining": [entry.nodeid for entry in configuration.nodes if _is_joining(configuration, entry)],
        "removed": [
            {"nodeid": removed.nodeid, "name": removed.name, "version": removed.version}
            for removed in configuration.removed
        ],
    }


def _protection(configuration: Configuration) -> str | None:
    """Return the names of the algorithms that authenticate and encrypt packets, for `status`; None if packets are
    unprotected."""
    if configuration.seal is not None:
        return configuration.seal.suite
    knet = configuration.transport.knet
    if knet is None or knet.hash == "none":
        return None
    return knet.hash + HASH_ONLY_SUFFIX if knet.cipher == "none" else f"{knet.cipher} {knet.hash}"


def _is_joining(configuration: Configuration, entry: NodeEntry) -> bool:
    return f"nodelist.node.{entry.position}.joining_votes" in configuration.entries


def _forced(forced: Forced | None) -> dict[str, object] | None:
    if forced is None:
        return None
    return {
        "votes": forced.votes,
        "configured": forced.configured,
        "seconds_left": round(forced.seconds_left, 1),
        "timed": forced.timed,
    }


def _member(node: StatusSources, nodeid: int) -> dict[str, object]:
    entry = node.configuration.node(nodeid)
    votes = entry.quorum_votes if entry is not None else 1
    if node.votequorum is not None:
        voter = next((voter for voter in node.votequorum.nodes() if voter.nodeid == nodeid), None)
        votes = voter.votes if voter is not None else votes
    return {
        "nodeid": nodeid,
        "name": entry.name if entry is not None else None,
        "address": entry.address if entry is not None else None,
        "votes": votes,
        "local": nodeid == node.nodeid,
        "links": [] if node.links is None else node.links.report(nodeid),
        "hearing": node.beats.report(nodeid),
        "version": _version_of(node, nodeid),
    }


def _version_of(node: StatusSources, nodeid: NodeId) -> str | None:
    """Return the version of a node's daemon; None unless it is a member that runs totemd."""
    if nodeid == node.nodeid:
        return __version__
    member = node.ring.records.members.get(nodeid)
    return None if member is None else version_text(member.entries.get(VERSION, b""))


def summary(node: StatusSources) -> str:
    """Return a one-line, human-readable summary of quorum and membership."""
    membership = node.membership
    if membership is None:
        return "looking for other nodes"
    present = len(membership.members)
    if node.synchronizing:
        waits_for = f", waiting for node {', '.join(map(str, node.sync.missing))}" if node.sync.missing else ""
        return f"synchronizing with the other members of ring {membership.ring}{waits_for}"
    who = f"{present} of {len(node.configuration.nodes)} nodes in ring {membership.ring}"
    own = node.votequorum.get_info() if node.votequorum is not None else None
    if own is None:
        return who
    if node.quorum.get_quorate():
        return f"quorate: {who}"
    if lease := _lease_blocks_quorum(node):
        return f"no quorum: {who}; {lease}"
    refused = refusals(node, membership.members)
    why = "".join(f"; node {each['nodeid']} refuses this node ({each['reason']})" for each in refused)
    kept_out = node.mtu_exclusion.status()
    why += "" if kept_out is None else f"; this node is excluded from the ring: {kept_out['text']}"
    if excluded_by := detector_report.excluded_by(node.ring.core, node.now):
        why += f"; quarantined by node {', '.join(map(str, excluded_by))}"
    return f"no quorum: {who}; votes: {own.total_votes}, needed: {own.quorum}{why}"


def nodes(node: StatusSources) -> list[dict[str, object]]:
    """Return the status of each node that is configured or is a member, sorted by id."""
    members = node.membership.members if node.membership is not None else ()
    states = dict.fromkeys(members, "member")
    if node.votequorum is not None:
        for voter in node.votequorum.nodes():
            states[voter.nodeid] = voter.state.name.lower()
    # votequorum remembers removed nodes too. A node stays in force until no member's file lists it.
    in_force = {entry.nodeid for entry in node.nodelists.in_force.nodes}
    known = {entry.nodeid for entry in node.configuration.nodes} | set(members) | (in_force & states.keys())
    return [{**_member(node, nodeid), "state": states.get(nodeid, "never")} for nodeid in sorted(known)]
