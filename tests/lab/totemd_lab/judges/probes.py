"""Observe a cluster from outside.

Usage: probes.py request ADDRESS | holders SECONDS PROGRAMS CGROUP... | echo ADDRESS PORT | guest IMAGES HOSTS
Each prints JSON arrays that start with the monotonic time, and runs until it is killed.
"""

import asyncio
import glob
import itertools
import json
import os
import re
import socket
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import lru_cache, partial

IPV4 = "192.0.2.10"
IPV6 = "2001:db8::10"
INTERVAL_S = 0.01
REQUEST_TIMEOUT_S = 0.9
"""Shorter than TCP's first retransmission, so that a lost packet counts as a failed request."""
_ECHO_INTERVAL_S = 0.02
_WRITERS_INTERVAL_S = 0.05
_LOCAL_ADDRESS = re.compile(r"(\S+)\n(?: +/.*\n)*? +/32 host LOCAL")


def _report(value: object) -> None:
    print(json.dumps([time.monotonic(), value]), flush=True)


async def _request_once(address: str) -> None:
    reply = b""
    with suppress(OSError):
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(address, 80)
            with closing(writer):
                writer.write(b"HEAD / HTTP/1.0\r\n\r\n")
                reply = await reader.read()
    _report(reply.startswith(b"HTTP/1.1 200"))


async def request(address: str) -> None:
    """Send overlapping HTTP requests, each on a new connection, and report whether each one succeeded."""
    async with asyncio.TaskGroup() as requests:
        while True:
            requests.create_task(_request_once(address))
            await asyncio.sleep(INTERVAL_S - time.monotonic() % INTERVAL_S)


def echo(address: str, port: int) -> None:
    """Report each echo on a single TCP connection. Return if that breaks, or an echo is wrong."""
    with suppress(OSError), socket.create_connection((address, port)) as connection:
        for number in itertools.count():
            message = number.to_bytes(8)
            connection.sendall(message)
            if connection.recv(len(message), socket.MSG_WAITALL) != message:
                return
            _report(number)
            time.sleep(_ECHO_INTERVAL_S)


def _read(path: str) -> bytes:
    """Return a file's content, or nothing if its process or control group is gone."""
    try:
        with open(path, "rb", buffering=0) as file:
            return file.read()
    except OSError:
        return b""


def active_units(cgroup: str) -> Iterator[str]:
    """Yield the units below a slice that have processes."""
    with suppress(OSError):
        for name in os.listdir(cgroup):
            if name.endswith(".slice"):
                yield from active_units(f"{cgroup}/{name}")
            elif name.endswith(".service") and b"populated 1" in _read(f"{cgroup}/{name}/cgroup.events"):
                yield name


def _read_table(path: str) -> bytes:
    """Read a kernel table until two reads agree: a change between two of its pages can hide an unrelated row."""
    table = _read(path)
    for _ in range(10):
        if table == (table := _read(path)):
            break
    return table


def ipv4_addresses(pid: int) -> list[str]:
    """Return the addresses in a process's network namespace."""
    return _LOCAL_ADDRESS.findall(_read_table(f"/proc/{pid}/net/fib_trie").decode())


@lru_cache(maxsize=16)
def _parse(mounts: bytes, ipv4: bytes, ipv6: bytes) -> frozenset[str]:
    return frozenset().union(
        (line.split()[1] for line in mounts.decode().splitlines()),
        _LOCAL_ADDRESS.findall(ipv4.decode()),
        map("".join, re.findall(r"(\S+)\n +(/\d+) \w+ UNICAST", ipv4.decode())),
        (socket.inet_ntop(socket.AF_INET6, bytes.fromhex(line[:32])) for line in ipv6.decode().splitlines()),
    )


