"""A complete cluster node, as a state machine that does no IO itself.

Its inputs are datagrams, client requests, the configuration and the time. Its outputs are IO requests, called effects.

    datagrams -> packet filter -> ring -> groups -+-> sync -> services (cmap, cfg, cpg, quorum, votequorum)
                                                  +-> services -> sessions of local clients

The caller is either the daemon or the simulator. It repeats these steps:

1. Pass all available input to the node.
2. Write each session's output to its client.
3. Sleep until more input arrives, or until `next_deadline()`.

The node passes each effect to the callback `emit`. The caller must perform the effects in order, either at once or
after the input has been handled. If effects are performed at once, the token is forwarded before messages are delivered
locally.

Some effects must wait until the ring sequence number is on disk. `emit` returns True while that write is unfinished.
When the write and the waiting effects are done, the caller must call `effects_performed`.
"""

from collections.abc import Callable, Collection, Mapping
from functools import partial
from math import inf
from typing import Final

from totemd import __version__
from totemd.config.model import Configuration, KnetSettings, TotemParameters, TransportKind
from totemd.config.nodes import address_advice
from totemd.errors import BadPacket
from totemd.groups.api import QueueLevel
from totemd.groups.layer import Groups
from totemd.ids import NodeId, RingId
from totemd.ipc.libqb.sessions import QbSessions
from totemd.ipc.native.access import FILES, AccessPolicy
from totemd.ipc.native.management import addressed, stops
from totemd.ipc.native.ports import Credentials, Synchronized
from totemd.ipc.native.requests import REQUESTS
from totemd.ipc.native.services import Services
from totemd.ipc.native.session import Session
from totemd.node.contenders import Contenders
from totemd.node.context import NodeContext
from totemd.node.disk_faults import DiskFaults
from totemd.node.dismissal import Dismissal
from totemd.node.effects import NodeEffect
from totemd.node.files import Files, Load
from totemd.node.going import GoingNodes
from totemd.node.host import ServiceHost
from totemd.node.keys import publish_services
from totemd.node.links.arrival import arrange
from totemd.node.links.envelope import Datagram, Envelope, MonitoredLinks, Plain
from totemd.node.links.gate import KEPT_OUT, Gate
from totemd.node.links.mtu_exclusion import MtuExclusion
from totemd.node.links.reachability import LinkQuality
from totemd.node.links.unlisted_peers import UnlistedPeers
from totemd.node.nodelist.in_force import Nodelists
from totemd.node.nodelist.service import NodelistService
from totemd.node.paths.prober import PathProber
from totemd.node.presence import Presence
from totemd.node.registry import ServiceRegistry
from totemd.node.reload import ReloadDone, Reloads, is_granted
from totemd.node.reporting import metrics, status
from totemd.node.reporting.cpu_report import CpuMonitor
from totemd.node.reporting.statistics import add_sources
from totemd.node.settings import LiveSettings
from totemd.node.shutdown import NodeShutdown
from totemd.node.sync_watchdog import SyncWatchdog
from totemd.node.timeout_changes import TIMEOUT_READY_FUNCTION, TIMEOUT_WANTED_FUNCTION, TimeoutChanges
from totemd.node.unicast import UnorderedUnicasts
from totemd.node.upcalls import Upcalls
from totemd.node.voting import NodeVoting
from totemd.releases import ClusterVersion
from totemd.services.api_tokens import ApiTokens
from totemd.services.base import Listener, Service, ServiceId
from totemd.services.cfg import Cfg
from totemd.services.client_entries import ClientEntries
from totemd.services.cluster_version import ClusterVersions
from totemd.services.cmap import Cmap
from totemd.services.cpg import Cpg
from totemd.services.host_reports import HostReports
from totemd.services.keepalives import Keepalives
from totemd.services.links import Network, OneLink
from totemd.services.pauses import PAUSE_FUNCTION, Pauses
from totemd.services.questions.clocks import encode_reading
from totemd.services.questions.programs import Programs
from totemd.services.questions.service import Question, Questions
from totemd.services.questions.topics import CLOCK
from totemd.services.quorum import Quorum, QuorumView
from totemd.services.readmissions import READMIT_FUNCTION, Readmissions
from totemd.services.tasks import Tasks
from totemd.services.votequorum.service import EV_TRACKING_FILE, VoteQuorum, encode_ev_tracking
from totemd.totem import capabilities
from totemd.totem.api import MembershipKind, RingMembership
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.core import Random
from totemd.totem.membership.state import RING_SEQ_MARGIN
from totemd.totem.ring import Ring
from totemd.wire.cpg import CpgFunction
from totemd.wire.groups import SERVICE_GROUP, SYNC_GROUP
from totemd.wire.packets import (
    HEADER_SIZE,
    Join,
    PacketType,
)
from totemd.wire.service import decode_service_header
from totemd.wire.witness import Reply, StorageFault
lazy from totemd.knet.link import Link
lazy from totemd.node.links.encryption import EncryptedEnvelope, SealMaker
lazy from totemd.node.links.knet_links import KnetLinks, KnetMaker
lazy from totemd.node.replication import OpenBox
lazy from totemd.node.reporting.reporter import Reporter
lazy from totemd.node.standing.standing import Standing
lazy from totemd.node.witness.service import WitnessService
lazy from totemd.services.changes.service import ReplicatedConfiguration
lazy from totemd.services.link_trials import LinkTrials

SBD_GROUP = b"sbd:cluster\0"
"""The process group that sbd joins on a node with watchdog fencing."""

_CPG: Final = int(ServiceId.CPG)
_CPG_MCAST: Final = int(CpgFunction.MCAST)

_NOTHING_STORED: Mapping[str, bytes] = {}


def _with_tracked_votes(load: Load, votes: int | None) -> Load:
    if votes is None:
        return load
    stored = encode_ev_tracking(votes)
    return lambda name: stored if name == EV_TRACKING_FILE else load(name)


