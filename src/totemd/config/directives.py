"""Lists every setting in corosync.conf(5) and votequorum(5), with its type, default and allowed values."""

from totemd.config.model import SYSLOG_FACILITIES, CmapType
from totemd.config.schema import INTEGER_RANGES, Directive, Reload, Schema, Status
from totemd.limits import LINKS_MAX
from totemd.record import replace

_KNET_NOTE = "only transport knet uses this setting; remove it"
_HASH_NOTE = (
    "no hash is needed: every supported cipher also authenticates (AES-GCM, ChaCha20-Poly1305); remove this setting"
)
_NOZZLE_NOTE = (
    "totemd does not create a nozzle interface; remove the nozzle section (ignored with udp and udpu, "
    "rejected with knet)"
)
_OLD_NOTE = "this setting has had no effect since corosync 3; remove it"
_YES_NO = ("yes", "no")
_PRIORITIES = ("alert", "crit", "debug", "emerg", "err", "info", "notice", "warning")
_PRIORITY_ALIASES = (("error", "err"), *((word, word) for word in _PRIORITIES))
# Class selectors (RFC 2474), assured forwarding (RFC 2597), expedited forwarding (RFC 3246), and hexadecimal numbers.
_DSCP_NAMES = {
    **{f"cs{level}": 8 * level for level in range(8)},
    **{f"af{level}{drop}": 8 * level + 2 * drop for level in range(1, 5) for drop in range(1, 4)},
    "ef": 46,
    **{f"0x{number:0{width}x}": number for number in range(64) for width in (1, 2)},
}
"""The DSCP value for each name that totem.ip_dscp accepts."""
_UDP = ("udp",)
_EFFECTIVE = Reload.EFFECTIVE
_RESTART = Reload.RESTART
_TOGETHER = Reload.TOGETHER


def _integer(
    section: str,
    key: str,
    default: str,
    reload: Reload,
    kind: CmapType = CmapType.U32,
    span: tuple[int, int] | None = None,
    transports: tuple[str, ...] = ("udp", "udpu", "knet"),
) -> Directive:
    low, high = span or INTEGER_RANGES[kind]
    return Directive(section, key, kind, default, low, high, transports=transports, reload=reload)


def _text(
    section: str,
    key: str,
    default: str,
    reload: Reload,
    choices: tuple[str, ...] = (),
    transports: tuple[str, ...] = ("udp", "udpu", "knet"),
    otherwise: str = "",
    by_commands: bool = False,
    aliases: tuple[tuple[str, str], ...] = (),
) -> Directive:
    return Directive(
        section,
        key,
        CmapType.STRING,
        default,
        choices=choices,
        otherwise=otherwise,
        transports=transports,
        reload=reload,
        by_commands=by_commands,
        aliases=aliases,
    )


def _ignored(
    section: str,
    key: str,
    default: str,
    note: str,
    kind: CmapType = CmapType.STRING,
    choices: tuple[str, ...] = (),
    harmless: tuple[str, ...] = (),
    status: Status = Status.IGNORED,
) -> Directive:
    low, high = INTEGER_RANGES.get(kind, (0, 0))
    return Directive(
        section,
        key,
        kind,
        default,
        low,
        high,
        choices,
        status=status,
        harmless=harmless,
        note=note,
        reload=Reload.EFFECTIVE,
    )


def _knet(
    section: str,
    key: str,
    default: str,
    kind: CmapType = CmapType.STRING,
    choices: tuple[str, ...] = (),
    harmless: tuple[str, ...] = (),
    note: str = _KNET_NOTE,
) -> Directive:
    return _ignored(section, key, default, note, kind, choices, harmless, Status.BY_KNET)


def _flag(key: str, reload: Reload, default: str = "0") -> Directive:
    return _integer("quorum", key, default, reload, CmapType.U8)


