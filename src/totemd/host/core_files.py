"""Core files: none of a process that has keys in its memory.

The service manager's watchdog ends a daemon that stands still by SIGABRT, of which the kernel would make one.
"""

import ctypes
import faulthandler
from contextlib import suppress
from typing import Final

_PR_SET_DUMPABLE: Final = 4


def keep_memory_secret() -> None:
    """From here on no core file is made of this process, and others of the same user cannot look into it (prctl(2)). A
    limit would not do: it does not hold where cores are piped to a program (core(5))."""
    # It cannot fail with this value.
    ctypes.CDLL(None).prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0)


def tell_where_it_ended() -> None:
    """Have a signal that would make a core file write to stderr what the thread was doing that gets it, the loop's as a
    rule, without any value. Not all of them: others run on meanwhile, and reading what they do can end in a fault."""
    # Somebody may have closed stderr.
    with suppress(RuntimeError, ValueError, OSError):
        faulthandler.enable(all_threads=False)
