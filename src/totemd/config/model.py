"""The records that describe a validated corosync.conf to the rest of totemd.

Times are in seconds (`_s`), although the file uses milliseconds. Nothing here refers to the file's text except
`Configuration.entries`, the keys and values that populate the cmap.
"""

from enum import Enum
from typing import Final

from totemd.errors import printable
from totemd.ids import HASH_ONLY_SUFFIX as HASH_ONLY_SUFFIX
from totemd.ids import NodeId
from totemd.limits import NET_MTU_DEFAULT
from totemd.record import record

JOIN_PORT_DEFAULT = 5406
WITNESS_EXPECTED_VOTES: Final = 3
"""The expected votes of a cluster with a witness, even while one of its two nodes is being replaced."""

type CmapValue = int | float | str | bytes


class CmapType(Enum):
    """Types of cmap values, numbered as in corosync's cmap (client protocol and `cmap` messages)."""

    I8 = 1
    U8 = 2
    I16 = 3
    U16 = 4
    I32 = 5
    U32 = 6
    I64 = 7
    U64 = 8
    FLOAT = 9
    DOUBLE = 10
    STRING = 11
    BINARY = 12


@record
class CmapEntry:
    """The value and data type of one key in cmap, corosync's key-value database."""

    type: CmapType
    value: CmapValue


SYSLOG_FACILITIES: Final = {
    "kern": 0,
    "user": 1,
    "mail": 2,
    "daemon": 3,
    "auth": 4,
    "syslog": 5,
    "lpr": 6,
    "news": 7,
    "uucp": 8,
    "cron": 9,
    "authpriv": 10,
    "ftp": 11,
    **{f"local{number}": 16 + number for number in range(8)},
}
"""Facility codes by name (RFC 5424). Python's syslog module lacks some of them."""


@record
class NodeEntry:
    """One `nodelist.node` section. `addresses[0]` is ring0_addr as written, and `address` is its numeric form."""

    position: int
    nodeid: NodeId
    name: str | None
    addresses: tuple[str, ...]
    address: str
    quorum_votes: int = 1
    uuid: str | None = None
    """The uuid that identifies the node's host, as 32 lowercase hex digits; None unless `totemctl cluster` has
    assigned one.
    """
    public_key: bytes | None = None
    """The node's 32-byte X25519 public key."""
    votes_later: bool = False
    """Whether this is a newly added node that gets its votes only once it has entered the ring."""
    links: tuple[tuple[int, str], ...] = ()
    """The node's (link number, IP address) pairs, sorted by link number."""
    # Kept apart from the addresses, because a zone names an interface and is meaningful only on the node's own host.
    zones: tuple[tuple[int, str], ...] = ()
    """The IPv6 zones of the node's link-local addresses (eth0 in fe80::1%eth0), as (link number, zone) pairs."""
    replaced_in: int = 0
    """The configuration version in which the current host took the place of a dead one; 0 for the original host."""

    @property
    def bind_addresses(self) -> dict[int, str]:
        """The IP address to which the node binds its socket on each link, by link number, including any IPv6 zone
        (%eth0).
        """
        zones = dict(self.zones)
        return {number: f"{address}%{zones[number]}" if number in zones else address for number, address in self.links}


@record
class RemovedNode:
    """One `removed.node` section: a node that was permanently removed in configuration version `version`."""

    nodeid: NodeId
    name: str | None
    uuid: str | None
    version: int


@record
class SealSettings:
    """The cipher and key file with which udp or udpu packets are sealed, that is, encrypted and authenticated."""

    suite: str
    """The cipher: aes128, aes192, aes256 or chacha20."""
    keyfile: str


class TimeoutSource(Enum):
    """Where the timeout for declaring a node failed comes from: totem.silence, totem.token, or a built-in default.
    The values are reported to clients.
    """

    SILENCE = "silence"
    TOKEN = "token"
    MANAGED = "managed"
    MANAGED_GUEST = "managed_guest"