_TOTEM_TIMES = tuple(
    _integer("totem", key, default, _EFFECTIVE)
    for key, default in (
        ("token", "3000 ms"),
        ("token_coefficient", "650 ms"),
        ("token_retransmits_before_loss_const", "4"),
        ("token_retransmit", "token / (token_retransmits_before_loss_const + 0.2)"),
        ("hold", "0.8 * token_retransmit - 10 ms"),
        ("join", "50 ms"),
        ("send_join", "0 ms"),
        ("consensus", "1.2 * token"),
        ("merge", "200 ms"),
        ("downcheck", "1000 ms"),
        ("fail_recv_const", "2500"),
        ("seqno_unchanged_const", "30"),
        ("heartbeat_failures_allowed", "0 (off)"),
        ("max_network_delay", "50 ms"),
        ("window_size", "50"),
        ("max_messages", "17"),
        ("miss_count_const", "5"),
    )
)

_TOTEM = (
    _integer("totem", "version", "none; this key is required", _RESTART, span=(2, 2)),
    _text("totem", "transport", "knet", _TOGETHER, ("udp", "udpu", "knet")),
    _text("totem", "cluster_name", "none", _TOGETHER),
    _integer("totem", "config_version", "0", _EFFECTIVE, CmapType.U64),
    _integer("totem", "files_above", "0", _EFFECTIVE, CmapType.U64, (0, 2**62)),
    _ignored("totem", "nodeid", "none", "deprecated and has no effect; set nodeid in nodelist.node", CmapType.U32),
    _text("totem", "clear_node_high_bit", "no", _RESTART, _YES_NO, otherwise="no"),
    _knet("totem", "crypto_model", "nss", choices=("nss", "openssl", "gcrypt")),
    _text(
        "totem",
        "crypto_cipher",
        "aes256 if secauth is on or cluster_id is set; otherwise none",
        _TOGETHER,
        ("none", "aes128", "aes192", "aes256", "chacha20"),
    ),
    _knet(
        "totem",
        "crypto_hash",
        "none; sha256 with secauth: on",
        choices=("none", "md5", "sha1", "sha256", "sha384", "sha512"),
        harmless=("none",),
        note=_HASH_NOTE,
    ),
    # corosync treats anything but "on" as off. Reject yes, true and 1, whose authors expect encryption.
    _text("totem", "secauth", "off", _TOGETHER, ("on", "off", "no"), aliases=(("false", "off"), ("0", "off"))),
    _text("totem", "keyfile", "/etc/corosync/authkey", _RESTART),
    _knet("totem", "key", "none", note="the key must be in the file named by totem.keyfile; remove totem.key"),
    _text(
        "totem",
        "cluster_id",
        "no cluster id, which means that totemd does not replicate corosync.conf between the nodes",
        _TOGETHER,
        by_commands=True,
    ),
    _text("totem", "cluster_uuid", "none; only the pcs tool uses this setting", _EFFECTIVE, by_commands=True),
    _integer("totem", "join_port", "5406", _EFFECTIVE, CmapType.U16, (1, 65535)),
    _text("totem", "ip_version", "ipv4 (udp), ipv6-4 (else)", _TOGETHER, ("ipv4", "ipv6", "ipv4-6", "ipv6-4")),
    _knet("totem", "link_mode", "passive", choices=("passive", "active", "rr"), harmless=("passive",)),
    replace(
        _integer("totem", "ip_dscp", "0", _RESTART, CmapType.U8, (0, 63)),
        aliases=tuple((name, str(number)) for name, number in _DSCP_NAMES.items()),
        aliases_text="a name: cs0 to cs7, af11 to af43, ef",
    ),
    _integer("totem", "netmtu", "1500 bytes; 1497 over IPv6; 65536 with knet", _RESTART),
    _ignored("totem", "threads", "0", _OLD_NOTE, CmapType.U32, harmless=("0",)),
    _ignored(
        "totem",
        "rrp_mode",
        "none",
        "this setting has had no effect since corosync 3; for redundant networks, use transport knet and link_mode",
        harmless=("none",),
    ),
    *(
        _ignored("totem", key, "none", _OLD_NOTE, harmless=("none",))
        for key in (
            "vsftype",
            "crypto_type",
            "crypto_accept",
            "rrp_problem_count_timeout",
            "rrp_problem_count_threshold",
            "rrp_problem_count_mcast_threshold",
            "rrp_token_expired_timeout",
            "rrp_autorecovery_check_timeout",
        )
    ),
    *_TOTEM_TIMES,
    _integer("totem", "token_warning", "75 %", _EFFECTIVE, span=(0, 100)),
    _knet("totem", "knet_pmtud_interval", "30 s", CmapType.U32),
    _knet("totem", "knet_mtu", "0 (automatic)", CmapType.U32),
    _knet(
        "totem",
        "knet_compression_model",
        "none",
        choices=("none", "zlib", "lz4", "lz4hc", "lzo2", "lzma", "bzip2", "zstd"),
        harmless=("none",),
    ),
    _knet("totem", "knet_compression_threshold", "0", CmapType.U32),
    _knet("totem", "knet_compression_level", "0", CmapType.I32),
    _text("totem", "block_unlisted_ips", "yes", _EFFECTIVE, _YES_NO, otherwise="yes"),
    _text("totem", "cancel_token_hold_on_retransmit", "no", _EFFECTIVE, _YES_NO, otherwise="no"),
    _text("totem", "direct_token", "auto", _EFFECTIVE, ("auto", *_YES_NO)),
    _integer(
        "totem",
        "silence",
        "silence equals the token timeout; but if totemd replicates corosync.conf and token is not set, "
        "silence is 1000 ms (5000 ms on a virtual machine)",
        _EFFECTIVE,
        span=(0, 60000),
    ),
    _integer("totem", "quarantine_wait", "300000 if totemd replicates corosync.conf, otherwise 0", _EFFECTIVE),
)

