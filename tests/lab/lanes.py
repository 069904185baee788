"""Decides which test files run side by side when pytest has several workers, and at what priority.

Tests with daemons run in real time and mostly wait; most workers take those. The last worker takes the tests that only
compute, at the lowest priority, so that daemons do not wait for it. With five or more workers, another one takes the
tests that build and install software, one at a time and at a priority in between.
"""

import os
from collections.abc import Iterable
from enum import Enum
from typing import Any, Final

import pytest


class Lane(Enum):
    """A kind of test. The value is added to the nice value of its processes."""

    DAEMONS = 0
    INSTALLING = 10
    COMPUTING = 19


INSTALLING: Final = (
    "tests/compiled/test_compiled.py",
    "tests/compiled/test_rebuild.py",
    "tests/integration/systemd/test_new_machines.py",
    "tests/integration/systemd/test_migration.py",
    "tests/integration/systemd/test_crmsh.py",
)
"""Tests that spend minutes in tools such as pip, apt, pcs and crmsh.

The first runs no daemons, so the flood tests at the start of a run cannot disturb it.
"""

INSTALLING_WORKERS_MIN: Final = 5

DAEMONS: Final = (
    # The first three start together. The flood and many-node tests saturate all CPUs, which chaos tolerates.
    "tests/integration/test_flood.py",
    "tests/chaos/test_chaos.py",
    "tests/packaging/test_deb.py",
    "tests/integration/test_many_nodes.py",
    # Tests that take minutes start early, so that they do not delay the end of the run.
    "tests/integration/systemd/test_new_machines.py",
    "tests/integration/systemd/test_migration.py",
    "tests/integration/systemd/test_crmsh.py",
    "tests/integration/systemd/disasters/",
    "tests/integration/systemd/test_service_graphs.py",
    "tests/integration/systemd/test_service_packages.py",
    "tests/integration/systemd/test_service_runner.py",
    "tests/integration/corosync/test_knet_rings.py",
    "tests/integration/test_sick_node.py",
    "tests/management/",
    "tests/promise/",
    "tests/bench/test_bench_run.py",
    "tests/files/mount/",
    "tests/knet/test_knet_beside_libknet.py",
    "tests/integration/test_silent_machines.py",
    "tests/integration/test_nodelists_that_differ.py",
    "tests/integration/test_one_order.py",
    "tests/packaging/",
    "tests/integration/",
    "tests/daemon/",
    "tests/host/",
    "tests/ha/test_ha_checks.py",
    "tests/ha/test_ha_host.py",
    "tests/client/",
    "tests/compiled/test_compiled_client.py",
    "tests/files/store/",
    "tests/cli/",
    "tests/web/",
    "tests/alerts/",
    "tests/witness/",
    "tests/bench/",
)
"""Test id prefixes in scheduling order; the longest match wins.

List every test that starts daemons or waits in real time.
"""

LABS: Final = frozenset({"make_lab", "make_loopback_lab"})
"""Fixtures that start daemons."""

LONG: Final = ("tests/compiled/", "tests/sim/")
"""The longest CPU-bound tests. They are scheduled before the other ones, so as not to delay the run's end."""

PRIORITY: Final = os.getpriority(os.PRIO_PROCESS, 0)


def is_worker() -> bool:
    """Return whether this process is a pytest-xdist worker."""
    return "PYTEST_XDIST_WORKER" in os.environ


def place_of(nodeid: str) -> int | None:
    """Return the index of a test or test file in DAEMONS, or None if it is CPU-bound."""
    places = [(len(beginning), place) for place, beginning in enumerate(DAEMONS) if nodeid.startswith(beginning)]
    return max(places)[1] if places else None


def lane_of(nodeid: str) -> Lane:
    """Return the lane of a test or a test file."""
    if nodeid.startswith(INSTALLING):
        return Lane.INSTALLING
    return Lane.COMPUTING if place_of(nodeid) is None else Lane.DAEMONS


def takes_long(item: pytest.Item) -> bool:
    """Return whether the test starts daemons or is otherwise slow."""
    slow = item.get_closest_marker("slow") is not None
    return slow or item.nodeid.startswith(LONG) or place_of(item.nodeid) is not None


def turn(item: pytest.Item) -> tuple[int, int]:
    """Return the test's sort key. Raises UsageError if the test starts daemons but is not listed in DAEMONS."""
    place = place_of(item.nodeid)
    if place is not None:
        return 0, place
    if item.get_closest_marker("root") or not LABS.isdisjoint(getattr(item, "fixturenames", ())):
        raise pytest.UsageError(f"{item.nodeid} starts daemons: list its directory in tests/lab/lanes.py")
    return (1 if item.nodeid.startswith(LONG) else 2), 0


def set_priority(item: pytest.Item) -> None:
    """Set the priority of this worker and its future children for the next test.

    Done only as root, because other users could not raise the priority again.
    """
    if is_worker() and os.geteuid() == 0:
        os.setpriority(os.PRIO_PROCESS, 0, min(19, PRIORITY + lane_of(item.nodeid).value))


def next_unit(units: Iterable[str], worker: int, workers: int) -> str | None:
    """Return the next file for a worker (numbered from 0), or None if that worker is finished.

    A worker whose own lane is empty helps with the others. The installing worker never helps with the daemon tests,
    which would raise the load on them.
    """
    files = list(units)
    daemons = [file for file in files if lane_of(file) is Lane.DAEMONS]
    computing = [file for file in files if lane_of(file) is Lane.COMPUTING]
    installing = [file for prefix in INSTALLING for file in files if file.startswith(prefix)]
    if workers < INSTALLING_WORKERS_MIN:
        choices = [file for file in files if (place_of(file) is None) == (worker == workers - 1)] + files
    elif worker == workers - 1:
        choices = computing + daemons + installing
    elif worker == workers - 2:
        choices = installing + computing
    else:
        choices = daemons + installing + computing
    return next(iter(choices), None)


def scheduler(config: pytest.Config, log: Any) -> Any:
    """Return the xdist scheduler, which assigns files in the order of `turn`."""
    from xdist.scheduler import LoadFileScheduling

    class Scheduling(LoadFileScheduling):
        def _assign_work_unit(self, node: Any) -> None:
            # A worker that replaces a crashed one has a higher number, and so takes daemon tests first.
            unit = next_unit(self.workqueue, int(node.gateway.id.removeprefix("gw")), self.numnodes)
            if unit is None:
                node.shutdown()
                return
            self.workqueue.move_to_end(unit, last=False)
            super()._assign_work_unit(node)

    config.option.loadscopereorder = False
    return Scheduling(config, log)
