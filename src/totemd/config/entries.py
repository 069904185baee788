"""The cmap keys of a configuration: those in the file, and those that corosync derives from them (cmap_keys(7))."""

import re
from collections.abc import Mapping, Sequence

from totemd.config.document import Document, Table
from totemd.config.knet_keys import knet_keys
from totemd.config.model import AccessSettings, CmapEntry, CmapType, NodeEntry, TransportKind, TransportSettings
from totemd.errors import ConfigError
from totemd.limits import CMAP_KEY_MAX, CMAP_KEY_MIN, CMAP_KEYS_MAX

FILE_KEYS_MAX = CMAP_KEYS_MAX // 10
"""Maximum number of cmap keys that one configuration file may define. It leaves room in the cmap for keys that
clients create.
"""

_RUNTIME_KEYS = (
    "cancel_token_hold_on_retransmit",
    "consensus",
    "downcheck",
    "fail_recv_const",
    "heartbeat_failures_allowed",
    "hold",
    "join",
    "max_messages",
    "max_network_delay",
    "merge",
    "miss_count_const",
    "send_join",
    "seqno_unchanged_const",
    "token",
    "token_retransmit",
    "token_retransmits_before_loss_const",
    "token_warning",
    "window_size",
)

# They would be redundant, because N is the link number.
_LINK_NUMBER = re.compile(r"totem\.interface\.\d+\.linknumber")
"""Matches the corosync.conf settings that are left out of the cmap: totem.interface.N.linknumber."""


def read_entries(
    document: Document,
    nodes: Sequence[NodeEntry],
    local: NodeEntry,
    transport: TransportSettings,
    times: Mapping[str, int],
    access: AccessSettings,
) -> dict[str, CmapEntry]:
    """Return the cmap keys of a configuration, typed as in corosync. Raise ConfigError if there are too many.

    `times` holds the effective totem timeouts and constants by name.
    """
    entries = _from_file(document)
    for node in nodes:
        entries[f"nodelist.node.{node.position}.nodeid"] = CmapEntry(CmapType.U32, node.nodeid)
    entries["nodelist.local_node_pos"] = CmapEntry(CmapType.U32, local.position)
    numbers = [number for number, _ in local.links] or [0]
    for number, address in zip(numbers, local.addresses, strict=True):
        entries[f"totem.interface.{number}.bindnetaddr"] = CmapEntry(CmapType.STRING, address)
    if transport.knet is not None:
        entries |= knet_keys(transport.knet)
    if transport.kind is TransportKind.UDP:
        if transport.mcast_address is not None:
            entries["totem.interface.0.mcastaddr"] = CmapEntry(CmapType.STRING, transport.mcast_address)
        entries["totem.interface.0.mcastport"] = CmapEntry(CmapType.U16, transport.port)
    for uid in access.uids:
        entries[f"uidgid.config.uid.{uid}"] = CmapEntry(CmapType.U8, 1)
    for gid in access.gids:
        entries[f"uidgid.config.gid.{gid}"] = CmapEntry(CmapType.U8, 1)
    for key in _RUNTIME_KEYS:
        if key in times:
            entries[f"runtime.config.totem.{key}"] = CmapEntry(CmapType.U32, times[key])
    totem = document.table("totem")
    if "direct_token" in totem.values:
        # Programs of corosync's libraries read the value that applies to them.
        entries["totem.direct_token"] = CmapEntry(CmapType.STRING, "no" if token_for_libcpg(totem) else "yes")
    cancel = totem.flag("cancel_token_hold_on_retransmit")
    entries["runtime.config.totem.cancel_token_hold_on_retransmit"] = CmapEntry(CmapType.U32, int(cancel))
    entries["runtime.config.totem.block_unlisted_ips"] = CmapEntry(CmapType.U32, int(transport.block_unlisted_ips))
    return entries


def token_for_libcpg(totem: Table) -> bool:
    """Return whether the token orders while a libcpg client is in a group. Only a written `yes` prevents that."""
    return totem.text("direct_token") != "yes"


def _from_file(document: Document) -> dict[str, CmapEntry]:
    entries: dict[str, CmapEntry] = {}
    for table in document.all_tables:
        prefix = f"{table.path}." if table.path else ""
        for key, value in table.values.items():
            if CMAP_KEY_MIN <= len(prefix + key) <= CMAP_KEY_MAX:
                entries[prefix + key] = value.entry
    if len(entries) > FILE_KEYS_MAX:
        raise ConfigError(f"the file has {len(entries)} keys; at most {FILE_KEYS_MAX} are allowed", file=document.file)
    entries.pop("totem.key", None)  # a secret, and every client may read the cmap
    return {key: entry for key, entry in entries.items() if not _LINK_NUMBER.fullmatch(key)}


def lines_of(document: Document) -> tuple[tuple[str, int], ...]:
    """Return (dotted key name, line number) for each setting in corosync.conf, for use in error messages."""
    return tuple(
        (f"{table.path}.{key}" if table.path else key, value.line)
        for table in document.all_tables
        for key, value in table.values.items()
    )