def _shared_disk(init: int) -> Iterator[str]:
    """Yield the shared disk's device if its file system is live on a host, in whichever mount namespace."""
    with suppress(OSError):
        number = os.stat(f"/proc/{init}/root/dev/shared").st_rdev
        name = os.path.basename(os.readlink(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}"))
        if os.path.exists(f"/sys/fs/ext4/{name}"):
            yield "/dev/shared"


def _parts(cgroup: str) -> frozenset[str]:
    """Ask the kernel for a host's mount points, shared disk, IP addresses, IPv4 routes, and units with processes."""
    if not (init := _read(f"{cgroup}/init.scope/cgroup.procs").split()):
        return frozenset()
    tables = (_read_table(f"/proc/{int(init[0])}/{name}") for name in ("mounts", "net/fib_trie", "net/if_inet6"))
    return _parse(*tables).union(active_units(f"{cgroup}/system.slice"), _shared_disk(int(init[0])))


def processes(programs: dict[str, str], cgroup: str) -> frozenset[str]:
    """Return "LABEL#PID" for each process of a host whose "CGROUP NAME ARGUMENTS" match one of `programs`.

    A process whose parent matches is not a further copy: servers fork for connections, and QEMU for its helper.
    """
    found = set()
    for directory, _, _ in os.walk(cgroup):
        for pid in _read(f"{directory}/cgroup.procs").decode().split():
            text, parent = _describe(directory, pid)
            for label, pattern in programs.items():
                if re.search(pattern, text) and not re.search(pattern, _describe(directory, parent)[0]):
                    found.add(f"{label}#{pid}")
    return frozenset(found)


def _describe(cgroup: str, pid: str) -> tuple[str, str]:
    """Return the text by which a process is matched, and its parent. A dead process has neither."""
    name, _, rest = _read(f"/proc/{pid}/stat").decode(errors="replace").partition("(")[2].rpartition(")")
    state, parent, *_ = rest.split() or ("Z", "0")
    arguments = _read(f"/proc/{pid}/cmdline").decode(errors="replace").replace("\0", " ")
    return ("", "0") if state == "Z" else (f"{os.path.basename(cgroup)} {name} {arguments}", parent)


def _take_priority() -> None:
    """Run ahead of the tests, without using up their share of the CPUs.

    With autogroups, the kernel divides the CPUs among sessions, and nice values count only within one.
    """
    os.setsid()
    os.setpriority(os.PRIO_PROCESS, 0, -20)


def holders(interval_s: float, programs: dict[str, str], cgroups: list[str]) -> None:
    """Report each host's copies of `programs`, or else its parts, whenever they change.

    With many parts, slow down to use a tenth of a CPU.
    """
    look = partial(processes, programs) if programs else _parts
    if programs:
        os.setpriority(os.PRIO_PROCESS, 0, 0)
    else:
        _take_priority()
    reported = None
    while True:
        began = time.process_time()
        seen = [*map(look, cgroups)]
        cost_s = 0 if programs else time.process_time() - began
        if seen != reported:
            # One pass is not atomic: it could see the old owner before a move and the new owner after it.
            reported = [parts & look(cgroup) for parts, cgroup in zip(seen, cgroups, strict=True)]
            _report([sorted(parts) for parts in reported])
        time.sleep(max(interval_s, 9 * cost_s))


def _writers(images: list[str], cgroup: str) -> set[int]:
    """Return the QEMU processes of a host that have a file with one of these names open for writing."""
    writers = set()
    for directory in glob.glob(f"{cgroup}/system.slice/*qemu*/**/", recursive=True):
        for pid in map(int, _read(f"{directory}cgroup.procs").split()):
            # QEMU's fork for its bridge helper has the files too, but only one thread.
            with suppress(OSError):
                if len(os.listdir(f"/proc/{pid}/task")) > 1 and _writes(pid, images):
                    writers.add(pid)
    return writers


def _writes(pid: int, images: list[str]) -> bool:
    for number in os.listdir(f"/proc/{pid}/fd"):
        link = f"/proc/{pid}/fd/{number}"
        with suppress(OSError):
            name = os.path.basename(os.readlink(link)).removesuffix(" (deleted)")
            if name in images and os.lstat(link).st_mode & stat.S_IWUSR:
                return True
    return False


def guest(images: list[str], hosts: dict[str, dict[str, str]]) -> None:
    """Report the hosts on which a guest has ticked, and the writers of its disk. A host has "ticks" and "cgroup"."""

    def find_writers() -> set[tuple[str, int]]:
        return {(name, pid) for name, host in hosts.items() for pid in _writers(images, host["cgroup"])}

    _take_priority()
    sizes = dict.fromkeys(hosts, 0)
    last_ticking: list[str] = []
    search_at = 0.0
    while True:
        before = sizes
        sizes = {name: os.stat(host["ticks"]).st_size for name, host in hosts.items()}
        ticking = [name for name in hosts if sizes[name] > before[name]]
        has_moved = ticking and ticking != last_ticking
        if has_moved or time.monotonic() > search_at:
            writers = find_writers()
            # One pass is not atomic.
            if len(writers) > 1:
                writers &= find_writers()
            search_at = time.monotonic() + _WRITERS_INTERVAL_S
        last_ticking = ticking or last_ticking
        _report([ticking, sorted(writers)])
        time.sleep(INTERVAL_S)


if __name__ == "__main__":
    if sys.argv[1] == "request":
        asyncio.run(request(sys.argv[2]))
    elif sys.argv[1] == "echo":
        echo(sys.argv[2], int(sys.argv[3]))
    elif sys.argv[1] == "guest":
        guest(sys.argv[2].split(","), json.loads(sys.argv[3]))
    else:
        holders(float(sys.argv[2]), json.loads(sys.argv[3]), sys.argv[4:])
