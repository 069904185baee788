"""What a checked corosync.conf means: the records that the rest of totemd reads.

Times are seconds (`_s`) although the file has milliseconds. Nothing here refers to the file's text except
`Configuration.entries`, the key/value image that becomes the cmap.
"""

from enum import Enum
from typing import Final, TypeAlias

from totemd.ids import NodeId
from totemd.limits import NET_MTU_DEFAULT
from totemd.record import record

JOIN_PORT_DEFAULT = 5406

CmapValue: TypeAlias = int | float | str | bytes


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
    """One typed cmap value."""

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
    """One `nodelist.node` section. `addresses[0]` is ring0_addr as written; `address` is it resolved (numeric)."""

    position: int
    nodeid: NodeId
    name: str | None
    addresses: tuple[str, ...]
    address: str
    quorum_votes: int = 1
    uuid: str | None = None
    """Of a managed cluster's node: 32 hex digits, in small letters."""
    public_key: bytes | None = None
    """X25519, 32 bytes."""
    votes_later: bool = False
    """It joins: it has no vote until it has been a member."""
    links: tuple[tuple[int, str], ...] = ()
    """Of transport knet: the numbers of its links, ascending, each with the node's numeric address there."""
    zones: tuple[tuple[int, str], ...] = ()
    """Link numbers with the interface that the file names after a link-local address (fe80::1%eth0). A zone has a
    meaning only on the node's own host, so `address` and `links` never have one."""

    @property
    def bind_addresses(self) -> dict[int, str]:
        """The addresses by link number for the node's own sockets: with their zones."""
        zones = dict(self.zones)
        return {number: f"{address}%{zones[number]}" if number in zones else address for number, address in self.links}


@record
class RemovedNode:
    """One `removed.node` section: a node that was taken out for good in configuration version `version`."""

    nodeid: NodeId
    name: str | None
    uuid: str | None
    version: int


@record
class SealSettings:
    """How the ring's datagrams are sealed."""

    suite: str
    """aes128, aes192, aes256 or chacha20."""
    keyfile: str


class TimeoutSource(Enum):
    """Where the failure timeout comes from. Clients see the values."""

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
    """The failure timeout: how long a node may be silent before the others go on without it. 0: there is no failure
    detector and no quorum lease, and the token and consensus timeouts decide as in corosync."""
    silence_source: TimeoutSource = TimeoutSource.SILENCE


class TransportKind(Enum):
    """`totem.transport` as far as totemd speaks it."""

    UDP = "udp"
    UDPU = "udpu"
    KNET = "knet"


class LinkMode(Enum):
    """`totem.link_mode`: over which of its links a node gets a packet."""

    PASSIVE = "passive"
    ACTIVE = "active"
    RR = "rr"


@record
class LinkSettings:
    """One link of transport knet: section `totem.interface` with its number."""

    number: int
    port: int
    ping_interval_s: float
    ping_timeout_s: float
    priority: int = 1
    pong_count: int = 2
    precision: int = 2048
    mtu_bytes: int = 0
    """`knet_mtu`; 0: it is found out."""
    mtu_interval_s: float = 30.0


@record
class KnetSettings:
    """What transport knet needs besides the nodelist."""

    links: tuple[LinkSettings, ...]
    mode: LinkMode = LinkMode.PASSIVE
    cipher: str = "none"
    hash: str = "none"
    keyfile: str | None = None
    """None: there is no key, or `key` has it."""
    key: bytes = b""
    compression: str = "none"
    compression_threshold: int = 0
    compression_level: int = 0


@record
class TransportSettings:
    """Where datagrams go. All addresses are numeric."""

    kind: TransportKind
    local_address: str
    """With the zone, if the file gives one for a link-local address."""
    ipv6: bool
    port: int
    """mcastport: everything is received here and sent from one below (udp) or from here (udpu's tokens)."""
    mcast_address: str | None
    """None for udpu."""
    broadcast: bool
    ttl: int
    block_unlisted_ips: bool
    dscp: int = 0
    """Of the datagrams' IP headers: how routers and switches are to treat them (RFC 2474)."""
    links: tuple[LinkSettings, ...] = ()
    """Of a managed ring on several networks, all of them."""
    knet: KnetSettings | None = None
    """Of transport knet alone; the fields above are then those of its first link."""


class TieBreaker(Enum):
    """`quorum.auto_tie_breaker_node`; NONE when the option is off."""

    NONE = 0
    LOWEST = 1
    HIGHEST = 2
    LIST = 3


