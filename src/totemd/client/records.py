"""Replies and events of the native socket as typed records (protocol/, chapter "native socket").

Each `decode_<name>(value)` takes an unpacked message from the daemon and raises ProtocolError if its shape does not
match that chapter. Decoding follows the field definitions; `_decoding` has the rules for missing and unknown keys.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Annotated, Any, TypeAlias, TypeVar

from totemd.client._decoding import REQUIRED, IfEmpty, decode, decode_list, expect_map
from totemd.ids import NO_RING, NodeId, RingId
from totemd.measures import ConnectionUsage as ConnectionUsage
from totemd.measures import SlowClient as SlowClient
from totemd.naming import Mentions
from totemd.record import record, replace
from totemd.releases import ClusterVersion as ClusterVersion
from totemd.releases import ProgramVersion as ProgramVersion

Scalar: TypeAlias = "int | float | str | bytes"


@record
class Welcome:
    """The daemon's handshake reply to a new client. `incarnation` is a random id that changes on every start of the
    daemon.
    """

    version: str
    nodeid: NodeId
    cluster_name: str
    incarnation: Annotated[str, REQUIRED]
    features: tuple[str, ...] = ()
    """The names of the optional protocol features that this daemon supports.

    Examples are "quiet" (multicast without a reply) and "whisper" (unordered unicast).
    """
    user: str = ""
    """The user as whom totemd-files knows this client."""
    session: str = ""
    """The name that totemd-files has given this connection."""


@record
class NodeLink:
    """The status of one network link to a node. The local node's entry describes the local end of the link."""

    number: int
    address: str
    up: bool
    reason: str = ""
    """The reason why the link is down."""
    latency_ms: float | None = None
    mtu_bytes: int | None = None
    """The link's MTU in bytes, including packet headers. None if the link is down, and in the local node's own
    entry.
    """
    loss_percent: float | None = None
    """The percentage of roughly the last hundred pings that went unanswered."""
    heard_ago_s: float | None = None
    """Seconds since the last packet from the remote end."""


@record
class Hearing:
    """How well the local node and another member hear each other: latency, and packet loss in each direction.

    Members exchange these figures on every transport. A field is None until it is known.
    """

    latency_ms: float | None
    lost_from_percent: float | None
    """The percentage of packets lost from the other member to this node."""
    lost_to_percent: float | None
    """The percentage of packets lost from this node to the other member."""
    heard_ago_s: float
    asked_again: int
    """The number of message retransmissions that the remote node has requested since its daemon started."""
    clock_offset_s: float | None = None
    """How far the other member's wall clock is ahead of this node's; negative if it is behind."""
    clock_error_s: float | None = None
    """The largest possible error of `clock_offset_s`, in either direction."""
    latest_latency_ms: float | None = None
    """The last round trip. `latency_ms` is an average over minutes."""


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

    None for the local node, for non-members, and if any node of the ring runs corosync.
    """
    version: Annotated[str | None, IfEmpty(None)] = None
    """The totemd version that this member runs. None if it runs corosync or does not announce its version."""


@record
class Node:
    """A node that is in a nodelist or in the ring. `state` is "member", "dead", "leaving" or "never"."""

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
    """votequorum's counts: expected votes, highest expected votes, total votes and votes needed for quorum."""

    expected: int
    highest: int
    total: int
    quorum: int


@record
class ForcedVotes:
    """An administrator's override of the expected votes: the forced value, the configured value and the time left."""

    votes: int
    configured: int
    seconds_left: float
    timed: bool = True
    """Whether the override has a time limit. If it has none, `seconds_left` is 0.

    Overrides made with `totemctl expected` or corosync-quorumtool have none.
    """


