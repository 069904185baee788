"""Display names for the codes and flags in packets (protocol/, chapters "Packets", "Services", "Sealed datagrams"
and "knet").
"""

from totemd_protocol.totem import GUARANTEE_APPOINTMENT

_NUMBERS: dict[tuple[str, str], dict[int, str]] = {
    ("sealed", "content"): {1: "ring", 2: "control", 3: "ring, to one", 4: "control, to one"},
    ("knet_data", "compression"): {1: "zlib", 2: "lz4", 3: "lz4hc", 4: "lzo2", 5: "lzma", 6: "bzip2", 7: "zstd"},
    ("mcast", "guarantee"): {0: "agreed", 1: "safe", GUARANTEE_APPOINTMENT: "appointment"},
    ("cmap_mcast", "reason"): {0: "synchronization", 1: "changed"},
    ("cfg_crypto_reconfig", "phase"): {1: "activate", 2: "clean up"},
    ("cpg_procjoin", "reason"): {1: "join"},
    ("cpg_procleave", "reason"): {2: "leave", 5: "procdown"},
    ("cpg_partial_mcast", "type"): {1: "first", 2: "continued", 3: "last"},
    ("votequorum_reconfigure", "param"): {
        1: "expected votes",
        2: "votes of a node",
        3: "cancel wait_for_all",
        4: "forced",
        5: "window over",
        6: "rule stored",
    },
    ("votequorum_qdevice_reg", "operation"): {0: "unregister", 1: "register"},
}

_FLAGS: dict[tuple[str, str], dict[int, str]] = {
    ("submission", "flags"): {1: "safe", 2: "backlog", 4: "exempt"},
    ("progress", "flags"): {1: "asks"},
    ("votequorum_nodeinfo", "flags"): {
        1: "quorate",
        2: "leaving",
        4: "waits-for-all",
        8: "first",
        16: "qdevice-registered",
        32: "qdevice-alive",
        64: "qdevice-votes",
        128: "qdevice-master-wins",
    },
}


def words_for(kind: str, field: str, value: int) -> str | None:
    """Return the display name of `value` in `field` of a packet or message of type `kind`, or None if it has none."""
    if flags := _FLAGS.get((kind, field)):
        return "+".join(word for bit, word in flags.items() if value & bit) or "none"
    return _NUMBERS.get((kind, field), {}).get(value)
