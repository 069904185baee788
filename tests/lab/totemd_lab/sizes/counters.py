"""Reads what a host has used since it booted, without running anything on it."""

import sys
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from totemd_lab.booted import Image
from totemd_lab.booted.node import BootedNode
from totemd_lab.places import Machine, run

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


def counting_flushes(image: Image, directory: Path) -> Image:
    """Return `image` with a counter of flushes, which is built in `directory`."""
    source = Path(__file__).with_name("count_flushes.c")
    run(Machine(), ["cc", "-shared", "-fPIC", "-o", str(directory / "count_flushes.so"), str(source), "-ldl"])
    directory.chmod(0o755)
    return replace(image, shared=directory, prepare=_PRELOAD)


def traffic(node: BootedNode) -> Counter[str]:
    """Return the counters of the host's interface. `packets` and `bytes` are those received."""
    fields = Path(f"/proc/{node.pid}/net/dev").read_text().partition("eth0:")[2].split()
    return Counter(bytes=int(fields[0]), packets=int(fields[1]), sent_packets=int(fields[9]))


def _protocol_counters(node: BootedNode) -> dict[str, int]:
    values = {}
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
    counts["overflowed_packets"] = protocols["Udp:RcvbufErrors"]
    counts["flushes"] = int.from_bytes(node.path("/dev/shm/flushes").read_bytes(), sys.byteorder)
    for name, cgroup in _CGROUPS.items():
        with suppress(FileNotFoundError):
            words = (node.cgroup / cgroup / "cpu.stat").read_text().split()
            counts[name] = int(words[words.index("usage_usec") + 1]) // 1000
    return counts
