"""libcpg clients that build up a backlog of unread messages, or only send.

    cpg_habits.py threads COUNT          one thread sends continuously while another reads more slowly
    cpg_habits.py between COUNT MEMBERS  one of MEMBERS processes that read only between their own sends
    cpg_habits.py pause COUNT            one client pauses while another sends COUNT messages, then reads them
    cpg_habits.py send                   sends until an error occurs, and prints it

The first three exit with status 0 once every accepted message has been read in order.
"""

import ctypes
import os
import struct
import sys
import threading
import time
from collections.abc import Callable

from cpg_probe import ALL, OK, ONE, PATIENCE_S, TRY_AGAIN, Cpg, IoVector, say

NUMBER = struct.Struct("=I")


def joined(group: bytes, members: int = 1) -> Cpg:
    """Join a group, and wait until it has all its members."""
    connection = Cpg("one", quiet=True)
    connection.join(group)
    connection.expect_members(members)
    return connection


def in_order(connection: Cpg, pause_s: float = 0.0) -> None:
    """Install a callback that checks the order of one sender's messages and sleeps `pause_s` after each."""
    expected = 0

    def heard(_: int, message: bytes) -> None:
        nonlocal expected
        assert NUMBER.unpack_from(message) == (expected,), (message[:4], expected)
        expected += 1
        time.sleep(pause_s)

    connection.heard = heard


def multicast(connection: Cpg, data: bytes) -> int:
    """Try to multicast once."""
    buffer = ctypes.create_string_buffer(data, len(data))
    vector = IoVector(base=ctypes.addressof(buffer), length=len(data))
    code: int = connection.lib.cpg_mcast_joined(connection.handle, 2, ctypes.byref(vector), 1)
    return code


def send(connection: Cpg, data: bytes) -> None:
    """Retry the multicast until it is accepted, without reading in between."""
    while (code := multicast(connection, data)) == TRY_AGAIN:
        pass
    assert code == OK, code


def threads(count: int) -> None:
    connection = joined(b"threads")
    in_order(connection, pause_s=0.002)

    def read() -> None:
        while connection.delivered < count:
            assert (code := connection.dispatch(ONE)) == OK, code

    reader = threading.Thread(target=read)
    reader.start()
    for number in range(count):
        send(connection, NUMBER.pack(number) + bytes(60_000))
    reader.join()
    assert connection.delivered == count


def between(count: int, members: int) -> None:
    connection = joined(b"between", members)
    data = bytes(1_000_000)
    for _ in range(count):
        send(connection, data)
        assert (code := connection.dispatch(ALL)) == OK, code
    connection.wait(lambda: connection.delivered >= count * members)
    # No member leaves until all have received everything.
    send(connection, b"end")
    connection.wait(lambda: connection.delivered >= (count + 1) * members)


def pause(count: int) -> None:
    sender = os.fork()
    connection = joined(b"pause", 2)
    if not sender:
        for number in range(count):
            send(connection, NUMBER.pack(number) + bytes(1_000_000))
            connection.expect_delivered(1)
        os._exit(0)
    in_order(connection)
    assert os.waitpid(sender, 0)[1] == 0
    connection.expect_delivered(count)


def send_on() -> None:
    connection = joined(b"send")
    say("sending")
    end = time.monotonic() + PATIENCE_S
    while (code := multicast(connection, bytes(60_000))) in (OK, TRY_AGAIN) and time.monotonic() < end:
        if code == OK:
            end = time.monotonic() + PATIENCE_S
    say("told", code)


HABITS: dict[str, Callable[..., None]] = {"threads": threads, "between": between, "pause": pause, "send": send_on}

if __name__ == "__main__":
    HABITS[sys.argv[1]](*map(int, sys.argv[2:]))