class Node:
    """One cluster node: its transport, Totem ring, services and client sessions, without IO. Methods take the time
    as `now`, in seconds on the caller's monotonic clock.
    """

    def __init__(
        self,
        configuration: Configuration,
        *,
        stored_ring_seq: int,
        incarnation: str,
        own_uid: int,
        random: Random,
        emit: Callable[[NodeEffect], bool | None],
        now: float,
        seal: SealMaker | None = None,
        knet: KnetMaker | None = None,
        load_file: Load = lambda name: None,
        stored_changes: Mapping[str, bytes] = _NOTHING_STORED,
        open_box: OpenBox | None = None,
        ring_seq_margin: int = RING_SEQ_MARGIN,
        boot: str | None = None,
        tracked_expected_votes: int | None = None,
        machine: str = "",
    ) -> None:
        """Create a node.

        - `stored_ring_seq` is the ring sequence number saved by the daemon's last run.
        - `ring_seq_margin` is added to that number when it is saved, so that most new rings need not wait for the disk.
        - `load_file` returns a service's state file by name. It is called during construction.
        - `incarnation` is a string unique to this run of the daemon.
        - `own_uid` is the daemon's user, who may connect as a client.
        - `emit` receives the node's IO requests. It must not call back into the node.
        - `seal` creates the encryption layer for udp and udpu. If it is given, the caller must decrypt received
          datagrams with `open` of `Node.encrypted_envelope`, and encrypt outgoing ring packets with its `wrap`.
        - `knet` creates the knet transport. If it is given, the caller must pass all datagrams through `Node.knet`.
        - `stored_changes` is for clusters that replicate corosync.conf. It maps the names of the replication state
          files to their contents. The file named "committed" is required, and must match `configuration`. Corrupt files
          raise BadPacket.
        - `open_box` decrypts the cluster keys that arrive with a change to corosync.conf.
        - `boot` identifies the current boot of the host. Without it, the node keeps no history of cluster events,
          and no cluster version.
        - `tracked_expected_votes`, if given, overrides the vote count that expected_votes_tracking saved on disk.
        - `machine` identifies the host across boots, but differs on a clone of its disk. Empty means unknown.
        """
        context = NodeContext(configuration, emit, now)
        self.context = context
        self.nodeid: NodeId = context.nodeid
        self.timers = context.timers
        self.incarnation = incarnation
        self.files = Files(_with_tracked_votes(load_file, tracked_expected_votes), emit)
        self.membership_at = now
        self._membership_listeners: list[Listener] = []
        self.sessions: dict[Session, None] = {}
        self._expected_wakeup = inf
        self.cpu_monitor = CpuMonitor()
        """Tracks how long the daemon waits for a CPU, to warn of an overloaded host."""
        self.reporter: Reporter | None = None
        """Records this node's events in the cluster history."""
        self.machine_statistics: Callable[[], Mapping[str, object]] = dict
        """Callback that returns the daemon's counts of socket errors and event loop stalls, for `totemctl stats`."""
        self._registry = ServiceRegistry()
        self.traffic = self._registry.traffic

        self._make_transport(seal, knet)
        self._make_ring(stored_ring_seq, random, ring_seq_margin)
        managed = configuration.cluster_id is not None and bool(stored_changes)
        self.questions = Questions(self.service_host("ASK"), self.ring.records)
        self._registry.add_internal(ServiceId.QUESTIONS, self.questions)
        self._make_corosync_services(managed=managed)
        self._make_voting(restarted=stored_ring_seq > 0)
        self.changes: ReplicatedConfiguration | None = None
        """The service that replicates corosync.conf to all nodes; None if the administrator distributes the file by
        hand.
        """
        self.trials: LinkTrials | None = None
        """The service that runs connectivity tests between the nodes. None unless totemd replicates corosync.conf."""
        self.standing: Standing | None = None
        """Decides whether this daemon may act for its node. None unless totemd replicates corosync.conf."""
        if managed:
            self._make_managed_services(stored_changes, open_box, machine)
        self._make_internal_services()
        if boot is not None:
            self._make_history(boot)
        self.sync = self._registry.create_sync(context, self.ring, self.groups, self._synchronized)
        self._sync_watchdog = SyncWatchdog(context, self.ring, self.sync)
        self._cluster_versions: ClusterVersions | None = None
        self._make_sessions(own_uid)
        self._fill_cmap()

    def _make_transport(self, seal: SealMaker | None, knet: KnetMaker | None) -> None:
        """Create the layers between the sockets and the ring: encryption or knet, and the packet filter."""
        context = self.context
        self.gate: Gate = Gate(self.nodeid, context.configuration)
        self.envelope: Envelope = Plain()
        self.unlisted_peers = UnlistedPeers(context, lambda nodeid: nodeid in self.envelope.refusals)
        self.encrypted_envelope: EncryptedEnvelope | None = None
        """The encryption layer between the sockets and the ring; None unless the ring uses totemd's own encryption."""
        if seal is not None:
            # Imported lazily, because an unencrypted ring does not need it.
            from totemd.node.links import encryption

            self.envelope = self.encrypted_envelope = encryption.EncryptedEnvelope(
                context, self.unlisted_peers, self._link_changed, seal
            )
        self.knet: KnetLinks | None = None
        """The knet layer between the sockets and the ring; None on other transports."""
        if knet is not None:
            from totemd.node.links import knet_links

            self.envelope = self.knet = knet_links.KnetLinks(
                context, self.gate, self.unlisted_peers, self._link_changed, knet
            )
        self.network: Network = self.envelope.network(OneLink(self))

    def _make_ring(self, stored_ring_seq: int, random: Random, ring_seq_margin: int) -> None:
        context, upcalls = self.context, Upcalls()
        parameters = self.envelope.ring_parameters(context.configuration.totem)
        self.ring: Ring = Ring(self.nodeid, parameters, stored_ring_seq, upcalls, random, context.emit, ring_seq_margin)
        self.ring.records.provide(capabilities.VERSION, __version__.encode)
        self.ring.core.traffic.has_multicast = context.configuration.transport.kind is TransportKind.UDP
        self.groups: Groups = Groups(self.ring, self, self.ring.payload_size)
        upcalls.connect(self.groups)
        self.mtu_exclusion = MtuExclusion(context, self.ring, self.gate, self.envelope)
        self.beats = LinkQuality(context, self.ring, self.envelope)
        self.paths = PathProber(context, self.ring.core, self.envelope, self.unlisted_peers.sightings, self.incarnation)
        self.unordered_unicasts = UnorderedUnicasts(context, self.ring, self.paths.unicast.carries)
        self.beats.on_interval = self.paths.beat_is_due
        self.beats.needs_copies_from = self.paths.fallback.needs_copies_from
        self.gate.accepts_broadcast = self.paths.fallback.accepts
        if self.encrypted_envelope is not None:
            self.paths.fallback.on_copying = self.encrypted_envelope.networks.ping_by_unicast
        self.gate.on_echo = self.paths.heard
        self.gate.on_beat = self.beats.heard
        self.gate.on_whisper = self.unordered_unicasts.heard
        self.gate.on_unlisted_join = lambda join: self.ring.note_release(join, context.now)

    def service_host(self, subsystem: str) -> ServiceHost:
        """Create the interface that a service such as cpg uses to multicast, set timers and log.

        `subsystem` is the name under which the service logs.
        """
        return ServiceHost(
            self.context, self.ring, self.groups, self._registry, self.unordered_unicasts, self.files, self, subsystem
        )

    def _make_corosync_services(self, *, managed: bool) -> None:
        configuration = self.context.configuration
        self.cmap = Cmap(self.service_host("CMAP"), self.network.addresses)
        self.cfg = Cfg(self.service_host("CFG"), self.cmap, self.questions, self.network)
        self.envelope.attach(self.ring, self.groups, self.cfg)
        self.cpg: Cpg = Cpg(self.service_host("CPG"))
        self.cpg.observe(SBD_GROUP, self.ring.set_watchdog_nodes)
        self.cpg.observe_library_members(self.ring.set_serves_libcpg)
        self.unordered_unicasts.deliver_to(self.cpg)
        self.quorum = Quorum(self.service_host("QUORUM"), has_provider=configuration.quorum.provider is not None)
        self.votequorum: VoteQuorum | None = None
        services: list[Service] = [self.cmap, self.cfg, self.cpg, self.quorum]
        if configuration.quorum.provider is not None:
            self.votequorum = VoteQuorum(
                self.service_host("VOTEQ"),
                configuration.quorum,
                quorum_changed=self._quorum_changed,
                keys_changed=self._publish_runtime_keys,
                listed=configuration.votes if managed else None,
                unlisted_votes=lambda members: self.nodelists.unlisted_votes(members),
                tie_entries=lambda: self.ring.records.values(capabilities.TIE_BREAKER),
            )
            self.ring.records.provide(capabilities.TIE_BREAKER, self.votequorum.tie_agreement.entry)
            services.append(self.votequorum)
        for service in services:
            self._registry.add(service)

    def _make_voting(self, *, restarted: bool) -> None:
        self.presence = Presence(self.context, self.ring, self.cpg, lambda: self.voting.votes())
        self.voting: NodeVoting = NodeVoting(
            self.context,
            self.ring,
            self.files,
            self.votequorum,
            self.presence,
            lambda: self.nodelists.in_force,
            restarted=restarted,
        )
        self.ring.use_voting(self.voting)

    def _make_managed_services(
        self, stored_changes: Mapping[str, bytes], open_box: OpenBox | None, machine: str
    ) -> None:
        # Imported lazily, because only managed clusters need them.
        from totemd.node.replication import Replication
        from totemd.node.standing import standing
        from totemd.node.witness import service as witness
        from totemd.services import link_trials

        self.standing = standing.Standing(
            self.context,
            self.files,
            self.ring,
            self.gate,
            self.encrypted_envelope,
            self.voting,
            self.incarnation,
            machine,
        )
        self.changes = Replication(
            self.context,
            self.service_host("CHANGES"),
            self.ring,
            self.envelope,
            self.votequorum,
            self.put_in_force,
            stored_changes,
            open_box,
            self._taken_out,
            self.questions,
        ).changes
        self._registry.add(self.changes)
        self.trials = link_trials.LinkTrials(self.service_host("TRIALS"))
        self._registry.add(self.trials)
        self.voting.witness = witness.WitnessService(
            self.context,
            self.service_host("WITNESS"),
            self.ring.core,
            self.changes,
            self.voting.count_witness,
            self.standing,
        )
        self._registry.add_internal(ServiceId.WITNESS, self.voting.witness)

    def _make_internal_services(self) -> None:
        self.nodelists: Nodelists = Nodelists(
            self.context,
            self.ring,
            self.gate,
            self.envelope,
            self.votequorum,
            lambda: self.has_quorum,
            self.multicast_to_services,
        )
        self.gate.on_nodelist = self.nodelists.heard
        self.gate.on_kept_out = self.nodelists.refused
        self.pauses = Pauses(self.service_host("PAUSE"), self.ring, self._pause_announced, self._pause_must_hold)
        self.readmissions = Readmissions(self.service_host("TOTEM"), self.ring)
        self.timeout_changes = TimeoutChanges(self.service_host("TOTEM"), self.ring)
        handlers: dict[int, Callable[[NodeId, bytes], None]] = {
            PAUSE_FUNCTION: self.pauses.receive,
            READMIT_FUNCTION: self.readmissions.receive,
            TIMEOUT_WANTED_FUNCTION: self.timeout_changes.receive_wanted,
            TIMEOUT_READY_FUNCTION: self.timeout_changes.receive_ready,
        }
        self._registry.add_internal(ServiceId.NODELISTS, NodelistService(self.nodelists, handlers))
        self.host_reports = HostReports(self.service_host("MAIN"), self.questions)

    def _make_history(self, boot: str) -> None:
        # Imported lazily, because most simulated clusters have no history.
        from totemd.node.reporting import reporter

        collect = reporter.history_warnings
        self.reporter = reporter.Reporter(
            self.context,
            self.service_host("HISTORY"),
            self.ring,
            self.votequorum,
            self.changes,
            lambda: collect(self.context, status.warnings(self), self.envelope, self.mtu_exclusion),
            boot,
        )
        self._registry.add_internal(ServiceId.HISTORY, self.reporter.history)

    def _tell_time(self, question: Question) -> None:
        history = self.api.history
        assert history is not None
        question.reply(encode_reading(self.incarnation, history.clock, history.unix_time(), self.context.now))

    def _make_sessions(self, own_uid: int) -> None:
        """Create the objects that serve native and libqb clients, and the shutdown handler that disconnects those
        clients.
        """
        configuration = self.context.configuration
        self.access = AccessPolicy(
            own_uid, configuration.access, partial(is_granted, self.cmap), managed=configuration.cluster_id is not None
        )
        self.api = Services(
            node=self,
            access=self.access,
            cpg=self.cpg,
            cmap=self.cmap,
            cfg=self.cfg,
            quorum=self.quorum,
            votequorum=self.votequorum,
            pauses=self.pauses,
            readmissions=self.readmissions,
            presence=self.presence,
            keepalives=Keepalives(self.service_host("MAIN"), self._failure_timeout_s),
            history=None if self.reporter is None else self.reporter.history,
        )
        self.api.quorum_left_s = self.voting.quorum_left_s
        self.api.witness = self.witness
        self.api.questions = self.questions
        self.api.programs = Programs(self.service_host("ASK"), self.questions, self._trusts_ring)
        self.api.entries = ClientEntries(self.service_host("MAIN"), self.ring.records)
        self._registry.add_internal(ServiceId.RECORDS, self.api.entries)
        going = GoingNodes(self.context, self.ring.core, self.api.entries, self.witness)
        self.api.contenders = Contenders(
            self.context,
            self.ring.core,
            self.cpg,
            self.votequorum,
            self.presence,
            self.nodelists,
            self.incarnation,
            going,
        )
        if self.api.history is not None:
            cluster = configuration.cluster_id or configuration.cluster_name.encode(errors="replace")
            versions = self._cluster_versions = self._make_cluster_versions()
            self.api.tokens = ApiTokens(self.service_host("TOKENS"), cluster, self.api.history.unix_time, versions)
            versions.on_committed = self.api.tokens.migrate
            self.api.tokens.clock_lag_s = self.beats.clock_lag_s
            self.api.tokens.is_ring_exposed = lambda: self.configuration.is_exposed
            self.api.tokens.clock = self.api.history.clock
            self.api.history.on_clock_watched = self.api.tokens.watch_clock
            self.api.history.clock_lag_s = self.beats.clock_lag_s
            self.questions.serve(CLOCK, self._tell_time)
            self._registry.add_internal(ServiceId.API_TOKENS, self.api.tokens)
        self.api.tasks = Tasks(self.service_host("ASK"), self.questions)
        addressed.serve(self.api, self.questions, REQUESTS.values(), lambda: self.configuration.seal is not None)
        stops.serve(self.api, self.questions)
        self.qb = QbSessions(self.api, self)
        clients = Dismissal(self.context, self.cpg, self.quorum, self.votequorum, self.sessions, self.qb.sessions)
        self._shutdown = NodeShutdown(self.context, self.ring, self.cpg, self.votequorum, clients, self.reporter)
        self.disk: DiskFaults = DiskFaults(
            self.context, self.ring.core, self.files, self.voting, self._shutdown, self.reporter
        )

    def _make_cluster_versions(self) -> ClusterVersions:
        entries = self.api.entries
        assert entries is not None
        table = ClusterVersions(self.service_host("MAIN"), entries, __version__, lambda: self.configuration)
        entries.on_revised = table.member_changed
        self.ring.records.provide(capabilities.LAST_VERSIONS, lambda: table.entry(self.ring.core.membership.new_memb))
        return table

    def cluster_version(self) -> ClusterVersion | None:
        """Return the oldest release in the cluster, with the version of each program."""
        if self._cluster_versions is None:
            return None
        return self._cluster_versions.report()

    def _trusts_ring(self) -> bool:
        """Return whether questions may reach programs that run as root.

        Whoever can forge the ring's messages controls those anyway, but only on a host that keeps the shared files.
        """
        knet = self.context.configuration.transport.knet
        if self.encrypted_envelope is not None or (knet is not None and knet.hash != "none"):
            return True
        return any(member.nodeid == self.nodeid for member in self.cpg.members(FILES))

    def _fill_cmap(self) -> None:
        """Publish the services, the configuration and the statistics in the cmap, and watch it for changed settings."""
        context = self.context
        publish_services(self.cmap, self.services.values(), self.traffic)
        self.envelope.publish_defaults(self.cmap, round(context.configuration.totem.token_timeout_s * 1000))
        self.settings = LiveSettings(context, self.cmap, self.ring, self.votequorum, self._use_timing, self)
        self._reloads = Reloads(context, self.cmap, self.settings, self.reporter, self._activate, self.timeout_changes)
        self._reloads.publish(context.configuration)
        self._publish_runtime_keys()
        self._stalls = add_sources(self.cmap.statistics, self)

    # Shared state, documented in NodeContext and ServiceRegistry

    @property
    def configuration(self) -> Configuration:
        return self.context.configuration

    @configuration.setter
    def configuration(self, value: Configuration) -> None:
        self.context.configuration = value

    @property
    def now(self) -> float:
        return self.context.now

    @now.setter
    def now(self, value: float) -> None:
        self.context.now = value

    @property
    def clock_ahead_s(self) -> Callable[[], float]:
        return self.context.clock_ahead_s

    @clock_ahead_s.setter
    def clock_ahead_s(self, value: Callable[[], float]) -> None:
        self.context.clock_ahead_s = value

    @property
    def emit(self) -> Callable[[NodeEffect], bool | None]:
        return self.context.emit

    @property
    def started_at(self) -> float:
        return self.context.started_at

    @property
    def membership(self) -> RingMembership | None:
        return self.context.membership

    @property
    def together(self) -> tuple[NodeId, ...]:
        return self.context.latest_members

    @property
    def synchronizing(self) -> bool:
        return self.context.synchronizing

    @synchronizing.setter
    def synchronizing(self, value: bool) -> None:
        self.context.synchronizing = value

    @property
    def stale_joins(self) -> bool:
        return self.context.stale_joins

    @property
    def served(self) -> bool:
        return self.context.serving

    @served.setter
    def served(self, value: bool) -> None:
        self.context.serving = value

    @property
    def services(self) -> dict[int, Service]:
        return self._registry.published

    @property
    def refused(self) -> bool:
        return self._registry.needs_retry

    # Inputs

    def start(self, now: float) -> None:
        """Start the node and look for other nodes."""
        self.context.now = now
        local = self.context.configuration.local
        self.log(
            "notice",
            "MAIN",
            f"totemd {__version__} is starting; this is node {self.nodeid} ({local.name or local.address})",
        )
        for warning in self.context.configuration.warnings:
            self.log("warning", "CONFIG", str(warning))
        if self.reporter is not None:
            self.reporter.started()
        if self.votequorum is not None:
            self.votequorum.start()
        if self.standing is not None and self.changes is not None:
            self.standing.start(self.changes.active().text, self.changes.current())
        self.voting.start()
        self.envelope.start(now)
        self.envelope.start_ring_when_ready(self.ring.start, now)

    def receive_datagrams(self, datagrams: list[Datagram], now: float, *, exhausted: bool = True) -> None:
        """Handle a batch of received datagrams, already decrypted. `exhausted` means that no more are waiting in the
        sockets."""
        if now > self._expected_wakeup:
            self.ring.note_delay(now - self._expected_wakeup, now)
        if (
            now > self._expected_wakeup
            and now - self._expected_wakeup > self.context.configuration.totem.token_timeout_s / 2
            and not self.context.stale_joins
        ):
            self.context.stale_joins = True
            late = now - self._expected_wakeup
            self.log(
                "warning", "MAIN", f"this process was not scheduled for {late:.1f} s; ignoring stale join messages"
            )
            self._stalls.add(int((now + self.context.clock_ahead_s()) * 1000), late * 1000)
        self.context.now = now
        self.ring.check_lease(now)
        datagrams, at = arrange(datagrams), 0
        while at < len(datagrams):
            taken = self.ring.receive_plain_messages(datagrams, at, self.gate.senders, now)
            if taken:
                at += taken
                continue
            data, sender = datagrams[at]
            at += 1
            try:
                packet = self.gate.admit(data, sender)
            except BadPacket as error:
                self.gate.dropped[error.reason] += 1
                source = sender if isinstance(sender, str) else self.address_of(sender) or f"node {sender}"
                if error.reason != KEPT_OUT:
                    self.unlisted_peers.dropped(source, error.reason, str(error))
                    self.unlisted_peers.inspect(data, source, error.reason)
                self.log("debug", "TOTEM", f"datagram from {source} dropped: {error}")
                continue
            if packet is None:
                continue
            if isinstance(packet, Join):
                if self.context.stale_joins:
                    self.gate.dropped["join from before a pause"] += 1
                    continue
                if not packet.nodelist and not packet.is_leave:
                    self.nodelists.join_without_nodelist(packet.system_from)
                if packet.is_leave:
                    self.envelope.left(packet.system_from)
                else:
                    self.paths.peer(packet.system_from).sent_join(is_from_totemd=packet.is_from_totemd)
            self.ring.receive(packet, now)
            if self.context.stopping:
                self._shutdown.leave_if_ring_changes()
        if exhausted:
            self.context.stale_joins = False

    def receive_on_side_port(self, data: bytes, source: str, now: float) -> None:
        """Handle a datagram from the diagnostic UDP port ("side port"). Only pings and their replies are valid."""
        self.context.now = now
        opened = self.envelope.open_from_side_port(data, source, now)
        if opened is None or len(opened[0]) < HEADER_SIZE or opened[0][3] != PacketType.ECHO:
            self.gate.dropped["packet on the diagnostic port is not a ping or reply"] += 1
            return
        try:
            self.gate.admit(opened[0], opened[1])
        except BadPacket as error:
            self.gate.dropped[error.reason] += 1

    def use_token(self, now: float) -> None:
        """Send queued messages if the ring has a sequencer. Call after each batch of inputs."""
        if self.ring.core.sequencing.wanted:
            self.context.now = now
            self.ring.use_token(now)

    @property
    def sends_more(self) -> bool:
        """Whether messages are still queued, so that more multicasts may follow before the token is forwarded."""
        return self.ring.has_queued

    def next_deadline(self) -> float:
        """Return when `handle_timer` is next due: -inf for immediately, inf for never."""
        deadline = self.ring.next_deadline()
        if self.timers.next_deadline < deadline:
            deadline = self.timers.next_deadline
        own = self.envelope.next_deadline()
        if own < deadline:
            deadline = own
        self._expected_wakeup = deadline if deadline > self.context.now else self.context.now
        return deadline

    def has_all_up_to(self, seq: int) -> bool:
        """Return whether this node has received all of the ring's messages up to sequence number `seq`."""
        return seq <= self.ring.core.ordering.aru

    def handle_timer(self, now: float) -> None:
        """Run expired timers."""
        self.context.now = now
        self.ring.note_delay(now - self._expected_wakeup, now)
        self.ring.handle_timer(now)
        self.timers.run(now)
        if self.context.stopping:
            self._shutdown.leave_if_ring_changes()
        self.envelope.handle_timer(now)

    def set_time(self, now: float) -> None:
        """Advance the node's clock. Call this before using a service directly, as for a libqb request.

        The node may lose quorum as a result, if the other members have been silent for too long.
        """
        self.context.now = now
        self.ring.check_lease(now)

    def open_session(self, credentials: Credentials, now: float) -> Session:
        """Create a session for a client that has connected to totemd's own client socket (not libqb)."""
        self.context.now = now
        session = Session(credentials, self.api)
        self.sessions[session] = None
        if self.context.stopping:
            # The client would otherwise see a ring that this node has left.
            session.close("the daemon is stopping")
        return session

    def session_receive(self, session: Session, data: bytes, now: float) -> None:
        """Handle `data` from a client. If `data` is empty, resume handling its buffered input."""
        self.set_time(now)
        if data:
            session.receive(data)
        else:
            session.resume()

    def session_closed(self, session: Session, now: float) -> None:
        """Clean up after a client's connection has closed."""
        self.context.now = now
        self.sessions.pop(session, None)
        session.closed()

    def configuration_read(self, configuration: Configuration | str, now: float) -> None:
        """Finish a reload with the reread configuration file. If reading failed, `configuration` is the error text,
        and the running configuration is kept.
        """
        self.context.now = now
        self._reloads.read(configuration)

    def key_found(self, settings: KnetSettings, now: float) -> None:
        """Retry the packets that could not be decrypted, using the knet key that was just reread from disk."""
        self.context.now = now
        datagrams = self.envelope.key_found(settings, now)
        if datagrams:
            self.receive_datagrams(datagrams, now)

    def request_reload(self, done: ReloadDone) -> None:
        """Reload the configuration file, then call `done` with None or the error."""
        self._reloads.request(done)

    def configuration_checked(self, ident: bytes, configuration: Configuration | str | None, now: float) -> None:
        """Handle the result of validating a proposed corosync.conf. `ident` identifies the validation request.

        `configuration` is the parsed file, an error message, or None if the nodelist omits this node.
        """
        self.context.now = now
        if self.changes is not None:
            self.changes.configuration_checked(ident, configuration)

    def change_stored(self, ident: bytes, error: str | None, now: float) -> None:
        """Handle the completion of a disk write of the replicated configuration. `ident` identifies the write, and
        `error` is None if the data is durable.
        """
        self.context.now = now
        if self.changes is not None:
            # A stored vote to remove the witness must take effect before it is multicast.
            self.voting.review_witness()
            self.changes.change_stored(ident, error)
            self.voting.review_witness()

    @property
    def witness(self) -> WitnessService | None:
        """The service that asks the witness of a two-node cluster for its tie-breaking vote.

        None unless totemd manages corosync.conf, because only such clusters can have a witness.
        """
        return self.voting.witness

    def witness_answered(self, reply: Reply, now: float) -> None:
        """Handle a reply from the witness, the tie-breaker of a two-node cluster."""
        self.set_time(now)
        if self.witness is not None:
            self.witness.answered(reply)
        if self._cluster_versions is not None:
            self._cluster_versions.witness_answered(reply)

    def witness_failed(self, reason: str | StorageFault, now: float) -> None:
        """Handle a connection to the witness that could not be made or has broken."""
        self.set_time(now)
        if self.witness is not None:
            self.witness.failed(reason)
        if self._cluster_versions is not None:
            self._cluster_versions.witness_failed()

    def file_stored(self, name: str, ticket: int, error: str | None, now: float) -> None:
        """Handle the result of writing the state file `name`. `error` is None if the data is safely on disk.

        `ticket` is the number of the PersistFile request that asked for the write.
        """
        self.context.now = now
        self.files.stored(name, ticket, error)
        self.disk.note(name, error)

    def write_ended(self, name: str, error: str | None, now: float) -> None:
        """Record the result of writing the ring sequence number, or that the write of any state file is overdue."""
        self.context.now = now
        self.disk.note(name, error)

    def put_in_force(self, configuration: Configuration) -> str | None:
        """Make `configuration` the running configuration. Return None on success, or the reason why it was rejected."""
        return self._reloads.apply(configuration)

    def machine_answered(self, nodeid: NodeId, now: float, *, has_daemon: bool) -> None:
        """Record that the host of node `nodeid` answered a ping, and so is still up.

        `has_daemon` is false if the answer shows that no cluster daemon is running on that host.
        """
        self.context.now = now
        self.ring.machine_answered(nodeid, now, has_daemon=has_daemon)
        self.paths.peer(nodeid).host_answered(now, port_closed=not has_daemon)

    def interface_changed(self, *, up: bool, now: float) -> None:
        """Log that this node's IP address has disappeared (`up` is False) or come back (`up` is True).

        When the address comes back, also restart the membership protocol to find the other nodes.
        """
        # Losing the address does not by itself end the ring.
        self.context.now = now
        address = self.context.configuration.local.address
        if up:
            self.log("notice", "TOTEM", f"the address {address} is up again")
            if not self.envelope.delays_ring_start():
                self.ring.gather_again(Cause(CauseKind.ADDRESS_UP, (), (address,)), now)
        else:
            self.log(
                "err",
                "TOTEM",
                f"the address {address} is gone (interface down or address removed); this node is isolated",
            )
            if self.context.configuration.allows_address_changes:
                self.log("notice", "TOTEM", f"{address_advice(self.context.configuration.local)}; then restart totemd")

    def interface_carries(self, name: str, mtu_bytes: int, now: float) -> None:
        """Record the MTU of the network interface that the ring uses. Called at startup and whenever the MTU
        changes.
        """
        self.context.now = now
        self.mtu_exclusion.interface_carries(name, mtu_bytes)

    def stood_still(self, seconds: float, what: str, pressure: Mapping[str, float], now: float) -> None:
        """Record in the cluster history that the daemon was stalled for `seconds`.

        `what` describes the stall. `pressure` maps each resource, such as the CPU, to the percentage of the stall
        during which the host was short of that resource (Linux PSI).
        """
        self.context.now = now
        self.paths.stalled(seconds)
        if self.reporter is not None:
            self.reporter.stalled(seconds, what, pressure)

    def disk_looked_at(self, problem: str | None, now: float) -> None:
        """Record the result of a disk check. `problem` says why the disk is not writable; None means no problem."""
        self.context.now = now
        if self.reporter is not None:
            self.reporter.disk("room", problem)

    def effects_performed(self, now: float) -> None:
        """Tell the node that the ring sequence number is on disk, and that the IO queued behind that write is done."""
        self.context.now = now
        self.ring.effects_performed(now)

    def persist_failed(self, reason: str, now: float) -> None:
        """Leave the ring and exit because the next ring's number could not be written to disk. Continuing could
        reuse a ring id after a restart.
        """
        self.context.now = now
        self.disk.leave(f"the ring sequence number cannot be stored on disk: {reason}")

    def leave(self, now: float, reason: str = "asked to stop") -> None:
        """Begin a clean shutdown. When it is complete, the node emits `Exit` to end the process."""
        self.context.now = now
        self.shut_down(reason)

    # Interface for services and sessions

    def log(self, level: str, subsystem: str, text: str) -> None:
        """Queue a log line."""
        self.context.log(level, subsystem, text)

    def address_of(self, nodeid: NodeId) -> str | None:
        """Return the IP address of a node, or None if the node is not in the nodelist."""
        node = self.context.configuration.node(nodeid)
        return None if node is None else node.address

    @property
    def links(self) -> MonitoredLinks | None:
        """The up/down state of the links to other nodes. None unless the ring uses knet or redundant networks."""
        return self.envelope.monitored_links()

    def in_ring(self, nodeid: NodeId) -> bool:
        """Return whether a node is in the ring's latest regular membership."""
        return self.context.in_ring(nodeid)

    @property
    def has_quorum(self) -> bool:
        """Whether this node's ring has quorum.

        If no quorum provider is configured, quorum means a majority of the votes in the nodelist.
        """
        if self.votequorum is not None:
            return self.votequorum.quorate
        return self.voting.claims_quorum()

    def use_nodelist(self, configuration: Configuration, before: Configuration, *, at_once: bool) -> None:
        """Restrict ring membership to the nodes listed in `configuration`, which replaces `before`.

        If `at_once` is true, packets from removed nodes are rejected immediately. Otherwise, current members are still
        accepted until the next ring forms.
        """
        self.nodelists.apply(configuration, before, at_once=at_once)

    def multicast_to_services(self, message: bytes) -> bool:
        """Queue a service's message for multicast. Return False if the send queue is full.

        If the services are synchronizing after a membership change, the message is sent afterwards.
        """
        return self.groups.multicast(SERVICE_GROUP, message, after_sync=True)

    @property
    def nodelist(self) -> tuple[NodeId, ...]:
        """The ids of the configured nodes, in the order of corosync.conf."""
        return tuple(node.nodeid for node in self.context.configuration.nodes)

    @property
    def netmtu_bytes(self) -> int:
        """The maximum ring packet size: the configured netmtu minus any encryption overhead."""
        return self.ring.core.parameters.netmtu_bytes

    def ring_parameters(self, totem: TotemParameters) -> TotemParameters:
        """Return the configured ring parameters, adjusted for the encryption overhead in each datagram."""
        return self.envelope.ring_parameters(self.mtu_exclusion.parameters(totem))

    @property
    def sync_in_progress(self) -> bool:
        """Whether the services are still synchronizing their state after a membership change."""
        return self.context.synchronizing

    @property
    def cluster_name(self) -> str:
        return self.context.configuration.cluster_name

    @property
    def version(self) -> str:
        return __version__

    @property
    def queue_critical(self) -> bool:
        """Whether the send queue is nearly full."""
        return self.groups.queue_level is QueueLevel.CRITICAL

    @property
    def queue_ready(self) -> bool:
        """Whether clients may multicast now: the ring is not synchronizing, and the send queue is not nearly full."""
        return not self.context.synchronizing and self.groups.queue_level is not QueueLevel.CRITICAL

    def status(self) -> dict[str, object]:
        return status.status(self)

    def nodes(self) -> list[dict[str, object]]:
        return status.nodes(self)

    def stats(self) -> dict[str, object]:
        return metrics.stats(self)

    def metrics(self) -> list[dict[str, object]]:
        return metrics.described(self)

    def hosts(self, *, routine: bool = False) -> list[dict[str, object]]:
        return self.host_reports.results(routine=routine)

    def host_inspected(self, facts: Mapping[str, object], now: float) -> None:
        """Report the facts about this node's host, for which `HostReports.inspect` has asked."""
        self.context.now = now
        self.host_reports.inspected(facts)

    def link_matrix(self) -> list[dict[str, object]]:
        return self.beats.matrix()

    def flight_record(self) -> list[dict[str, object]]:
        return metrics.flight_record(self.ring, self.context.clock_ahead_s())

    def current_membership(self) -> RingMembership | None:
        return self.context.membership

    def subscribe_membership(self, listener: Listener) -> None:
        self._membership_listeners.append(listener)

    def unsubscribe_membership(self, listener: Listener) -> None:
        self._membership_listeners = [known for known in self._membership_listeners if known is not listener]

    @property
    def stopping(self) -> bool:
        """Whether clients have been told that this node is stopping. They receive nothing further."""
        return self.context.stopping

    @property
    def ended(self) -> bool:
        """Whether this node has left its ring and disconnected its clients."""
        return self.context.ended

    @property
    def client_count(self) -> int:
        """The number of clients connected to totemd's own client socket, not counting libqb clients."""
        return len(self.sessions)

    def shut_down(self, reason: str, *, status: int = 0, at_once: bool = False) -> None:
        """Shut the node down. Unless `at_once` is true, first tell the other members that it is leaving."""
        self._shutdown.shut_down(reason, status=status, at_once=at_once)

    # Callbacks from the groups layer

    def message_delivered(self, group: bytes, sender: NodeId, body: bytes) -> None:
        if group == SYNC_GROUP:
            self.sync.message_received(sender, body)
            return
        header = decode_service_header(body)
        self.traffic.received(header.service, header.function)
        service = self._registry.handlers.get(header.service)
        if service is not None:
            service.receive(header.function, sender, body)

    def messages_delivered(self, sender: NodeId, bodies: list[bytes]) -> bool:
        if not self.cpg.receive_mcasts(sender, bodies):
            return False
        self.traffic.received(_CPG, _CPG_MCAST, len(bodies))
        return True

    def members_departing(self, left: tuple[NodeId, ...]) -> None:
        self.cpg.members_departing(left)

    def membership_changed(self, change: RingMembership) -> None:
        self.context.synchronizing = True
        self.context.latest_members = change.members
        if change.kind is MembershipKind.REGULAR:
            self.context.membership = change
            self.gate.ring_formed()
            self.envelope.ring_formed()
            self.mtu_exclusion.ring_formed()
            self.beats.ring_formed(change)
            self.presence.ring_formed(change.members, change.joined)
            self.membership_at = self.context.now
            if self.standing is not None:
                self.standing.ring_formed()
        self.paths.membership_changed(change)
        if self.reporter is not None:
            self.reporter.membership_changed(change)
        self._registry.membership_changed(change)
        if self._cluster_versions is not None and change.kind is MembershipKind.REGULAR:
            self._cluster_versions.ring_formed(change.ring.seq)
        for listener in self._membership_listeners:
            listener.push(change)
        self.sync.membership_changed(change)
        if change.kind is MembershipKind.REGULAR:
            self.voting.ring_formed()
        self._sync_watchdog.watch()

    def token_sent(self) -> None:
        self.sync.token_sent()
        if (self._registry.needs_retry or self.api.waiting) and not self.context.synchronizing:
            self._retry()

    def waits_for_token(self) -> bool:
        return (
            self.context.synchronizing or self._registry.needs_retry or bool(self.api.waiting) or self.sync.in_progress
        )

    def _retry(self) -> None:
        """Retry the service messages that did not fit into the send queue. If room remains, wake waiting clients."""
        self._registry.retry_pending()
        if self.api.waiting and self.queue_ready:
            self.api.queue_became_ready()

    def _synchronized(self, ring: RingId) -> None:
        self.groups.synchronization_completed()
        self.context.synchronizing = False
        self.context.serving = True
        self._sync_watchdog.end()
        self.envelope.synchronized()
        self.nodelists.synchronized(self.context.members)
        self.timeout_changes.review_soon()
        for listener in self._membership_listeners:
            listener.push(Synchronized(ring))
        if self.reporter is not None:
            self.reporter.synchronized()
        self._retry()

    def _quorum_changed(self, view: QuorumView) -> None:
        if self.standing is not None:
            self.standing.quorum_changed(quorate=view.quorate)
        if self.context.stopping:
            return
        self.quorum.provider_changed(view)
        self.nodelists.quorum_changed()
        if self.reporter is not None:
            self.reporter.quorum_changed()

    def _taken_out(self) -> None:
        assert self.standing is not None
        self.standing.taken_out()
        self._shutdown.taken_out()

    def _failure_timeout_s(self) -> float:
        """Return how long this node can stall before the other members suspect it."""
        core = self.ring.core
        return core.detector.timing.timeout_s if core.detector.timeouts else core.parameters.token_timeout_s

    def _pause_must_hold(self) -> bool:
        # Users of libcpg, such as pacemaker and dlm, fence a node that leaves the ring.
        return self.cpg.has_library_clients

    def _pause_announced(self, nodeid: NodeId, seconds: int) -> None:
        if nodeid == self.nodeid and self.api.keepalives is not None:
            self.api.keepalives.pause_announced(seconds)
        if self.reporter is not None:
            self.reporter.pauses(nodeid, seconds)

    def _link_changed(self, link: Link, links: Collection[Link]) -> None:
        if self.reporter is not None:
            self.reporter.link_changed(link, links)

    def _activate(self, configuration: Configuration) -> None:
        """Apply a validated configuration's nodelist, Totem timeouts, client access rules and quorum settings."""
        self.context.configuration = configuration
        self.nodelists.configured(configuration)
        if configuration.allows_address_changes:
            for nodeid in self.context.members:
                self.cmap.publish_addresses(nodeid)
        self._use_timing(configuration.totem)
        self.access.settings = configuration.access
        if self.votequorum is not None:
            self.votequorum.reconfigure(configuration.quorum, configuration.votes if self.changes is not None else None)
        self.voting.review_witness()
        if self.standing is not None and self.changes is not None:
            self.standing.configured(self.changes.current())

    def _use_timing(self, totem: TotemParameters) -> None:
        self.ring.set_parameters(self.ring_parameters(totem))
        self.voting.store_bound(totem.silence_s)
        self.timeout_changes.configured()

    def _publish_runtime_keys(self) -> None:
        if self.votequorum is None:
            return
        for key, entry in self.votequorum.runtime_keys().items():
            self.cmap.publish(key, entry)
