"""The checks of the daemons' resource usage and exit statuses."""

import pytest

from totemd_chaos.checks import MEBIBYTE, exit_faults, resource_faults
from totemd_lab.judges.recordings import DaemonRun, Sample


def run(*, status: int | None = None, began: bool = True, asked: frozenset[int] = frozenset()) -> DaemonRun:
    return DaemonRun(1, "T", 4, 100.0, None if status is None else 160.0, status, set(asked), began)


def occupied(*, growth_bytes: int = 0, descriptors: int = 0, seconds: int = 200) -> DaemonRun:
    found = run()
    for second in range(0, seconds, 2):
        rss = 40 * MEBIBYTE + growth_bytes * second // seconds
        found.samples.append(Sample(100.0 + second, rss, 12 + descriptors * second // seconds, second / 10))
    return found


@pytest.mark.parametrize(
    ("daemon", "good"),
    [
        (run(), True),
        (run(status=-9, asked=frozenset({9})), True),
        (run(status=0, asked=frozenset({15})), True),
        (run(status=-9, asked=frozenset({9, 15})), True),
        (run(status=-15, began=False, asked=frozenset({15})), True),
        (run(status=-15, asked=frozenset({15})), False),
        (run(status=1, asked=frozenset({15})), False),
        (run(status=0), False),
        (run(status=1), False),
        (run(status=-9), False),
        (run(status=-6, asked=frozenset({9})), False),
    ],
)
def test_daemon_exit_statuses_are_checked(daemon: DaemonRun, good: bool) -> None:
    assert (list(exit_faults([daemon])) == []) == good


def test_memory_and_descriptors_are_flat() -> None:
    assert list(resource_faults([occupied()])) == []
    assert [found.property for found in resource_faults([occupied(growth_bytes=40 * MEBIBYTE)])] == ["memory"]
    assert [found.property for found in resource_faults([occupied(descriptors=20)])] == ["descriptors"]
    assert list(resource_faults([occupied(growth_bytes=40 * MEBIBYTE, seconds=40)])) == []


def test_clients_that_connect_late_are_no_leak() -> None:
    late = occupied()
    late.samples[:40] = [Sample(sample.time, sample.rss_bytes, 1, sample.cpu_s) for sample in late.samples[:40]]
    assert list(resource_faults([occupied(), late, occupied()])) == []
    leaking = [occupied(descriptors=20) for _ in range(3)]
    assert [found.property for found in resource_faults([late, *leaking])] == ["descriptors"] * 3
