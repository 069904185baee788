"""System call numbers, including those of architectures that the tests do not run on."""

import re
import runpy
import sys
from pathlib import Path

import pytest

from totemd.files.store import kernel_writes
from totemd.files.store.kernel_writes import _CALLS
from totemd.host import architecture

pytestmark = pytest.mark.realtime

HEADERS = {"x86_64": "x86_64-linux-gnu/asm/unistd_64.h", "aarch64": "asm-generic/unistd.h"}


@pytest.mark.parametrize("machine", _CALLS)
def test_syscall_numbers_match_the_kernel_headers(machine):
    header = Path("/usr/include") / HEADERS[machine]
    if not header.exists():
        pytest.skip(f"there is no {header}")
    numbers = dict(re.findall(r"#define __NR_io_(\w+) (\d+)", header.read_text()))
    assert _CALLS[machine] == tuple(int(numbers[name]) for name in ("setup", "destroy", "getevents", "submit"))


def test_a_32_bit_program_does_not_use_the_numbers_of_its_64_bit_kernel(monkeypatch):
    monkeypatch.setattr(sys, "maxsize", 2**31 - 1)
    monkeypatch.setattr(kernel_writes, "ARCHITECTURE", runpy.run_path(architecture.__file__)["ARCHITECTURE"])
    with pytest.raises(OSError, match="not supported on architecture 32-bit"):
        kernel_writes.KernelWrites(bell=-1)