@record
class TotemParameters:
    """Timeouts and constants of the ring, derived as corosync derives them (corosync.conf(5), section totem)."""

    token_timeout_s: float = 3.0
    token_retransmit_timeout_s: float = 0.714
    token_hold_timeout_s: float = 0.561
    token_retransmits_before_loss_const: int = 4
    token_warning_percent: int = 75
    consensus_timeout_s: float = 3.6
    join_timeout_s: float = 0.05
    send_join_timeout_s: float = 0.0
    merge_timeout_s: float = 0.2
    downcheck_timeout_s: float = 1.0
    fail_recv_const_rotations: int = 2500
    seqno_unchanged_const_rotations: int = 30
    heartbeat_failures_allowed: int = 0
    max_network_delay_s: float = 0.05
    window_size_packets: int = 50
    max_messages_packets: int = 17
    miss_count_const_visits: int = 5
    netmtu_bytes: int = NET_MTU_DEFAULT
    cancel_token_hold_on_retransmit: bool = False
    direct_token: bool = True
    silence_s: float = 0.0
    """The failure timeout: how long a node may be unreachable before the others continue without it.

    0 turns off totemd's failure detector and quorum leases (time-limited votes). Only the token and consensus timeouts
    then apply, as in corosync.
    """
    silence_source: TimeoutSource = TimeoutSource.SILENCE
    limits_window: bool = False
    """Whether totem.window_size is written, and so is a maximum. Otherwise totemd may exceed corosync's default."""
    limits_messages: bool = False
    """The same for totem.max_messages."""
    token_for_libcpg: bool = False
    """Whether the token orders, despite `direct_token`, while a libcpg client of this node is in a group."""
    quarantine_wait_s: float = 0.0
    """The limit up to which a quarantined node's wait doubles. With 0, quarantines are short instead."""


class TransportKind(Enum):
    """The values of `totem.transport` that totemd supports."""

    UDP = "udp"
    UDPU = "udpu"
    KNET = "knet"


class LinkMode(Enum):
    """The values of `totem.link_mode`, which selects the links over which a packet is sent."""

    PASSIVE = "passive"
    ACTIVE = "active"
    RR = "rr"


@record
class LinkSettings:
    """The settings of one network link, from its `totem.interface` section."""

    number: int
    port: int
    ping_interval_s: float
    ping_timeout_s: float
    priority: int = 1
    pong_count: int = 2
    precision: int = 2048
    mtu_bytes: int = 0
    """The link's MTU from `knet_mtu`; 0 enables path MTU discovery."""
    mtu_interval_s: float = 30.0


@record
class KnetSettings:
    """The knet transport's settings from corosync.conf, such as links, encryption and compression.

    The nodelist is not included.
    """

    links: tuple[LinkSettings, ...]
    mode: LinkMode = LinkMode.PASSIVE
    cipher: str = "none"
    hash: str = "none"
    keyfile: str | None = None
    """The path of the key file; None if no key is used or the key is given inline as totem.key."""
    key: bytes = b""
    compression: str = "none"
    compression_threshold: int = 0
    compression_level: int = 0


@record
class TransportSettings:
    """The transport's network settings, with all names resolved to IP addresses. With knet, the address and port are
    those of the first link.
    """

    kind: TransportKind
    local_address: str
    """This node's IP address, including its IPv6 zone (%eth0) if corosync.conf gives one."""
    ipv6: bool
    # With udp, the source port is `port - 1`. With udpu, tokens are sent from `port` itself.
    port: int
    """The UDP port on which all packets arrive (mcastport)."""
    mcast_address: str | None
    """The multicast or broadcast address; None unless the transport is udp."""
    broadcast: bool
    ttl: int
    block_unlisted_ips: bool
    dscp: int = 0
    """The DSCP value in the IP header, which tells routers and switches how to prioritize datagrams (RFC 2474)."""
    links: tuple[LinkSettings, ...] = ()
    """The settings of each link of a udp or udpu ring with redundant networks. Empty with a single network, and with
    knet.
    """
    knet: KnetSettings | None = None
    """The settings of the knet transport; None for udp and udpu."""


class TieBreaker(Enum):
    """Which partition keeps quorum in an even split (`quorum.auto_tie_breaker_node`).

    NONE means that auto_tie_breaker is off.
    """

    NONE = 0
    LOWEST = 1
    HIGHEST = 2
    LIST = 3


@record
class WitnessSettings:
    """The section `quorum.witness`: a server outside the ring that casts the third vote of a two-node cluster."""

    ident: bytes
    """The random 16-byte id under which the witness keeps this cluster's record."""
    address: str
    port: int
    fingerprint: bytes
    """The SHA-256 hash of the witness's TLS certificate."""