@record
class RemovedNode:
    """A node that was permanently removed from the cluster. `version` is the config_version that removed it."""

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
    """The name of the cipher suite with which totemd or knet encrypts ("seals") packets. None if they are
    unencrypted.
    """
    joining: tuple[NodeId, ...]
    """The nodes that are still being added to the cluster: they are in the nodelist but have no votes yet."""
    removed: tuple[RemovedNode, ...]
    after_restart: tuple[str, ...] = ()
    """The settings that were changed in corosync.conf but take effect only when the daemon is restarted."""
    all_at_once: tuple[str, ...] = ()
    """The changed corosync.conf settings that need a full cluster restart: stop every daemon, then start them all.

    They are also listed in `after_restart`, with the settings for which a rolling restart is enough.
    """
    is_exposed: bool = False
    """Whether the ring is unencrypted without `secauth: off`. The store and the runner then do not start."""


@record
class Refusal:
    """Another node's reason for rejecting this node from its ring: a reason code, a description and a remedy."""

    nodeid: NodeId
    reason: str
    text: str
    remedy: str


@record
class ClusterWarning:
    """A warning about a problem in a running cluster: its kind, the affected nodes, and a text that says how to fix
    it.
    """

    kind: str
    """The kind of warning, such as "nodelist", "transport" or "options". More values may be added."""
    nodes: tuple[NodeId, ...]
    text: str
    problem: str = ""
    """The part of `text` that describes the problem."""
    remedy: str = ""
    """The part of `text` that says what to do, if there is one."""
    mentions: Mentions = ()
    """Where `text` refers to nodes: for each place its start, its end and the node ids."""


@record
class KeptOut:
    """This node's own decision to stay out of the cluster, for example because of an MTU problem.

    `remedy` tells the administrator what to fix. The node tries to join again in `again_in_s` seconds.
    """

    reason: str
    text: str
    remedy: str
    again_in_s: float


@record
class FailureTimeout:
    """The timeout after which an unreachable node is dropped from the ring, and where that setting comes from."""

    seconds: float
    """Seconds that a node may be unreachable before it is declared failed, as configured on the local node.

    0 turns off totemd's own failure detector, leaving only the token and consensus timeouts. It also turns off quorum
    leases, the rule that a member's vote counts only while the member keeps renewing it (see `QuorumLease`).
    """
    source: str
    """Where this node's failure timeout comes from. More values may be added.

    - "silence" or "token": the corosync.conf option of that name.
    - "managed": the default for a cluster whose configuration totemd replicates.
    - "managed_guest": the default for such a cluster when this node is a virtual machine.
    """
    ring_seconds: float | None
    """Seconds after which the ring declares an unreachable node failed: the longest timeout of any member.

    None if the ring relies on the token and consensus timeouts alone, for example because a member runs corosync. Such
    a ring has no `QuorumLease`.
    """
    failover_seconds: float
    """The time from a host failure until the other nodes start to install a ring without that host."""
    without_lease: tuple[NodeId, ...]
    """The members that do not use quorum leases, under which a vote counts only while its node keeps renewing it.

    They run corosync, or have turned off totemd's failure detector with `silence: 0` in
    corosync.conf. See `QuorumLease`.
    """
    pending: bool = False
    """Whether a changed timeout has yet to come into force. `ring_seconds` always shows the one that is in force."""


@record
class QuorumLease:
    """The status of this node's quorum leases, which keep two partitions from being quorate at once.

    A lease is a member's short-lived promise that its vote counts only in rings that include this node. Members renew
    their leases continually. When a lease expires, this node stops counting that member's vote.
    """

    granted_by: tuple[NodeId, ...]
    withheld_by: tuple[NodeId, ...]
    """The members of this ring whose votes do not count for quorum yet, because another partition may still count them.

    A member grants its vote to the other nodes for a short time (a lease). After a split, it waits for its grants to
    the unreachable nodes to expire, so that its vote never counts in two partitions at once.
    """
    own_vote_in_s: float
    """Seconds until this node's vote counts for quorum in the current ring, or 0 if there is no wait.

    A node grants its vote to the other nodes for a short time (a lease). After a split, it waits for its grants to the
    unreachable nodes to expire, so that its vote never counts in two partitions at once.
    """
    blocks_quorum: str = ""
    """A message that explains why this node is inquorate although its ring has enough votes, or "".

    A vote counts only while its member keeps confirming it to this node. The message is set only if quorum is missing
    because such confirmations are late or withheld.
    """
    mentions: Mentions = ()
    """Where `blocks_quorum` refers to nodes: for each place its start, its end and the node ids."""


