"""Python wrappers for the system calls that send, receive and deliver messages.

The compiled build replaces the frequent ones with faster C versions from _syscalls.c.
"""

import ctypes
import os
import socket
import time
from functools import lru_cache
from importlib import import_module
from typing import Final

from totemd.daemon.net.segments import CONTROL_SIZE, segmentation, split
from totemd.host.architecture import ARCHITECTURE
from totemd.limits import DATAGRAM_SIZE_MAX

# The daemon expects a semaphore's count in its first word. That holds on 64-bit little-endian architectures, so only
# those are listed.
_FUTEX_NUMBERS: Final = {"x86_64": 202, "aarch64": 98, "riscv64": 98, "loongarch64": 98, "ppc64le": 221}
FUTEX_NUMBER: Final = _FUTEX_NUMBERS.get(ARCHITECTURE, -1)
"""The system call number of futex(2), or -1 on an unsupported CPU architecture."""
FUTEX_STEP_MAX: Final = 2047
"""The largest amount that one futex(2) call can add to or subtract from a word."""

_FUTEX_WAKE_OP: Final = 5
_FUTEX_OP_SET: Final = 0
_FUTEX_OP_ADD: Final = 1 << 28
# FUTEX_WAKE_OP does a second wake-up if its comparison holds. A semaphore's count is never less than 0, so this
# comparison disables that wake-up.
_FUTEX_OP_CMP_LT: Final = 2 << 24

_SYSCALL: Final = ctypes.CDLL(None, use_errno=True).syscall


def python_receive_many(receiver: socket.socket, into: list[tuple[bytes, str]], limit: int) -> bool:
    """Append (datagram, source address) pairs to `into` until it has at least `limit`, or the socket is empty.

    Return whether the socket was found empty. If this raises OSError, `into` keeps the datagrams read before.
    """
    while len(into) < limit:
        try:
            data, control, _, source = receiver.recvmsg(DATAGRAM_SIZE_MAX, CONTROL_SIZE)
        except BlockingIOError:
            return True
        address = source[0].partition("%")[0]
        for part in split(data, control):
            into.append((part, address))
    return False


def python_send_to_many(sender: socket.socket, data: bytes, segment_size: int, targets: list[tuple[str, int]]) -> int:
    """Send `data` to each (IP address, port) in `targets`, and return the number of successful sends.

    Sending stops at the first failure. Unless `segment_size` is 0, the kernel splits `data` into datagrams of that
    size.
    """
    control = segmentation(segment_size) if segment_size else []
    for index, target in enumerate(targets):
        try:
            sender.sendmsg([data], control, 0, target)
        except OSError:
            return index
    return len(targets)


def python_read_clock(clock: int) -> float:
    """Return the time of a clock, such as CLOCK_MONOTONIC_RAW, in seconds."""
    return time.clock_gettime(clock)


def python_futex_add(address: int, step: int) -> None:
    """Atomically add `step` to the shared 32-bit word at `address`, and wake a waiter if `step` is positive.

    Raise OSError if the address is not backed by memory.
    """
    _futex(address, _FUTEX_OP_ADD, step)


def futex_clear(address: int) -> None:
    """Atomically set the shared 32-bit word at `address` to 0. Raise OSError if the address is not backed by memory."""
    _futex(address, _FUTEX_OP_SET, 0)


def _futex(address: int, operator: int, operand: int) -> None:
    if _SYSCALL(*_futex_arguments(address, operator, operand)) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


# Building ctypes arguments costs as much as delivering several messages.
@lru_cache(maxsize=256)
def _futex_arguments(address: int, operator: int, operand: int) -> tuple[ctypes.c_long, ...]:
    operation = operator | _FUTEX_OP_CMP_LT | (operand & 0xFFF) << 12
    return tuple(map(ctypes.c_long, (FUTEX_NUMBER, address, _FUTEX_WAKE_OP, operand > 0, 0, address, operation)))


def _from_c[Function](name: str, twin: Function) -> Function:
    try:
        function: Function = getattr(import_module("totemd.daemon._syscalls"), name)
    except ImportError:
        return twin
    return function


receive_many: Final = _from_c("receive_many", python_receive_many)
send_to_many: Final = _from_c("send_to_many", python_send_to_many)
futex_add: Final = _from_c("futex_add", python_futex_add)
read_clock: Final = _from_c("read_clock", python_read_clock)
