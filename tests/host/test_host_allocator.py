"""The allocator keeps freed memory in the daemon, as measured by page faults."""

import os
import platform
import subprocess
import sys

import pytest

pytestmark = pytest.mark.realtime

PROGRAM = """
import resource
from totemd.host.allocator import keep_memory

def pages():
    return resource.getrusage(resource.RUSAGE_SELF).ru_minflt

keep_memory()
for turn in range(30):
    if turn == 3:
        before = pages()
    buffers = [bytes(size) for size in (1 << 20, 1 << 20, 1 << 20, 1 << 20)]
    del buffers
print(pages() - before)
"""


def test_large_buffers_reuse_freed_memory() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    assert int(done.stdout) < 1000


HUGE = """
import ctypes
from totemd.host.allocator import keep_memory, reserve_huge_pages

keep_memory(48 << 20)
reserve_huge_pages(40 << 20)
buffers = [bytearray(500_000) for _ in range(40)]
address = ctypes.addressof(ctypes.c_char.from_buffer(buffers[-1]))
for line in open("/proc/self/smaps"):
    first = line.split()[0]
    if not first.endswith(":"):
        begin, end = (int(number, 16) for number in first.split("-"))
    elif first == "VmFlags:" and begin <= address < end:
        print(line)
"""


def test_buffers_are_advised_to_use_huge_pages() -> None:
    done = subprocess.run([sys.executable, "-c", HUGE], capture_output=True, text=True, check=True)
    assert ("hg" in done.stdout.split()) == os.path.exists("/sys/kernel/mm/transparent_hugepage")


IDLE = """
import ctypes
from totemd.host.allocator import keep_memory, reserve_huge_pages

keep_memory(48 << 20)
reserve_huge_pages(40 << 20)
for line in open("/proc/self/smaps"):
    if not line.split()[0].endswith(":"):
        # Python asks for huge pages for its own arenas, which lie elsewhere.
        is_heap = "[heap]" in line
    elif line.startswith("Rss:"):
        resident_kib = line.split()[1]
    elif is_heap and line.startswith("VmFlags:") and "hg" in line.split():
        print(resident_kib)
"""


def test_an_idle_process_uses_no_page_that_could_become_huge() -> None:
    done = subprocess.run([sys.executable, "-c", IDLE], capture_output=True, text=True, check=True)
    assert set(done.stdout.split()) == ({"0"} if os.path.exists("/sys/kernel/mm/transparent_hugepage") else set())


TRIMMED = """
import ctypes, re
from totemd.host.allocator import keep_memory, reserve_huge_pages, trim_heap

def report():
    print(int(re.search(r"RssAnon:(.*)kB", open("/proc/self/status").read())[1]) >> 10)

keep_memory(48 << 20)
reserve_huge_pages(40 << 20)
buffers = [bytearray(50_000) for _ in range(700)]
report()
buffers = buffers[::20]
trim_heap()
# Do at once what khugepaged does within a minute.
MADV_COLLAPSE = 25
for buffer in buffers:
    address = ctypes.addressof(ctypes.c_char.from_buffer(buffer))
    ctypes.CDLL(None).madvise(ctypes.c_size_t(address >> 21 << 21), ctypes.c_size_t(1 << 21), MADV_COLLAPSE)
report()
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs malloc_trim")
def test_trimmed_memory_does_not_come_back_as_huge_pages() -> None:
    done = subprocess.run([sys.executable, "-c", TRIMMED], capture_output=True, text=True, check=True)
    full_mib, trimmed_mib = map(int, done.stdout.split())
    assert trimmed_mib < full_mib - 20