_INTERFACE = (
    _integer("totem.interface", "linknumber", "0", _RESTART, CmapType.U8, (0, LINKS_MAX - 1)),
    _ignored(
        "totem.interface",
        "ringnumber",
        "0",
        "this setting has had no effect since corosync 3; use linknumber instead",
        harmless=("0",),
    ),
    _text("totem.interface", "bindnetaddr", "this node's ring0_addr", _RESTART, transports=_UDP),
    _text("totem.interface", "mcastaddr", "derived from totem.cluster_name", _TOGETHER, transports=_UDP),
    _text("totem.interface", "broadcast", "no", _TOGETHER, _YES_NO, transports=_UDP, otherwise="no"),
    _integer(
        "totem.interface", "mcastport", "port 5405; with knet, link N uses port 5405 + N", _TOGETHER, CmapType.U16
    ),
    _integer("totem.interface", "ttl", "1", _RESTART, CmapType.U8, transports=_UDP),
    _knet("totem.interface", "knet_link_priority", "1", CmapType.U8, harmless=("1",)),
    _knet("totem.interface", "knet_ping_interval", "token / (2 * knet_pong_count)", CmapType.U32),
    _knet("totem.interface", "knet_ping_timeout", "token / knet_pong_count", CmapType.U32),
    _knet("totem.interface", "knet_ping_precision", "2048", CmapType.U32),
    _knet("totem.interface", "knet_pong_count", "2", CmapType.U32),
    _knet("totem.interface", "knet_transport", "udp", choices=("udp", "sctp")),
    _ignored(
        "totem.interface.member",
        "memberaddr",
        "none",
        "this setting is deprecated; list the ring's members in the nodelist",
    ),
)

_NODELIST = (
    _text(
        "nodelist.node",
        "ring#_addr",
        "no address; udp and udpu require ring0_addr, and knet requires at least one ringX_addr",
        _EFFECTIVE,
    ),
    _integer(
        "nodelist.node",
        "nodeid",
        "udp and udpu derive the node id from the IPv4 address; knet requires an explicit node id from 1 to 65535",
        _EFFECTIVE,
    ),
    _text(
        "nodelist.node",
        "name",
        "the node has no name, which is allowed only in a cluster with a single link",
        _EFFECTIVE,
    ),
    _integer("nodelist.node", "quorum_votes", "1", _EFFECTIVE),
    _text("nodelist.node", "uuid", "none", _EFFECTIVE, by_commands=True),
    _text("nodelist.node", "public_key", "none", _EFFECTIVE, by_commands=True),
    _integer("nodelist.node", "joining_votes", "none: quorum_votes applies at once", _EFFECTIVE),
    _integer("nodelist.node", "replaced_in", "0: never replaced", _EFFECTIVE, CmapType.U64),
    _text("nodelist.node", "leaving", "no", _EFFECTIVE, _YES_NO),
)

