"""Generate write load on the shared files, their mount, or etcd. Each writer waits until its write is durable.

write_files.py KIND PLACE WRITERS SIZE SECONDS

KIND and PLACE are `store` and a socket, `mount` and a directory, or `etcd` and its members' addresses, with commas.
Prints each write's latency in nanoseconds, unsorted. The first tenth of the run is discarded as warm-up.
"""

import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from http.client import HTTPConnection
from typing import Any

lazy import grpc  # type: ignore[import-not-found,import-untyped,unused-ignore]

lazy from totemd.client import open_files

type Write = Callable[[bytes], object]

FILES = 16
"""Number of files that each writer cycles through."""

BEGIN_S = 20.0
"""Timeout for etcd's first election, and for another program's first write."""


def to_store(socket: str, number: int) -> Write:
    """Return a writer that uses the Python client."""
    files = open_files(socket)
    turns = Turns(f"/bench-{number}-")
    return lambda data: files.put(turns.next(), data)


def to_mount(directory: str, number: int) -> Write:
    """Return a writer that overwrites files on the mount, as an ordinary application does."""

    def write(data: bytes) -> None:
        with open(turns.next(), "wb", buffering=0) as file:
            file.write(data)

    turns = Turns(f"{directory}/bench-{number}-")
    return write


def to_etcd(addresses: str, number: int) -> Write:
    """Return a writer that sends to the etcd leader over gRPC."""
    put = etcd_channel(addresses).unary_unary("/etcdserverpb.KV/Put")
    turns = Turns(f"/bench-{number}-")
    # PutRequest has the key as its first field, and the value as its second.
    return lambda data: put(field(1, turns.next().encode()) + field(2, data), timeout=20)


def etcd_channel(addresses: str) -> Any:
    """Open a gRPC connection of its own to the leader among these etcd members."""
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
    return grpc.insecure_channel(f"{_leader(addresses.split(','))}:2379", options=options)


def _leader(addresses: list[str]) -> str:
    """Find the etcd leader, to which other members would forward the writes."""
    deadline = time.monotonic() + BEGIN_S
    while time.monotonic() < deadline:
        for address in addresses:
            # A member that is still starting does not answer.
            with suppress(OSError), closing(HTTPConnection(address, 2379, timeout=5)) as connection:
                connection.request("GET", "/metrics")
                if b"\netcd_server_is_leader 1\n" in connection.getresponse().read():
                    return address
        time.sleep(0.1)
    raise TimeoutError(f"etcd has no leader after {BEGIN_S:g} s")


def field(number: int, data: bytes) -> bytes:
    """Encode a length-delimited protobuf field."""
    length, size = bytearray(), len(data)
    while size > 0x7F:
        length.append(size & 0x7F | 0x80)
        size >>= 7
    return bytes([number << 3 | 2, *length, size]) + data


class Turns:
    """Cycles through the names of FILES files."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._turn = 0

    def next(self) -> str:
        self._turn = (self._turn + 1) % FILES
        return f"{self._name}{self._turn}"


def main() -> None:
    """Parse the arguments and run the benchmark."""
    kind, place = sys.argv[1:3]
    writers, size, seconds = int(sys.argv[3]), int(sys.argv[4]), float(sys.argv[5])
    open_one = {"store": to_store, "mount": to_mount, "etcd": to_etcd}[kind]
    took: list[list[int]] = [[] for _ in range(writers)]
    ready = threading.Barrier(writers)

    def run(number: int) -> None:
        write = open_one(place, number)
        content = os.urandom(size)
        write(content)
        ready.wait()
        now = begin = time.monotonic_ns()
        counts_from, until = begin + int(seconds * 1e8), begin + int(seconds * 1e9)
        while now < until:
            # Make every write unique.
            data = now.to_bytes(8, "big") + content[8:]
            began = time.monotonic_ns()
            write(data)
            now = time.monotonic_ns()
            if began >= counts_from:
                took[number].append(now - began)

    threads = [threading.Thread(target=run, args=(number,)) for number in range(writers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    print(*(one for found in took for one in found))


if __name__ == "__main__":
    main()
