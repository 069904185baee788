"""Asynchronous disk writes for totemd-files. They use Linux AIO (io_submit(2)), so they need no worker thread."""

import ctypes
import os
from struct import Struct
from typing import Final

from totemd.host.architecture import ARCHITECTURE
from totemd.host.portability import RWF_DSYNC

_CALLS: Final = {"x86_64": (206, 207, 208, 209), "aarch64": (0, 1, 4, 2)}
"""The system call numbers of io_setup, io_destroy, io_getevents and io_submit."""

_ONE: Final = ctypes.c_long(1)

_PWRITE: Final = 1
_IOCB_FLAG_RESFD: Final = 1
"""IOCB_FLAG_RESFD: signal an eventfd when the write completes."""

_IOCB: Final = Struct("<QIIHhIQQqQII")
"""The binary layout of Linux's `struct iocb`, which describes one asynchronous IO request."""

_EVENT: Final = Struct("<QQqq")
"""The binary layout of Linux's `struct io_event`, which reports the result of an asynchronous IO request."""


class KernelWrites:
    """Writes to a file with Linux kernel AIO, one write at a time. The data is on disk when a write completes."""

    def __init__(self, bell: int) -> None:
        """Create a Linux AIO context that signals the eventfd `bell` after each write. Raise OSError if unsupported."""
        calls = _CALLS.get(ARCHITECTURE)
        if calls is None:
            raise OSError(f"asynchronous disk writes are not supported on architecture {ARCHITECTURE}")
        self._setup, self._destroy, self._events, self._submit = map(ctypes.c_long, calls)
        self._eventfd = bell
        # None of these calls blocks, so there is no need to release the GIL.
        self._system_call = ctypes.PyDLL(None, use_errno=True).syscall
        self._system_call.restype = ctypes.c_long
        self._context = ctypes.c_ulong(0)
        self._iocb = ctypes.create_string_buffer(_IOCB.size)
        self._pointer = ctypes.pointer(ctypes.pointer(self._iocb))
        self._event = ctypes.create_string_buffer(_EVENT.size)
        self._call(self._setup, _ONE, ctypes.byref(self._context))

    def _call(self, number: ctypes.c_long, *arguments: object) -> int:
        found: int = self._system_call(number, *arguments)
        if found < 0:
            error = ctypes.get_errno()
            raise OSError(error, os.strerror(error))
        return found

    def begin(self, file: int, address: int, size: int, place: int) -> bool:
        """Start writing `size` bytes from the memory at `address` to `file`, at the offset `place`.

        Return whether the kernel has queued the write. Raise OSError if io_submit(2) fails.
        """
        _IOCB.pack_into(
            self._iocb, 0, 0, 0, RWF_DSYNC, _PWRITE, 0, file, address, size, place, 0, _IOCB_FLAG_RESFD, self._eventfd
        )
        return self._call(self._submit, self._context, _ONE, self._pointer) == 1

    def end(self) -> int:
        """Return the number of bytes that the completed write has written. Raise OSError if it has failed."""
        self._call(self._events, self._context, _ONE, _ONE, self._event, None)
        _, _, written, _ = _EVENT.unpack(self._event)
        if written < 0:
            raise OSError(-written, os.strerror(-written))
        return int(written)

    def close(self) -> None:
        """Wait for any write in progress, and free the Linux AIO context with io_destroy(2)."""
        if self._context.value:
            self._call(self._destroy, self._context)
            self._context.value = 0