@record
class QuorumSettings:
    """The effective quorum settings: the section `quorum` after applying the consistency rules of votequorum(5)."""

    provider: str | None = None
    """The quorum provider: "corosync_votequorum", or None if none is configured."""
    expected_votes: int = 1
    """The cluster's expected votes: quorum.expected_votes, or by default the sum of the nodelist's votes."""
    votes: int = 1
    """This node's own votes."""
    two_node: bool = False
    wait_for_all: bool = False
    last_man_standing: bool = False
    last_man_standing_window_s: float = 10.0
    tie_breaker: TieBreaker = TieBreaker.NONE
    tie_breaker_nodes: tuple[NodeId, ...] = ()
    # An ignored option still matters, because a node with a different nodelist may apply it.
    breaks_ties: bool = False
    """Whether corosync.conf sets auto_tie_breaker. True even if other settings cause the option to be ignored."""
    allow_downscale: bool = False
    expected_votes_tracking: bool = False
    device_model: str | None = None
    device_votes: int = 0
    uncast_votes: int = 0
    """The votes of a quorum device (qdevice) that cannot be used because its settings are invalid; normally 0.

    The device never casts these votes, but they still count towards the expected votes.
    """
    device_timeout_s: float = 10.0
    device_sync_timeout_s: float = 30.0
    witness: WitnessSettings | None = None


@record
class LogDestinations:
    """Where log lines are written: any of stderr, syslog and a log file."""

    to_stderr: bool
    to_syslog: bool
    to_logfile: bool
    logfile: str | None


@record
class LoggingSettings:
    """The log destinations and levels from the section `logging` of corosync.conf."""

    to_stderr: bool = True
    to_syslog: bool = True
    to_logfile: bool = False
    logfile: str | None = None
    level: str = "info"
    """Name of the least urgent syslog priority that is written ("emerg" ... "debug")."""
    syslog_facility: str = "daemon"
    timestamp: bool = True
    subsystems: tuple[tuple[str, str, str], ...] = ()
    """Log levels for individual subsystems, as (uppercase subsystem name, level for syslog and stderr, level for the
    log file).
    """
    places: tuple[tuple[str, LogDestinations], ...] = ()
    """Per-subsystem overrides of where log lines go, as (uppercase subsystem name, destinations)."""
    logfile_level: str = "info"
    """Name of the least urgent syslog priority that is written to the log file."""
    debug: bool = False
    """Whether logging.debug is on, so that debug lines are written whatever the configured log levels."""


@record
class SystemSettings:
    """The settings that totemd uses from the `system` section of corosync.conf."""

    state_dir: str | None = None
    qb_ipc: bool = True
    """Whether the daemon accepts connections from corosync's client libraries (libqb IPC)."""
    qb_ipc_type: str = "native"
    sched_rr: bool = True
    nice: int | None = None
    """The daemon's nice value from system.priority, used if real-time scheduling (sched_rr) is off. None keeps the
    inherited value.
    """
    busy_poll_us: int = 0
    """How many microseconds the daemon spins, waiting for input, before it goes to sleep."""


@record
class NamedAccount:
    """A user or group that a `uidgid` section of corosync.conf lists by name."""

    key: str
    """Either "uid" or "gid"."""
    name: str
    problem: str = ""
    """The error message if this host lacks the account."""


@record
class AccessSettings:
    """The ids of the users and groups that may use the daemon's client sockets, besides root and
    the daemon's own user."""

    uids: tuple[int, ...] = ()
    gids: tuple[int, ...] = ()
    reader_uids: tuple[int, ...] = ()
    """The ids of the users that have read-only access to the daemon."""
    reader_gids: tuple[int, ...] = ()
    """The ids of the groups that have read-only access to the daemon."""
    alerts_uid: int | None = None
    """The uid of the user totemd-alerts, which runs the alert service with read-only access; None if this host has
    no such user.
    """
    application_uids: tuple[int, ...] = ()
    """The ids of the users that may also use process groups and elections."""
    application_gids: tuple[int, ...] = ()
    application_groups: tuple[bytes, ...] = ()
    """The process groups that the configuration opens to applications."""
    named_accounts: tuple[NamedAccount, ...] = ()
    """The names in a managed cluster's `uidgid` sections, without those of this host's uidgid.d."""