@record
class QuarantinedNode:
    """A node that is excluded from the ring for network faults, until its links have stayed healthy for a test
    period.
    """

    nodeid: NodeId
    reason: str
    """The network fault for which the node is temporarily excluded from the ring. More values may be added.

    The values are "silent" (unreachable), "flapping", "loss", "delay", "mtu" (large packets are lost), "unicast"
    (unicast packets are lost), "cut" (no connectivity to some members), "slow_link" (too little bandwidth) and
    "overload" (its daemon is short of CPU time).
    """
    evidence: str
    """A description of the network measurements for which the node was excluded from the ring."""
    strikes: int
    """How often the node was recently excluded for network faults. Each time doubles its wait to rejoin, up to 300
    s.
    """
    since_s: float
    state: str
    """The excluded node's progress towards rejoining the ring.

    It is "waiting" during a back-off delay, then "probation" while its network connections are tested.
    """
    next_attempt_in_s: float
    probation_s: float
    """Seconds for which the node's network connections must test healthy before it may rejoin the ring."""
    mentions: Mentions = ()
    """Where `evidence` refers to nodes: for each place its start, its end and the node ids."""


@record
class Cause:
    """The machine-readable cause of a new ring. The protocol's chapter "Native socket" lists the values of `kind`."""

    kind: str
    nodes: tuple[NodeId, ...]


@record
class LastChange:
    """The reason for the last membership change and its age in seconds."""

    reason: str
    ring: Annotated[RingId, IfEmpty(NO_RING)]
    time_ago_s: float
    cause: Cause | None = None
    summary: str = ""
    """The short form of `reason`."""
    mentions: Mentions = ()
    """Where `summary` refers to nodes: for each place its start, its end and the node ids."""


@record
class ClientBacklog:
    """The number of bytes that the daemon has queued for one client but not yet sent."""

    name: str
    """The name that the client gave when it connected or, with corosync's libraries, its process name."""
    pid: int
    backlog_bytes: int


@record
class MemberDevice:
    """The state of the quorum device on another member, such as "voting". `Vitals.quorum_device` lists the values."""

    nodeid: NodeId
    state: str


@record
class Vitals:
    """The daemon's data for health checks: delivery progress, token delay, quorum device state and client queues."""

    delivered_seq: int
    """The sequence number of the last packet delivered in this ring."""
    pending_packets: int
    """The number of packets that wait to be sent or delivered."""
    waiting_for_all: bool
    """Whether wait_for_all currently blocks quorum."""
    quorum_device: str
    """The state of the quorum device: "none", "unregistered", "unresponsive", "not_voting" or "voting".

    More values may be added.
    """
    client_backlog_bytes: int
    """The output that is queued for all clients together."""
    client_backlogs: tuple[ClientBacklog, ...] = ()
    """Up to five clients with the most queued output, largest first."""
    token_overdue_s: float = 0.0
    """The time since this node last saw the token, minus the normal hold time of an idle ring."""
    member_devices: tuple[MemberDevice, ...] = ()


@record
class DiskUsage:
    """The file system that holds `path`. The free space is what users other than root may use."""

    path: str
    total_bytes: int
    free_bytes: int
    free_inodes: int | None = None