@record
class QuorumSettings:
    """Section `quorum` after the consistency rules of votequorum(5)."""

    provider: str | None = None
    """None, or "corosync_votequorum"."""
    expected_votes: int = 1
    """Given, or the sum of the nodelist's votes."""
    votes: int = 1
    """This node's own."""
    two_node: bool = False
    wait_for_all: bool = False
    last_man_standing: bool = False
    last_man_standing_window_s: float = 10.0
    tie_breaker: TieBreaker = TieBreaker.NONE
    tie_breaker_nodes: tuple[NodeId, ...] = ()
    breaks_ties: bool = False
    """auto_tie_breaker is set, obeyed or not: that depends on the votes, and others may count other votes."""
    allow_downscale: bool = False
    expected_votes_tracking: bool = False
    device_model: str | None = None
    device_votes: int = 0
    uncast_votes: int = 0
    """Of a quorum device that cannot be used; they are expected all the same."""
    device_timeout_s: float = 10.0
    device_sync_timeout_s: float = 30.0


@record
class LogPlaces:
    """Where lines go."""

    to_stderr: bool
    to_syslog: bool
    to_logfile: bool
    logfile: str | None


@record
class LoggingSettings:
    """Section `logging`, without logger_subsys."""

    to_stderr: bool = True
    to_syslog: bool = True
    to_logfile: bool = False
    logfile: str | None = None
    level: str = "info"
    """Name of the least urgent syslog priority that is written ("emerg" ... "debug")."""
    syslog_facility: str = "daemon"
    timestamp: bool = True
    subsystems: tuple[tuple[str, str, str], ...] = ()
    """Upper-cased names with what `level` and `logfile_level` are for their lines."""
    places: tuple[tuple[str, LogPlaces], ...] = ()
    """Of subsystems, by upper-cased name, whose lines go elsewhere."""
    logfile_level: str = "info"
    """The same as `level` for the log file, which has a priority of its own."""
    debug: bool = False
    """Write debug lines, whatever `level` and `logfile_level` say."""


@record
class SystemSettings:
    """Section `system` as far as totemd acts on it."""

    state_dir: str | None = None
    qb_ipc: bool = True
    """Whether corosync's client libraries are served."""
    qb_ipc_type: str = "native"
    sched_rr: bool = True
    nice: int | None = None
    """`priority`, for when sched_rr is off or not permitted; None: as started."""
    busy_poll_us: int = 0
    """For how long after each input the daemon keeps its processor, waiting for the next."""


@record
class AccessSettings:
    """Users and groups (numeric) besides root and the daemon's own that may use the sockets."""

    uids: tuple[int, ...] = ()
    gids: tuple[int, ...] = ()
    reader_uids: tuple[int, ...] = ()
    reader_gids: tuple[int, ...] = ()
    """Readers: they may look, and change nothing."""
    alerts_uid: int | None = None
    """The one among them who tells alerts, if this machine has that user."""


@record
class ConfigWarning:
    """A line of the file that is accepted but not obeyed, or doubtful, and what to do about it."""

    file: str
    line: int
    key: str
    text: str

    def __str__(self) -> str:
        place = f"{self.file}:{self.line}: " if self.line else f"{self.file}: "
        return f"{place}{self.key}: {self.text}"


@record
class Configuration:
    """A whole, checked configuration."""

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
    """The cmap keys that the file yields, including computed ones (nodelist.local_node_pos ...)."""
    warnings: tuple[ConfigWarning, ...]
    lines: tuple[tuple[str, int], ...] = ()
    """Which line of `file` gave which key of `entries`."""
    cluster_id: bytes | None = None
    """16 bytes; None: the cluster is not managed, its configuration is kept alike by hand."""
    seal: SealSettings | None = None
    """None: datagrams are neither secret nor authenticated."""
    removed: tuple[RemovedNode, ...] = ()
    after_restart: tuple[str, ...] = ()
    """Keys to which the file, read again since the start, gives values that wait for the next start."""
    all_at_once: tuple[str, ...] = ()
    """Those among them that a node must not change alone."""
    join_port: int = JOIN_PORT_DEFAULT
    """TCP, where nodes with a ticket knock."""
    token_node_count: int = 0
    """How many nodes token_coefficient counts."""
    objections: tuple[str, ...] = ()
    """Why this machine does not agree to have it in force in a managed cluster. What the others have decided holds
    all the same."""

    def node(self, nodeid: NodeId) -> NodeEntry | None:
        """The nodelist's entry of `nodeid`, if it has one."""
        return next((node for node in self.nodes if node.nodeid == nodeid), None)

    @property
    def uses_several_networks(self) -> bool:
        """Whether the ring goes on while this node lacks its address on the first one. An open ring uses no other."""
        return self.transport.knet is not None or (self.seal is not None and len(self.transport.links) > 1)

    @property
    def votes(self) -> dict[NodeId, int]:
        """The votes of every node of the nodelist."""
        return {node.nodeid: node.quorum_votes for node in self.nodes}