@record
class ConfigWarning:
    """A warning about a line that is accepted but ignored or questionable, with advice on what to do."""

    file: str
    line: int
    key: str
    text: str
    grants_no_access: bool = False
    """Whether the line lists a user or group that this host lacks."""

    def __str__(self) -> str:
        place = f"{self.file}:{self.line}: " if self.line else f"{self.file}: "
        return printable(f"{place}{self.key}: {self.text}")


@record
class Configuration:
    """All of a node's settings, parsed from corosync.conf and validated."""

    file: str
    cluster_name: str
    config_version: int
    nodes: tuple[NodeEntry, ...]
    local: NodeEntry
    totem: TotemParameters
    transport: TransportSettings
    quorum: QuorumSettings
    logging: LoggingSettings
    system: SystemSettings
    access: AccessSettings
    entries: dict[str, CmapEntry]
    """The cmap keys and values of this configuration, including derived keys such as nodelist.local_node_pos."""
    warnings: tuple[ConfigWarning, ...]
    lines: tuple[tuple[str, int], ...] = ()
    """The line number in the configuration file at which each cmap key is set, as (key, line) pairs."""
    cluster_id: bytes | None = None
    """The cluster's 16-byte id. Set only if totemd itself distributes corosync.conf to the nodes."""
    seal: SealSettings | None = None
    """The encryption settings for udp and udpu. None if the ring is unencrypted or uses knet, which has its own."""
    removed: tuple[RemovedNode, ...] = ()
    after_restart: tuple[str, ...] = ()
    """The configuration keys that a reload changed, but whose new values take effect only when the daemon restarts."""
    all_at_once: tuple[str, ...] = ()
    """The reloaded configuration keys whose new values take effect only when all nodes restart together.

    This is a subset of `after_restart`.
    """
    join_port: int = JOIN_PORT_DEFAULT
    """The TCP port to which a new host connects to join the cluster (`totemctl cluster join`)."""
    token_node_count: int = 0
    """The `nodes` in the formula for the effective token timeout: token + (nodes - 2) * token_coefficient."""
    # They apply only to proposals. A configuration that the cluster has already committed is used regardless.
    objections: tuple[str, ...] = ()
    """The reasons why this host rejects this configuration when it is proposed as the cluster's new corosync.conf.

    An example is a log file at a path to which this host does not allow writing.
    """
    # The objection is ignored if the change may already have been committed.
    witness_objection: str = ""
    """Why this node rejects the `quorum.witness` settings of this proposed configuration; "" if it accepts them."""

    def node(self, nodeid: NodeId) -> NodeEntry | None:
        """Return the nodelist entry for `nodeid`, or None."""
        return next((node for node in self.nodes if node.nodeid == nodeid), None)

    @property
    def allows_address_changes(self) -> bool:
        """Whether a listed node's address may change while the ring runs.

        This needs a replicated configuration, so that all nodes switch together, and encryption, which identifies a
        packet's sender independently of its address.
        """
        return self.cluster_id is not None and self.seal is not None

    @property
    def is_exposed(self) -> bool:
        """Whether the ring is unencrypted, although the file does not say `secauth: off`.

        `crypto_cipher: none` is no consent, because the file that Debian ships has it.
        """
        knet = self.transport.knet
        if self.seal is not None or (knet is not None and knet.cipher != "none"):
            return False
        secauth = self.entries.get("totem.secauth")
        return secauth is None or secauth.value == "on"

    @property
    def uses_several_networks(self) -> bool:
        """Whether the ring uses a transport that can fail over between several networks.

        knet always counts, even with one link. udp and udpu count only if they are encrypted and have at least two
        links.
        """
        return self.transport.knet is not None or (self.seal is not None and len(self.transport.links) > 1)

    @property
    def votes(self) -> dict[NodeId, int]:
        """The votes of every node of the nodelist."""
        return {node.nodeid: node.quorum_votes for node in self.nodes}

    @property
    def voter_keys(self) -> dict[NodeId, bytes]:
        """The public key of every node that has a vote. The key is empty if the nodelist gives none."""
        return {node.nodeid: node.public_key or b"" for node in self.nodes if node.quorum_votes}