@record
class UnitFacts:
    """One of totemd's own systemd units."""

    name: str
    startup: str
    """One of "enabled", "disabled" or "masked"."""
    state: str
    """One of "running", "frozen" or "stopped"."""
    crashes: int = 0
    """How often it has crashed in the last ten minutes. Only the store and the service runner count that."""
    error: str = ""
    """Why it has just failed, unless it has come up since. Only the web UI reports that."""


@record
class FileFault:
    """A file that the daemon needs at its next start or change, and that is not as it should be.

    `kind` is one of "configuration_invalid", "configuration_not_loaded", "configuration_edited",
    "configuration_unwritable", "key_unusable", "key_changed", "identity", "versions_damaged", "state_unwritable",
    "state_read_only", "state_failing" and "state_missing". More may be added.
    """

    kind: str
    path: str
    error: str = ""


@record
class Shortage:
    """What one of totemd's programs cannot get on its host."""

    program: str
    resources: tuple[str, ...] = ()
    """Those of "memory", "tasks" and "file descriptors" that it was refused in the last 15 s."""
    lock_refusal: str = ""
    """Why it could not lock its memory, and how to allow that."""


@record
class NeighbourFault:
    """An entry for another node in the kernel's neighbour table (ARP or NDP) that may explain a network fault."""

    kind: str
    """Either "unanswered", or "crossed" if `interface` belongs to another link than `address`."""
    nodeid: NodeId
    address: str
    interface: str


@record
class HostFacts:
    """What a member's daemon has found on its host."""

    cpus: int
    cpu_percent: float
    """The use of all CPUs together in the last 30 to 60 s."""
    memory_bytes: int
    memory_available_bytes: int | None
    disks: tuple[DiskUsage, ...] = ()
    units: tuple[UnitFacts, ...] = ()
    """The daemon's unit comes first. Empty if systemd does not run the daemon."""
    faults: tuple[FileFault, ...] = ()
    slow_messages_s: float = 0.0
    """The time that the member's messages take, if they keep being slow; otherwise 0."""
    witness: "WitnessStatus | None" = None
    """The member's view of the witness."""
    connections: ConnectionUsage | None = None
    """The clients of the daemon's own socket."""
    shortages: tuple[Shortage, ...] = ()
    web_certificate_s: float | None = None
    """The time until the certificate of the running web UI expires; negative once it has."""
    conditions: "tuple[HistoryEvent, ...] | None" = None
    """The faults that only this member sees, each in the form of its history event."""
    shared_memory_error: str = ""
    """Why clients of corosync's libraries cannot get their buffers."""
    refused_client: str = ""
    """A client of these libraries that keeps being denied access, with the reason."""
    log_error: str = ""
    """Why the daemon could not open a log file."""
    neighbours: tuple[NeighbourFault, ...] = ()
    web_certificate_lifetime_s: int | None = None
    """The whole period for which the web UI's certificate is valid."""
    api_token_s: float | None = None
    """The time until the next API token expires, among those that were created for 30 days or more."""
    short_of_cpu: bool | None = None
    """Whether a lack of CPU time has delayed the daemon in the last 90 s."""
    slow_clients: tuple[SlowClient, ...] | None = None
    """The clients that read too slowly."""


@record
class HostReport:
    """A member's latest report. corosync makes none."""

    nodeid: NodeId
    age_s: float | None
    silent_s: float | None
    """For how long a new report has been due; None if this one is current."""
    host: HostFacts | None


@record
class MemberRecord:
    """What all members of the ring agree on about one member.

    Without the capability "record", the member runs corosync, and has no entries.
    """

    nodeid: NodeId
    capabilities: tuple[str, ...]
    entries: Mapping[str, bytes]
    """The daemon's entries, such as "version", and those of the member's clients, whose names contain a dot."""


@record
class LinkMeasurement:
    """The round-trip time between two members, and the loss from `sender` to `receiver`. None means unmeasured."""

    sender: NodeId
    receiver: NodeId
    latency_ms: float | None
    loss_percent: float | None


