"""Suppression of core dumps for a process that has keys in memory.

The service manager's watchdog kills a stalled daemon with SIGABRT, which would normally produce a core dump.
"""

import ctypes
import faulthandler
from contextlib import suppress
from typing import Final

_PR_SET_DUMPABLE: Final = 4


def disable_core_dumps() -> None:
    """Disable core dumps, and stop the same user's other processes from reading this one's memory (prctl(2))."""
    # RLIMIT_CORE would not be enough: it is ignored when cores are piped to a program (core(5)).
    # The call cannot fail with this argument.
    ctypes.CDLL(None).prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0)


def enable_fatal_traceback() -> None:
    """Install a handler that writes a Python traceback to stderr when a fatal signal arrives."""
    # Unlike a core dump, the traceback contains no values. It covers only the thread that received the signal, usually
    # the event loop's. Other threads keep running, so reading their stacks could cause a fault.
    # stderr may be closed.
    with suppress(RuntimeError, ValueError, OSError):
        faulthandler.enable(all_threads=False)
