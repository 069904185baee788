"""Local checks for `totemctl doctor`: bridges, port usage, clock synchronization and firewall rules."""

import ctypes
import errno
import json
import socket
import struct
import subprocess
from pathlib import Path
from typing import Final

from totemd.host.addresses import socket_address
from totemd.host.paths import path_exists, path_is_dir

IFF_LOOPBACK: Final = 0x8
IFF_RUNNING: Final = 0x40
IFF_MULTICAST: Final = 0x1000
"""The flag of a network interface that supports multicast (netdevice(7))."""

_STA_UNSYNC: Final = 0x40
"""The "clock unsynchronized" status bit from adjtimex(2)."""
# In struct timex, `modes` is the first field and `status` is at an offset of five longs.
_TIMEX_BYTES: Final = 512
"""The buffer size for adjtimex(2), which exceeds the size of struct timex on any platform."""


NFT_TIMEOUT_S: Final = 5.0
"""The timeout for listing the firewall rules with nft(8), long enough for large rule sets."""


def bridge_of(interface: str, sys: Path = Path("/sys/class/net")) -> str | None:
    """Return the name of the Linux bridge that `interface` belongs to, or None.

    If `interface` is itself a bridge, return `interface`.
    """
    if path_is_dir(sys / interface / "bridge"):
        return interface
    master = sys / interface / "master"
    if path_exists(master) and path_is_dir(master / "bridge"):
        return master.resolve().name
    return None


def snooping(bridge: str, sys: Path = Path("/sys/class/net")) -> tuple[bool, bool] | None:
    """Return whether the bridge does IGMP snooping and whether it is a querier, or None if unknown."""
    values = []
    for name in ("multicast_snooping", "multicast_querier"):
        try:
            values.append((sys / bridge / "bridge" / name).read_text().strip() == "1")
        except OSError:
            return None
    return values[0], values[1]


def port_is_free(address: str, port: int) -> bool | None:
    """Return whether the UDP port is free on this address, or None if that cannot be determined."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind(socket_address(address, port))
        except OSError as error:
            return False if error.errno == errno.EADDRINUSE else None
    return True


def clock_is_synchronized() -> bool | None:
    """Return whether the clock is synchronized according to adjtimex(2), or None if the call fails."""
    buffer = ctypes.create_string_buffer(_TIMEX_BYTES)
    try:
        result = ctypes.CDLL(None, use_errno=True).adjtimex(buffer)
    except OSError, AttributeError:
        return None
    if result < 0:
        return None
    word = ctypes.sizeof(ctypes.c_long)
    status = int.from_bytes(buffer.raw[5 * word : 5 * word + 4], "little" if struct.pack("=H", 1)[0] else "big")
    return not status & _STA_UNSYNC


def input_filters() -> list[str] | None:
    """Return the nftables chains, such as "inet filter input", that may drop incoming packets, or None if unknown."""
    # The answer is unknown if nft(8) is missing or fails. It is also unknown if there are legacy iptables rules,
    # because nft does not list them.
    try:
        if Path("/proc/net/ip_tables_names").read_text().strip():
            return None
    except OSError:
        # The file exists only with legacy iptables, and not every user can read it.
        pass
    command = ["nft", "--json", "list", "ruleset"]
    try:
        listed = subprocess.run(command, capture_output=True, timeout=NFT_TIMEOUT_S, check=True).stdout
        objects = json.loads(listed)["nftables"]
        return _dropping_chains(objects)
    except OSError, subprocess.SubprocessError, ValueError, LookupError, TypeError, AttributeError:
        return None


def _dropping_chains(objects: list[dict[str, dict[str, object]]]) -> list[str]:
    """Return the nftables input chains that may drop packets.

    A chain counts if its policy is drop, or if its table has any drop or reject rule.
    """
    refusing = {
        (rule["family"], rule["table"])
        for rule in (entry["rule"] for entry in objects if "rule" in entry)
        if any(not {"drop", "reject"}.isdisjoint(statement) for statement in _statements(rule["expr"]))
    }
    chains = [entry["chain"] for entry in objects if "chain" in entry]
    return [
        f"{chain['family']} {chain['table']} {chain['name']}"
        for chain in chains
        if chain.get("hook") == "input"
        and (chain.get("policy") == "drop" or (chain["family"], chain["table"]) in refusing)
    ]


def _statements(value: object) -> list[dict[str, object]]:
    return [one for one in value if isinstance(one, dict)] if isinstance(value, list) else []