@record
class PathEvidence:
    """The results of the daemon's automatic network tests to another node, such as unicast, multicast and MTU.

    A field is None if it was not measured or the test was inconclusive.
    """

    nodeid: NodeId
    departure: str | None = None
    """The reason for the peer's departure from the ring, such as "left" or "crashed"."""
    absent_s: float | None = None
    """Seconds for which the node has been absent; None for a member."""
    heard_ago_s: float | None = None
    """Seconds since the last diagnostic ping or reply arrived from the peer's daemon.

    None if there has been none since the peer last left or joined the ring.
    """
    rounds: int = 0
    """The number of recent test rounds behind these results. Each round sends several pings to the peer."""
    answered_rounds: int = 0
    partial_rounds: int = 0
    """The number of test rounds in which the peer answered some, but not all, of three identical pings."""
    outages: int = 0
    dropouts: bool = False
    """Whether the node has dropped out of the ring as unreachable three times in 30 s."""
    round_trip_ms: float | None = None
    """The shortest round-trip time of the recent pings to the peer's daemon, in milliseconds."""
    unicast: bool | None = None
    """Whether the peer answers small unicast packets sent to its Totem UDP port."""
    full_size: bool | None = None
    reduced_mtu_bytes: int | None = None
    """knet's path MTU, if it has shrunk in the last ten minutes."""
    multicast: bool | None = None
    side_port: bool | None = None
    """Whether the peer's daemon answers on its diagnostic UDP port, which is separate from the Totem port."""
    sends_steadily: bool = False
    """Whether the peer's pings have kept arriving here since it last answered a ping from this node."""
    host: bool | None = None
    """Whether the peer's host sends ICMP replies. None if it never has, or if it responds only over TCP."""
    port_closed: bool = False
    prohibited: bool = False
    """Whether probes of the ring's port get an ICMP "administratively prohibited"."""
    stall_ms: int = 0
    """The duration of the peer daemon's latest stall, in milliseconds. 0 unless it has stalled repeatedly."""
    new_hardware_address: str | None = None
    """A MAC address, other than the node's known one, to which its IP address has recently resolved."""
    other_address: str | None = None
    """An IP address that is not in the nodelist, but has sent packets with the peer's node id."""
    duplicate: bool = False
    """Whether two daemons are using the peer's node id at the same time."""
    encrypts: bool | None = None
    """Set only if the peer and this node disagree on encryption: True if the peer encrypts, False if not."""
    answers_tcp: bool = False
    """Whether the peer's host answers over TCP. That is tested only while it sends no ICMP replies."""


