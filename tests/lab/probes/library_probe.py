"""Call corosync's unmodified libvotequorum, and print its results and callbacks.

This standalone program runs in a node's namespaces. It executes a Python script from standard input, with
`Votequorum` and `say` predefined. Its output can be compared between daemons.
"""

import ctypes
import sys
import time  # noqa: F401 - for the scripts
from ctypes import CFUNCTYPE, POINTER, Structure, byref, c_char, c_char_p, c_uint32, c_uint64
from typing import Any

DISPATCH_ALL = 2
OK = 1


def say(*words: object) -> None:
    """Print and flush."""
    print(*words, flush=True)


class _Info(Structure):
    _fields_ = [
        (name, c_uint32)
        for name in (
            "node_id",
            "node_state",
            "node_votes",
            "node_expected_votes",
            "highest_expected",
            "total_votes",
            "quorum",
            "flags",
            "qdevice_votes",
        )
    ] + [("qdevice_name", c_char * 255)]


class _RingId(Structure):
    _fields_ = [("nodeid", c_uint32), ("seq", c_uint64)]


class _Standing(Structure):
    _fields_ = [("nodeid", c_uint32), ("state", c_uint32)]


_QUORUM_CALLBACK = CFUNCTYPE(None, c_uint64, c_uint64, c_uint32, c_uint32, POINTER(_Standing))
_EXPECTED_CALLBACK = CFUNCTYPE(None, c_uint64, c_uint64, c_uint32)
_NODELIST_CALLBACK = CFUNCTYPE(None, c_uint64, c_uint64, _RingId, c_uint32, POINTER(c_uint32))


class _VotequorumCallbacks(Structure):
    _fields_ = [("quorum", _QUORUM_CALLBACK), ("expected", _EXPECTED_CALLBACK), ("nodelist", _NODELIST_CALLBACK)]


class Votequorum:
    """A handle of libvotequorum. Events are kept as tuples until they are taken."""

    library = ctypes.CDLL("libvotequorum.so.8")

    def __init__(self) -> None:
        def quorum(handle: int, context: int, quorate: int, count: int, nodes: Any) -> None:
            standings = sorted((nodes[i].nodeid, nodes[i].state) for i in range(count))
            self.events.append(("quorum", context, quorate, standings))

        def expected(handle: int, context: int, votes: int) -> None:
            self.events.append(("expected", context, votes))

        def nodelist(handle: int, context: int, ring: _RingId, count: int, nodes: Any) -> None:
            self.ring = (ring.nodeid, ring.seq)
            self.events.append(("nodelist", context, [nodes[i] for i in range(count)]))

        self.events: list[tuple[Any, ...]] = []
        self.ring = (0, 0)
        functions = _QUORUM_CALLBACK(quorum), _EXPECTED_CALLBACK(expected), _NODELIST_CALLBACK(nodelist)
        self._callbacks = _VotequorumCallbacks(*functions)
        self.handle = c_uint64()
        self.code = self.library["votequorum_initialize"](byref(self.handle), byref(self._callbacks))

    def call(self, name: str, *arguments: Any) -> int:
        """Call a function of the library with the handle in front. Returns its code."""
        code: int = self.library[f"votequorum_{name}"](self.handle, *arguments)
        return code

    def take(self) -> list[tuple[Any, ...]]:
        """Return and clear the events received so far."""
        self.call("dispatch", DISPATCH_ALL)
        events, self.events = self.events, []
        return events

    def info(self, nodeid: int = 0) -> tuple[int, dict[str, Any]]:
        info = _Info()
        code = self.call("getinfo", c_uint32(nodeid), byref(info))
        return code, {field[0]: getattr(info, field[0]) for field in _Info._fields_} if code == OK else {}

    def track(self, context: int, flags: int) -> int:
        return self.call("trackstart", c_uint64(context), c_uint32(flags))

    def poll(self, name: bytes, cast_vote: int, ring: tuple[int, int]) -> int:
        return self.call("qdevice_poll", c_char_p(name), c_uint32(cast_vote), _RingId(*ring))


Votequorum.library["votequorum_qdevice_poll"].argtypes = [c_uint64, c_char_p, c_uint32, _RingId]

if __name__ == "__main__":
    exec(compile(sys.stdin.read(), "script", "exec"))
