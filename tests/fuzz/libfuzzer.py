"""Runs LLVM's libFuzzer on a Python function, and shows it the branches that Python takes.

libFuzzer does not see the operands of comparisons. So a long constant, such as a keyword, needs a seed that has it.
"""

import ctypes
import os
import platform
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path
from types import CodeType
from typing import Final, NoReturn

COUNTERS: Final = 1 << 16
_TOOL: Final = sys.monitoring.COVERAGE_ID
_EVENTS: Final = sys.monitoring.events
_CALLBACK: Final = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t)


class NotInstalled(Exception):
    """This machine has no libFuzzer."""


@cache
def load() -> ctypes.CDLL:
    """Link LLVM's static library into a shared one, and load that. Raises NotInstalled."""
    pattern = f"llvm-*/lib/clang/*/lib/linux/libclang_rt.fuzzer_no_main-{platform.machine()}.a"
    archive = max(Path("/usr/lib").glob(pattern), default=None)
    if archive is None:
        raise NotInstalled("fuzzing needs libFuzzer and gcc: apt install libclang-rt-dev gcc")
    with tempfile.TemporaryDirectory() as scratch:
        library = Path(scratch, "libfuzzer.so")
        inputs = ["-Wl,--undefined=LLVMFuzzerRunDriver", archive, "-l:libstdc++.so.6", "-lm"]
        subprocess.run(["gcc", "-shared", "-o", library, *inputs], check=True)
        return ctypes.CDLL(library)


def fuzz(target: Callable[[bytes], None], watched: tuple[str, ...], arguments: Sequence[str]) -> NoReturn:
    """Fuzz `target`, guided by the code in the files whose paths begin with one of `watched`.

    `arguments` are libFuzzer's, with the program's name first. An exception is a finding. libFuzzer ends the process.
    """
    library = load()
    counters = bytearray(COUNTERS)
    shared = (ctypes.c_char * COUNTERS).from_buffer(counters)
    library["__sanitizer_cov_8bit_counters_init"](shared, ctypes.byref(shared, COUNTERS))
    _count_branches(counters, watched)

    @_CALLBACK
    def run_one(address: int, size: int) -> int:
        try:
            target(ctypes.string_at(address, size))
        except BaseException:
            traceback.print_exc()
            sys.stderr.flush()
            # libFuzzer saves the input on this signal.
            os.abort()
        return 0

    argc = ctypes.c_int(len(arguments))
    argv = (ctypes.c_char_p * (len(arguments) + 1))(*map(os.fsencode, arguments))
    sys.exit(library.LLVMFuzzerRunDriver(ctypes.byref(argc), ctypes.byref(ctypes.pointer(argv)), run_one))


def _count_branches(counters: bytearray, watched: tuple[str, ...]) -> None:
    """Give each branch and each function's entry a counter. libFuzzer reads and clears them after each input."""
    indexes: dict[tuple[int, int, int], int] = {}

    def count(code: CodeType, source: int, destination: int = -1) -> object:
        if not code.co_filename.startswith(watched):
            return sys.monitoring.DISABLE
        index = indexes.setdefault((id(code), source, destination), len(indexes) % COUNTERS)
        if counters[index] < 255:
            counters[index] += 1
        return None

    sys.monitoring.use_tool_id(_TOOL, "libFuzzer")
    events = (_EVENTS.PY_START, _EVENTS.BRANCH_LEFT, _EVENTS.BRANCH_RIGHT)
    for event in events:
        sys.monitoring.register_callback(_TOOL, event, count)
    sys.monitoring.set_events(_TOOL, sum(events))