_REMOVED = (
    _integer("removed.node", "nodeid", "none; this key is required", _EFFECTIVE, span=(1, 2**32 - 1)),
    _text("removed.node", "name", "none", _EFFECTIVE),
    _text("removed.node", "uuid", "none", _EFFECTIVE),
    _integer("removed.node", "version", "0", _EFFECTIVE, CmapType.U64),
)

_QUORUM = (
    _text("quorum", "provider", "no quorum provider, so votes are not counted", _RESTART, ("corosync_votequorum",)),
    _integer("quorum", "expected_votes", "0, which means the sum of the votes in the nodelist", _EFFECTIVE),
    _ignored(
        "quorum",
        "votes",
        "1",
        "each node's votes are read from the nodelist; set quorum_votes in nodelist.node",
        CmapType.U32,
    ),
    _flag("two_node", _EFFECTIVE),
    _flag("wait_for_all", _RESTART, "two_node"),
    _flag("last_man_standing", _RESTART),
    _integer("quorum", "last_man_standing_window", "10000 ms", _RESTART, span=(1, 2**32 - 1)),
    _flag("auto_tie_breaker", _TOGETHER),
    _text("quorum", "auto_tie_breaker_node", "lowest", _TOGETHER),
    _flag("allow_downscale", _RESTART),
    _flag("expected_votes_tracking", _RESTART),
    _ignored(
        "quorum", "leaving_timeout", "0", "neither totemd nor corosync uses this setting; remove it", CmapType.U32
    ),
    _text("quorum.device", "model", "none: no quorum device", _EFFECTIVE),
    _integer("quorum.device", "votes", "nodes - 1", _EFFECTIVE),
    _integer("quorum.device", "timeout", "10000 ms", _EFFECTIVE, span=(1, 2**32 - 1)),
    _integer("quorum.device", "sync_timeout", "30000 ms", _EFFECTIVE, span=(1, 2**32 - 1)),
    # Only the quorum device reads this key, as it does the sections net and heuristics.
    _integer("quorum.device", "master_wins", "0", _EFFECTIVE, CmapType.U8),
    _text("quorum.witness", "id", "none: no witness", _EFFECTIVE),
    _text("quorum.witness", "address", "none", _EFFECTIVE),
    _integer("quorum.witness", "port", "5407", _EFFECTIVE, span=(1, 65535)),
    _text("quorum.witness", "fingerprint", "none", _EFFECTIVE),
)

_ON_OFF = ("on", "off")
_YES_ON = ("yes", "no", "on", "off")
_FORMAT_NOTE = "totemd does not log source file or function names"
_LOG_OUTPUT = tuple(
    _text(section, key, default, _EFFECTIVE, choices, aliases=_PRIORITY_ALIASES if choices == _PRIORITIES else ())
    for section in ("logging", "logging.logger_subsys")
    for key, default, choices in (
        ("to_stderr", "yes", _YES_ON),
        ("to_syslog", "yes", _YES_ON),
        ("to_logfile", "no", _YES_ON),
        ("logfile", "none", ()),
        ("logfile_priority", "info", _PRIORITIES),
        ("syslog_priority", "info", _PRIORITIES),
        ("syslog_facility", "daemon", tuple(SYSLOG_FACILITIES)),
        ("debug", "off", ("on", "off", "trace")),
    )
)
_LOGGING = (
    _text("logging", "timestamp", "hires", _EFFECTIVE, ("off", "on", "hires")),
    _ignored("logging", "fileline", "off", _FORMAT_NOTE, choices=_ON_OFF, harmless=("off",)),
    _ignored("logging", "function_name", "off", _FORMAT_NOTE, choices=_ON_OFF, harmless=("off",)),
    _ignored("logging", "blackbox", "on", "totemd keeps no blackbox", choices=_ON_OFF, harmless=("off",)),
    *_LOG_OUTPUT,
    _text("logging.logger_subsys", "subsys", "none; this key is required", _EFFECTIVE),
)

