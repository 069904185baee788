"""Reads what a host has used since it booted, without running anything on it."""

import sys
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from totemd_lab import native
from totemd_lab.booted import Image
from totemd_lab.booted.node import BootedNode
from totemd_lab.places import LabError, Machine, run

_PRELOAD = """\
head -c 8 /dev/zero >/dev/shm/flushes
chmod 666 /dev/shm/flushes
sed -i '1a export LD_PRELOAD=/lab/shared/count_flushes.so' /lab/bin/totemd*
"""
_CGROUPS = {
    "cpu_ms": ".",
    "daemon_cpu_ms": "system.slice/totemd.service",
    "store_cpu_ms": "system.slice/totemd-files.service",
    "mount_cpu_ms": "system.slice/totemd-files-mount.service",
    "runner_cpu_ms": "system.slice/totemd-services.service",
    "init_cpu_ms": "init.scope",
    "journal_cpu_ms": "system.slice/systemd-journald.service",
}
_RING_COUNTERS = (
    "orf_token_rx",
    "mcast_rx",
    "mcast_retx",
    "memb_join_rx",
    "submissions_refused",
    "operational_entered",
)


def counting_flushes(image: Image, directory: Path) -> Image:
    """Return `image` with a counter of flushes, which is built in `directory`."""
    source = Path(__file__).with_name("count_flushes.c")
    run(Machine(), ["cc", "-shared", "-fPIC", "-o", str(directory / "count_flushes.so"), str(source), "-ldl"])
    directory.chmod(0o755)
    return replace(image, shared=directory, prepare=_PRELOAD)


def _interface_fields(node: BootedNode, name: str) -> list[str]:
    return Path(f"/proc/{node.pid}/net/dev").read_text().partition(f" {name}:")[2].split()


def traffic(node: BootedNode) -> Counter[str]:
    """Return the counters of the host's interface. `packets` and `bytes` are those received."""
    fields = _interface_fields(node, "eth0")
    return Counter(bytes=int(fields[0]), packets=int(fields[1]), sent_packets=int(fields[9]))


def _loopback_packets(node: BootedNode) -> int:
    return int(_interface_fields(node, "lo")[1])


def ring_counters(node: BootedNode) -> Counter[str]:
    """Ask the daemon about the ring's packets, whose kinds the encryption hides from the kernel."""
    stats = native.ask(node.path("/run/totemd/totemd.sock"), "stats", 60.0)
    if stats is None:
        raise LabError(f"the daemon of {node.name} does not answer")
    return Counter({name: stats["ring"].get(name, 0) for name in _RING_COUNTERS})


def _protocol_counters(node: BootedNode) -> dict[str, int]:
    values: dict[str, int] = {}
    for file in ("snmp", "netstat"):
        rows = [line.split() for line in Path(f"/proc/{node.pid}/net/{file}").read_text().splitlines()]
        for (protocol, *names), (_, *numbers) in zip(rows[::2], rows[1::2], strict=True):
            values |= {protocol + name: int(number) for name, number in zip(names, numbers, strict=True)}
    return values


def usage(node: BootedNode) -> Counter[str]:
    """Return all counters. Those of a protocol include what the host has sent to itself."""
    counts = traffic(node)
    protocols = _protocol_counters(node)
    counts["udp_packets"] = protocols["Udp:InDatagrams"]
    counts["multicast_packets"] = protocols["IpExt:InMcastPkts"]
    counts["icmp_packets"] = protocols["Icmp:InMsgs"]
    counts["tcp_packets"] = protocols["Tcp:InSegs"]
    # Mostly ARP, and what the switch floods because its receiver is gone.
    counts["other_packets"] = counts["packets"] + _loopback_packets(node) - protocols["Ip:InReceives"]
    counts["overflowed_packets"] = protocols["Udp:RcvbufErrors"]
    counts["flushes"] = int.from_bytes(node.path("/dev/shm/flushes").read_bytes(), sys.byteorder)
    for name, cgroup in _CGROUPS.items():
        with suppress(FileNotFoundError):
            words = (node.cgroup / cgroup / "cpu.stat").read_text().split()
            counts[name] = int(words[words.index("usage_usec") + 1]) // 1000
    return counts
