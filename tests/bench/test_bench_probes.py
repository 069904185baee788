"""How the benchmark reads process statistics and the output of its helpers."""

import os

import pytest

from totemd_bench.watch import View, parse_views, since
from totemd_lab.proc import cpu_ns, kilobytes, memory

pytestmark = pytest.mark.realtime


def test_proc_status_lines_are_parsed() -> None:
    text = "VmHWM:\t    2048 kB\nVmRSS:\t     512 kB\n"
    assert (kilobytes(text, "VmRSS"), kilobytes(text, "VmHWM"), kilobytes(text, "Pss")) == (512 * 1024, 2048 * 1024, 0)


def test_memory_and_cpu_of_this_process_are_measured() -> None:
    pid = os.getpid()
    before = cpu_ns(pid)
    found = memory(pid)
    assert 0 < found.proportional <= found.resident <= found.peak
    assert 0 < before <= cpu_ns(pid)


def test_views_are_read_up_to_the_last_whole_line() -> None:
    assert parse_views("5 7 40 1 2 1\n9 8 44 0 3 1 2\n11 9 1") == [
        View(5, 7, (1, 2), 40),
        View(9, 8, (1, 2, 3), 44, quorate=False),
    ]
    assert parse_views("") == []


def test_a_view_counts_from_its_latest_installation() -> None:
    both, alone = (1, 2), (1,)
    views = [View(1, 0, both), View(2, 0, alone), View(3, 0, both), View(4, 0, both)]
    assert since(views, both) == View(3, 0, both)
    assert since(views, alone) is None
    assert since([], both) is None