_CGROUP_NOTE = "totemd never moves itself to another cgroup; to choose its cgroup, set Slice= in its systemd unit"
_SYSTEM = (
    _text("system", "qb_ipc", "yes: serve corosync's client libraries", _RESTART, _YES_NO),
    _text("system", "qb_ipc_type", "native (shm)", _RESTART, ("native", "shm", "socket")),
    _text("system", "sched_rr", "yes", _RESTART, _YES_NO),
    _text("system", "priority", "unset", _RESTART),
    _integer("system", "busy_poll_us", "0 (off; totemd's own)", _RESTART, CmapType.U32, (0, 10_000)),
    _ignored(
        "system",
        "move_to_root_cgroup",
        "auto",
        _CGROUP_NOTE,
        choices=("yes", "no", "auto"),
        harmless=("no", "auto"),
    ),
    _ignored(
        "system",
        "allow_knet_handle_fallback",
        "no",
        "totemd does not use libknet; remove this setting",
        choices=_YES_NO,
        harmless=_YES_NO,
    ),
    _text("system", "state_dir", "/var/lib/totemd", _RESTART),
)

_REST = (
    _text("uidgid", "uid", "none", _EFFECTIVE),
    _text("uidgid", "gid", "none", _EFFECTIVE),
    _text("readers", "uid", "none", _EFFECTIVE),
    _text("readers", "gid", "none", _EFFECTIVE),
    _text("applications", "uid", "none", _EFFECTIVE),
    _text("applications", "gid", "none", _EFFECTIVE),
    _text("applications", "process_groups", "none", _EFFECTIVE),
    *(_ignored("nozzle", key, "none", _NOZZLE_NOTE) for key in ("name", "ipaddr", "ipprefix", "macaddr")),
    _ignored(
        "resources", "watchdog_device", "off", "the totemd daemon does not use a watchdog device", harmless=("", "off")
    ),
)

SCHEMA = Schema(
    _TOTEM + _INTERFACE + _NODELIST + _REMOVED + _QUORUM + _LOGGING + _SYSTEM + _REST,
    free_sections=("quorum.device.net", "quorum.device.heuristics", "reserved_ids"),
)
"""The table of all corosync.conf directives that totemd knows, with their types, ranges and defaults."""

MULTICAST_KEYS = frozenset(("mcastaddr", "broadcast", "ttl"))
"""The keys of totem.interface that a change to transport udpu removes."""

IGNORED_SECTIONS = {
    "resources": "totemd does not support resource monitoring or a watchdog",
    "pload": "totemd does not include corosync's pload load generator",
    "amf": "only corosync 1 used this section; remove it",
    "aisexec": "only corosync 1 used this section, to set the daemon's user; remove it",
    "service": "corosync 1 used this section to start programs; remove it, and start pacemaker with its own unit",
    "logging.logging_daemon": "totemd does not read this section; use logging.logger_subsys",
}
"""The sections of corosync.conf that totemd ignores, each with the text of the warning to show."""

_IN_MS = {
    "totem": "token token_coefficient token_retransmit hold join send_join consensus merge downcheck "
    "max_network_delay silence quarantine_wait",
    "totem.interface": "knet_ping_interval knet_ping_timeout",
    "quorum": "last_man_standing_window leaving_timeout",
    "quorum.device": "timeout sync_timeout",
    "quorum.device.net": "connect_timeout",
    "quorum.device.heuristics": "timeout sync_timeout interval",
}
TIME_UNITS = {
    **{f"{section}.{key}": "ms" for section, keys in _IN_MS.items() for key in keys.split()},
    "totem.knet_pmtud_interval": "s",
    "system.busy_poll_us": "us",
}
"""The unit of each setting that is a time. The file has only the number, since corosync knows no units."""
