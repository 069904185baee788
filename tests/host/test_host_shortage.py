"""Reserved threads, memory locks and limits, and the record of shortages."""

import errno
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from markers import examples
from totemd.host.shortage.failures import Shortages, lacking
from totemd.host.shortage.memory import memory_bytes

# Root is exempt from the limits.
AS_USER = "if not os.getuid(): os.setuid(64399)"


def output_of(program, *arguments):
    command = [sys.executable, "-c", program, *map(str, arguments)]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=100, check=True).stdout.splitlines()


def test_essential_work_runs_without_free_tasks_while_other_work_hangs():
    program = f"""
import os, resource, threading, trio, trio.testing
from totemd.host.shortage.failures import SHORTAGES
from totemd.host.shortage.threads import in_thread, reserve_threads
async def main():
    reserve_threads()
    {AS_USER}
    resource.setrlimit(resource.RLIMIT_NPROC, (0, 0))
    freed, done = threading.Event(), []
    async with trio.open_nursery() as tasks:
        for _ in range(8):
            tasks.start_soon(in_thread, lambda: done.append(freed.wait()))
        await trio.testing.wait_all_tasks_blocked()
        await in_thread(freed.set, essential=True)
    print(len(done), SHORTAGES.present())
trio.run(main)
"""
    assert output_of(program) == ["8 ['tasks']"]


def test_under_a_finite_limit_nothing_is_locked_and_allocations_work():
    program = f"""
import os, resource
from totemd.host.shortage.memory import lock_memory
limit = min(resource.getrlimit(resource.RLIMIT_MEMLOCK)[1] % 2**64, 2**26)
resource.setrlimit(resource.RLIMIT_MEMLOCK, (limit, limit))
{AS_USER}
print("LimitMEMLOCK=infinity" in lock_memory(), len(bytes(2**27)))
"""
    assert output_of(program) == [f"True {2**27}"]


def test_the_ring_number_is_saved_without_descriptors(tmp_path):
    program = """
import pathlib, resource, sys
from totemd.host.state import StateDirectory
state = StateDirectory(pathlib.Path(sys.argv[1]), 1)
state.store_ring_seq(4)
state.store_ring_seq(8)
resource.setrlimit(resource.RLIMIT_NOFILE, (0, 0))
state.store_ring_seq(12)
"""
    output_of(program, tmp_path)
    assert int.from_bytes((tmp_path / "ringid_1").read_bytes(), sys.byteorder) == 12


@settings(max_examples=examples(30), deadline=None)
@given(st.lists(st.none() | st.integers(1, 2**40), min_size=1, max_size=4), st.booleans())
def test_the_lowest_limit_of_any_ancestor_counts(limits, is_unified):
    line, top, name = ("0:", "", "memory.max") if is_unified else ("4:memory", "memory", "memory.limit_in_bytes")
    with tempfile.TemporaryDirectory() as root:
        Path(root, "proc/self").mkdir(parents=True)
        Path(root, "proc/self/cgroup").write_text(f"{line}:/{'a/' * (len(limits) - 1)}\n")
        for depth, limit in enumerate(limits):
            group = Path(root, "sys/fs/cgroup", top, "a/" * depth)
            group.mkdir(parents=True)
            (group / name).write_text(f"{limit or 'max'}\n")
        host_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        assert memory_bytes(Path(root)) == min([host_bytes, *filter(None, limits)])


def test_a_group_of_errors_is_a_shortage_only_if_all_are():
    assert lacking(ExceptionGroup("", [MemoryError(), OSError(errno.ENOBUFS, "")])) == "memory"
    assert not lacking(ExceptionGroup("", [MemoryError(), OSError(errno.EIO, "")]))


def test_a_shortage_is_logged_once_and_published(tmp_path):
    shortages, lines = Shortages(), []
    shortages.log = lines.append
    shortages.publish_in(tmp_path)
    for number in (errno.EMFILE, errno.ENFILE, errno.ENOSPC):
        shortages.explain(OSError(number, ""))
    assert len(lines) == 1
    assert Shortages.published_in(tmp_path).present() == ["file descriptors"]


@pytest.mark.parametrize("data", [b"", b"\xff", b"[1, 2]", b'["", {"tasks": []}]', b'["", {"tasks": -100}]'])
def test_a_damaged_or_old_record_shows_no_shortage(tmp_path, data):
    (tmp_path / "shortages").write_bytes(data)
    assert Shortages.published_in(tmp_path).present() == []


def test_a_bug_is_described_without_free_descriptors():
    program = """
import resource
from totemd.ha.runner.boundary import contained, describe_bug
def faulty():
    {}.wrong
resource.setrlimit(resource.RLIMIT_NOFILE, (0, 0))
with contained(lambda error: print(describe_bug(error))):
    faulty()
"""
    *_, frame, error = filter(None, output_of(program))
    assert frame == '  File "<string>", line 5, in faulty'
    assert error.startswith("AttributeError")