@record
class WitnessStatus:
    """The local node's view of the witness, the third voter of a two-node cluster."""

    id: str
    address: str
    port: int
    state: str
    """The state of the witness as seen from this node.

    - "connecting": the witness has not answered yet.
    - "unreachable": the witness no longer answers.
    - "unknown": the witness has no record of this node.
    - "enrolling": the witness is being added to the cluster, or has yet to learn of this new node.
    - "ready": either node can continue if the other fails.
    - "holding": this node has the witness's vote.
    - "stale": this node cannot get the witness's vote, because its data may be out of date.
    - "refused": this node was removed, or another daemon runs as this node.
    - "retiring": the witness is being removed from the cluster.
    - "observer": this node has no vote, and does not contact the witness.
    """
    message: str
    """An explanation of `state` for users, with the fix if one is needed."""
    reachable: bool
    error: str
    """The reason why the witness is unreachable; empty otherwise."""
    holder: NodeId | None
    """The node that the witness was voting for when it was last contacted.

    None if its vote was not in use, because both nodes were up to date.
    """
    covers_files: bool
    """Whether the witness also keeps the shared files and locks available if one of the two nodes fails.

    This requires totemd-files on both nodes to have registered with the witness.
    """
    round_trip_s: float | None
    storage_fault: FileFault | None = None
    """Set if the state is "unreachable" because the witness cannot write its state directory.

    Its `kind` is "read_only", "full" or "unwritable".
    """
    sees_peer: bool = False
    """Whether the other node is known to be in contact with the witness, and therefore running."""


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
    """The expected, highest expected, total and quorum vote counts. All are 0 if no quorum provider is configured."""
    flags: tuple[str, ...]
    members: tuple[Member, ...]
    last_change: LastChange | None
    forced: ForcedVotes | None = None
    """An administrator's override of the expected votes, or None if there is none."""
    configuration: ConfigurationInForce | None = None
    """The active configuration."""
    refused_by: tuple[Refusal, ...] = ()
    warnings: tuple[ClusterWarning, ...] = ()
    kept_out: KeptOut | None = None
    """Why this node is staying out of the cluster by its own decision, such as an MTU problem. Normally None."""
    failure_timeout: FailureTimeout | None = None
    """How long a host may be unreachable before it is declared failed."""
    lease: QuorumLease | None = None
    """The state of the quorum leases: short, renewable grants by which members let this node count their votes.

    None if this ring does not use leases, so that votes count without a time limit, as in corosync.
    """
    quarantined: tuple[QuarantinedNode, ...] = ()
    excluded_by: tuple[NodeId, ...] = ()
    """Nodes that have quarantined this node, that is, temporarily refuse to let it rejoin their ring."""
    uptime_s: float | None = None
    """Seconds since the daemon started. None if the daemon does not report it."""
    sync_phase: str = ""
    """The step that service synchronization has reached after a membership change, such as "barrier cpg" or "idle"."""
    sync_waits_for: tuple[NodeId, ...] = ()
    """The members that service synchronization, which follows each membership change, is still waiting for."""
    vitals: Vitals | None = None
    """Measurements for the health checks."""
    paths: tuple[PathEvidence, ...] = ()
    """Probe results for absent nodes and suspect members. Empty in a healthy cluster."""
    witness: WitnessStatus | None = None
    """The state of the witness, the tie-breaker of a two-node cluster. None if the cluster has no witness."""
    quorum_overlap: str = ""
    """The reason why two partitions of this cluster could be quorate at once, or "" if they cannot.

    While it is set, highly available services do not fail over automatically.
    """
    service_runners: Mapping[str, NodeId] | None = None
    """Maps the instance id of each connected totemd-services process to the node on which it runs."""
    cluster_version: ClusterVersion | None = None
    """The oldest release in the cluster, which decides the features in use."""


def sees_peer(status: Status) -> bool:
    """Return whether a witness sees the other node running. No advice may then give up that node's data."""
    return status.witness is not None and status.witness.sees_peer


@record
class Membership:
    """An event that reports a change of the ring's membership.

    `kind` is "regular" or "transitional". A transitional membership lists only the nodes that move from the old ring to
    the new one together.
    """

    kind: Annotated[str, IfEmpty("regular")]
    ring: RingId
    members: tuple[NodeId, ...]
    joined: tuple[NodeId, ...]
    left: tuple[NodeId, ...]
    reason: str
    cause: Cause | None = None
    summary: str = ""
    """The short form of `reason`, in a regular membership."""
    mentions: Mentions = ()
    """Where `summary` refers to nodes: for each place its start, its end and the node ids."""


@record
class NodeState:
    """A node's id and its votequorum state: "member", "dead" or "leaving"."""

    nodeid: NodeId
    state: str


@record
class QuorumStatus:
    """An event that reports the ring's quorum state and vote counts. The state may be unchanged.

    While the daemon is frozen or unreachable, the client reports no quorum, no nodes and no votes.
    """

    quorate: bool
    ring: Annotated[RingId, IfEmpty(NO_RING)]
    expected_votes: int
    total_votes: int
    quorum: int
    nodes: tuple[NodeState, ...]


