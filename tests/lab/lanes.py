"""Which tests are run beside each other when there are several worker processes: `make test`, `pytest -n 4`.

Tests with daemons live in real time, and mostly wait: all workers but one take them, file by file. The last worker
takes the others, which only compute, at the lowest priority, so that daemons do not wait for it. Who finds nothing of
its own kind any more helps with the other.
"""

import os
from collections.abc import Iterable
from typing import Any, Final

import pytest

DAEMONS: Final = (
    # The first three begin together. The floods and the many nodes take all processors, which chaos does not mind.
    "tests/integration/test_flood.py",
    "tests/chaos/test_chaos.py",
    "tests/packaging/test_deb.py",
    "tests/integration/test_many_nodes.py",
    # What takes minutes, so that nobody is left with it at the end.
    "tests/integration/systemd/test_new_machines.py",
    "tests/integration/systemd/test_migration.py",
    "tests/integration/systemd/test_crmsh.py",
    "tests/integration/corosync/test_knet_rings.py",
    "tests/integration/test_sick_node.py",
    "tests/packaging/",
    "tests/integration/",
    "tests/management/",
    "tests/promise/",
    "tests/daemon/",
    "tests/host/",
    "tests/client/",
    "tests/files/mount/",
    "tests/files/store/",
    "tests/cli/",
    "tests/web/",
    "tests/alerts/",
    "tests/bench/",
)
"""Beginnings of tests' names, in the order in which they are handed out; the longest counts. Whatever starts daemons or
waits for a clock belongs here."""

LABS: Final = frozenset({"make_lab", "make_loopback_lab"})
"""Fixtures that start daemons."""

LONG: Final = ("tests/compiled/", "tests/sim/")
"""What computes longest is handed out before the rest, so that nobody is left with it at the end."""

PRIORITY: Final = os.getpriority(os.PRIO_PROCESS, 0)
NICE: Final = min(19, PRIORITY + 19)
COMPILING: Final = "tests/compiled/"
"""One long step that nobody can share, so it goes before all else that only computes."""


def is_worker() -> bool:
    """Whether this process is one of several."""
    return "PYTEST_XDIST_WORKER" in os.environ


def place_of(nodeid: str) -> int | None:
    """The place of a test, or of its file, among those with daemons; None if it only computes."""
    places = [(len(beginning), place) for place, beginning in enumerate(DAEMONS) if nodeid.startswith(beginning)]
    return max(places)[1] if places else None


def takes_long(item: pytest.Item) -> bool:
    """Whether it starts daemons, or computes for more than a moment."""
    slow = item.get_closest_marker("slow") is not None
    return slow or item.nodeid.startswith(LONG) or place_of(item.nodeid) is not None


def turn(item: pytest.Item) -> tuple[int, int]:
    """By this tests are sorted. Raises UsageError for a test whose daemons would run beside those of all others."""
    place = place_of(item.nodeid)
    if place is not None:
        return 0, place
    if item.get_closest_marker("root") or not LABS.isdisjoint(getattr(item, "fixturenames", ())):
        raise pytest.UsageError(f"{item.nodeid} starts daemons: list its directory in tests/lab/lanes.py")
    return (1 if item.nodeid.startswith(LONG) else 2), 0


def set_priority(item: pytest.Item) -> None:
    """Give this process, and what it starts, the priority of the test that comes. Nobody but root could go back."""
    if is_worker() and os.geteuid() == 0:
        nice = NICE - 9 if item.nodeid.startswith(COMPILING) else NICE
        os.setpriority(os.PRIO_PROCESS, 0, nice if place_of(item.nodeid) is None else PRIORITY)


def next_unit(units: Iterable[str], *, computes: bool) -> str:
    """Which of these files a worker is given: the first of its kind, or else the first."""
    files = list(units)
    return next((file for file in files if (place_of(file) is None) == computes), files[0])


def scheduler(config: pytest.Config, log: Any) -> Any:
    """What hands out files, in the order of `turn`."""
    from xdist.scheduler import LoadFileScheduling

    class Scheduling(LoadFileScheduling):
        def _assign_work_unit(self, node: Any) -> None:
            unit = next_unit(self.workqueue, computes=node is self.nodes[-1])
            self.workqueue.move_to_end(unit, last=False)
            super()._assign_work_unit(node)

    config.option.loadscopereorder = False
    return Scheduling(config, log)
