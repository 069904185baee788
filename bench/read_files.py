"""Read from the shared files or etcd, one request at a time.

read_files.py KIND PLACE HOW LOAD SIZE SECONDS

KIND and PLACE are those of write_files.py, without the mount. HOW is `plain` (etcd: serializable), `consistent`
(linearizable), or `tree`, a consistent read of 500 files. LOAD is `none`; `other` if write_files.py is running; or
`same`, to read the files that it writes. Prints the latencies as write_files.py does.
"""

import os
import sys
import time
from collections.abc import Callable
from typing import Any

lazy from google.protobuf import descriptor_pb2, message_factory  # type: ignore[import-not-found,import-untyped,unused-ignore]

from write_files import BEGIN_S, FILES, Turns, etcd_channel, field
lazy from totemd.client import open_files

TREE_FILES = 500
TREE = "/tree"
WRITTEN = "/bench-0-"
"""The prefix of the files of write_files.py's first writer."""


class Store:
    """The shared files, through the Python client."""

    def __init__(self, socket: str) -> None:
        self._files = open_files(socket)
        self._files.make_directory(TREE, may_exist=True)

    def put(self, path: str, data: bytes) -> None:
        self._files.put(path, data)

    def plain(self, path: str) -> bytes | None:
        return self._files.get(path).data

    def consistent(self, path: str) -> bytes | None:
        return self._files.get(path, consistent=True).data

    def tree(self, path: str) -> dict[str, bytes | None]:
        entries = self._files.read_tree(path, consistent=True).entries
        return {entry.path: entry.data for entry in entries[1:]}


class Etcd:
    """The etcd leader, through gRPC and protobuf's C parser."""

    def __init__(self, addresses: str) -> None:
        channel = etcd_channel(addresses)
        self._put = channel.unary_unary("/etcdserverpb.KV/Put")
        self._range = channel.unary_unary("/etcdserverpb.KV/Range", response_deserializer=_range_parser())

    def put(self, path: str, data: bytes) -> None:
        self._put(field(1, path.encode()) + field(2, data), timeout=20)

    def plain(self, path: str) -> Any:
        # RangeRequest: 1 is the key, 2 the end of the range, and 7 the flag `serializable`.
        return self._range(field(1, path.encode()) + bytes([7 << 3, 1])).kvs[0].value

    def consistent(self, path: str) -> Any:
        return self._range(field(1, path.encode())).kvs[0].value

    def tree(self, path: str) -> dict[str, bytes | None]:
        found = self._range(field(1, f"{path}/".encode()) + field(2, f"{path}0".encode()))
        return {one.key.decode(): one.value for one in found.kvs}


def _range_parser() -> Any:
    """Return a parser for the keys and values in a RangeResponse."""
    kinds = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name="range.proto", syntax="proto3")
    pair = file.message_type.add(name="KeyValue")
    pair.field.add(name="key", number=1, type=kinds.TYPE_BYTES)
    pair.field.add(name="value", number=5, type=kinds.TYPE_BYTES)
    response = file.message_type.add(name="RangeResponse")
    response.field.add(name="kvs", number=2, type=kinds.TYPE_MESSAGE, type_name="KeyValue", label=kinds.LABEL_REPEATED)
    return message_factory.GetMessages([file])["RangeResponse"].FromString


def _wait_for_writer(client: Store | Etcd, content: bytes) -> None:
    """Return when write_files.py has overwritten one of its files."""
    path = f"{WRITTEN}0"
    client.put(path, content)
    deadline = time.monotonic() + BEGIN_S
    while client.plain(path) == content:
        if time.monotonic() > deadline:
            sys.exit(f"nothing has written {path} in {BEGIN_S:g} s")
        time.sleep(0.05)


def main() -> None:
    """Parse the arguments and run the benchmark."""
    kind, place, how, load = sys.argv[1:5]
    size, seconds = int(sys.argv[5]), float(sys.argv[6])
    client = Store(place) if kind == "store" else Etcd(place)
    content = os.urandom(size)
    read: Callable[[str], Any] = getattr(client, how)
    next_path: Callable[[], str]
    if how == "tree":
        next_path, expected = lambda: TREE, TREE_FILES
        paths = [f"{TREE}/{number:03}" for number in range(TREE_FILES)]
    else:
        next_path, expected = Turns(WRITTEN if load == "same" else "/read-").next, size
        paths = [next_path() for _ in range(FILES)]
    for path in paths:
        client.put(path, content)
    if load != "none":
        _wait_for_writer(client, content)
    took = []
    now = begin = time.monotonic_ns()
    counts_from, until = begin + int(seconds * 1e8), begin + int(seconds * 1e9)
    while now < until:
        path = next_path()
        began = time.monotonic_ns()
        found = read(path)
        now = time.monotonic_ns()
        if len(found) != expected:
            sys.exit(f"{path} has the length {len(found)}, not {expected}")
        if began >= counts_from:
            took.append(now - began)
    print(*took)


if __name__ == "__main__":
    main()