@record
class Reloaded:
    """The result of a cluster-wide configuration reload: the other nodes that rejected it or did not answer.

    This record is returned only if the reload succeeded on the local node.
    """

    refused: tuple[tuple[NodeId, str], ...]
    """The nodes that rejected their configuration file, each with its reason."""
    silent: tuple[NodeId, ...]
    """The nodes that did not report a result for the configuration reload."""


@record
class ExpectedVotes:
    """An event that reports a new value of the cluster's expected votes."""

    expected_votes: int


@record
class Synchronized:
    """An event that reports that all members of the new `ring` have synchronized their services, so multicasts
    resume.
    """

    ring: RingId


@record
class GroupMember:
    """One process in a process group."""

    nodeid: NodeId
    pid: int


@record
class GroupChange:
    """A process that joined or left a process group; `reason` is "join", "leave", "nodedown", "nodeup" or
    "procdown".
    """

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
    """A process group message that was sent only to the members on this node, outside the total order."""

    group: bytes
    nodeid: NodeId
    pid: int
    data: bytes


@record
class MembersChanged:
    """A change in a process group's membership, delivered in total order with its messages.

    If a node is lost with messages under way, its processes first move from `members` to `departing`. They may miss
    the messages that follow, and their own last messages may be among these. A later event has them in `left`.
    """

    group: bytes
    members: tuple[GroupMember, ...]
    joined: tuple[GroupChange, ...]
    left: tuple[GroupChange, ...]
    departing: tuple[GroupMember, ...] = ()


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
    """An event in the cluster history. `node` is the node that recorded it, and `number` is its sequence number
    there.
    """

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
    """A human-readable description of the cluster event."""
    details: Mapping[str, Any]
    """Structured details, whose keys depend on `kind`."""


@record
class DaemonRestarted:
    """An event that reports that the client has reconnected to the daemon, and may have missed events.

    `reason` says why the connection was lost. `previous` and `incarnation` are the ids of the daemon process before and
    after reconnecting. Equal ids mean that the daemon did not restart and only this connection was closed.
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
    """Return `value[name]` from a reply of the daemon, after checking that it is a list of dicts."""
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


def decode_hosts(value: object) -> tuple[HostReport, ...]:
    return decode_list(HostReport, value, "hosts")


def decode_member_records(value: object) -> tuple[MemberRecord, ...]:
    return decode_list(MemberRecord, value, "members")


def decode_link_matrix(value: object) -> tuple[LinkMeasurement, ...]:
    return decode_list(LinkMeasurement, value, "links")


def decode_group_members(value: object) -> tuple[GroupMember, ...]:
    return decode_list(GroupMember, value, "members")


def decode_groups(value: object) -> tuple[GroupInfo, ...]:
    return decode_list(GroupInfo, value, "groups")


def decode_cmap_list(value: object) -> tuple[CmapValue, ...]:
    return decode_list(CmapValue, value, "entries")


def decode_events(value: object) -> tuple[HistoryEvent, ...]:
    return decode_list(HistoryEvent, value, "events")


def decode_current(value: object) -> tuple[Membership | QuorumStatus, ...]:
    """Decode the initial membership and quorum state that the daemon sends to a new subscriber, and return it as
    events.
    """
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
    """Decode an event from the daemon into its record. Return None if this library does not know the event type
    `name`.
    """
    decoder = _EVENTS.get(name)
    return decoder(data) if decoder else None


def decode_reloaded(value: object) -> Reloaded:
    """Decode the daemon's reply to a configuration reload request."""
    refusals = decode_list(Refusal, value, "refused")
    return decode(Reloaded, value, refused=tuple((refusal.nodeid, refusal.reason) for refusal in refusals))


def nothing(value: object) -> None:
    """Ignore a reply's value. This is the decoder for requests that return no data."""


def as_map(value: object) -> dict[str, Any]:
    """Decode a reply that is passed to the caller as a plain map, such as `stats`."""
    return expect_map(value, "the reply")
