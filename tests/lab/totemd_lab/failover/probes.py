"""Observe a service from outside the cluster every 10 ms: `probes.py request ADDRESS` or `probes.py holders CGROUP...`.

Each prints JSON arrays that start with the monotonic time, and runs until it is killed.
"""

import asyncio
import json
import socket
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

IPV4 = "192.0.2.10"
IPV6 = "2001:db8::10"
INTERVAL_S = 0.01
REQUEST_TIMEOUT_S = 0.9
"""Shorter than TCP's first retransmission, so that a lost packet counts as a failed request."""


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


def _parts(cgroup: Path) -> list[str]:
    """Ask the kernel which parts of the service the booted host with this control group has."""
    parts = []
    with suppress(OSError):
        if (cgroup / "system.slice/nginx.service/cgroup.procs").read_text():
            parts.append("nginx")
    with suppress(OSError, IndexError):
        network = Path("/proc", (cgroup / "init.scope/cgroup.procs").read_text().split()[0], "net")
        if f" {IPV4}\n" in (network / "fib_trie").read_text():
            parts.append(IPV4)
        if socket.inet_pton(socket.AF_INET6, IPV6).hex() in (network / "if_inet6").read_text():
            parts.append(IPV6)
    return parts


def holders(cgroups: list[Path]) -> None:
    """Report each host's parts of the service whenever they change."""
    reported = None
    while True:
        seen = [*map(_parts, cgroups)]
        # One pass is not atomic: it could see the old owner before a move and the new owner after it.
        if seen != reported and seen == [*map(_parts, cgroups)]:
            _report(reported := seen)
        time.sleep(INTERVAL_S)


if __name__ == "__main__":
    if sys.argv[1] == "request":
        asyncio.run(request(sys.argv[2]))
    else:
        holders([*map(Path, sys.argv[2:])])
