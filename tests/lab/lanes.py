"""Decides which test files run side by side when pytest has several workers, and at what priority.

Tests with daemons run in real time and mostly wait; most workers take those. The last worker takes the tests that only
compute, at the lowest priority, so that daemons do not wait for it. With five or more workers, another one takes the
tests that build and install software, one at a time and at a priority in between. A file marked `alone` comes
last, and waits until no other test runs.
"""

import fcntl
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from enum import Enum
from pathlib import Path
from typing import Any, Final

import pytest

import markers


class Lane(Enum):
    """A kind of test. The value is added to the nice value of its processes."""

    DAEMONS = 0
    INSTALLING = 10
    COMPUTING = 19


INSTALLING_WORKERS_MIN: Final = 5

LABS: Final = frozenset({"make_lab", "make_loopback"})
"""Fixtures that start daemons."""

PRIORITY: Final = os.getpriority(os.PRIO_PROCESS, 0)


def is_worker(config: pytest.Config) -> bool:
    """Return whether this process is a pytest-xdist worker."""
    # Not by the environment, which a pytest that a test starts inherits.
    return hasattr(config, "workerinput")


def lane_of(file: str | Path) -> Lane:
    """Return the lane of a test file."""
    marked = markers.of_file(file)
    if "installs" in marked:
        return Lane.INSTALLING
    return Lane.DAEMONS if markers.is_realtime(marked) else Lane.COMPUTING


def turn(item: pytest.Item) -> tuple[bool, ...]:
    """Return the test's sort key. Raises UsageError if the test starts daemons but its file does not say so."""
    marked = markers.of_file(item.path)
    starts_daemons = item.get_closest_marker("root") or not LABS.isdisjoint(getattr(item, "fixturenames", ()))
    if starts_daemons and not markers.is_realtime(marked):
        raise pytest.UsageError(f"{item.nodeid} starts daemons: add pytest.mark.realtime to its file's pytestmark")
    is_short = marked.isdisjoint({"long", "installs"})
    return not markers.is_realtime(marked), "alone" in marked, "first" not in marked, is_short


@contextmanager
def admission(item: pytest.Item) -> Iterator[None]:
    """Keep a test that is marked `alone` apart from the tests of the other workers."""
    if not is_worker(item.config):
        yield
        return
    run = os.open(Path(item.config.option.basetemp).parent, os.O_RDONLY)
    try:
        fcntl.flock(run, fcntl.LOCK_EX if "alone" in markers.of_file(item.path) else fcntl.LOCK_SH)
        yield
    finally:
        # Closing is not enough: a process that the test has forked may still have the descriptor.
        fcntl.flock(run, fcntl.LOCK_UN)
        os.close(run)


def set_priority(item: pytest.Item) -> None:
    """Set the priority of this worker and its future children for the next test.

    Done only as root, because other users could not raise the priority again.
    """
    if is_worker(item.config) and os.geteuid() == 0:
        lane = lane_of(item.path)
        # At the lowest priority, a real-time test among computing ones would miss its deadlines.
        if lane is Lane.COMPUTING and markers.is_realtime(markers.of_test(item)):
            lane = Lane.DAEMONS
        os.setpriority(os.PRIO_PROCESS, 0, min(19, PRIORITY + lane.value))


def next_unit(units: Iterable[str], worker: int, workers: int) -> str | None:
    """Return the next file for a worker (numbered from 0), or None if that worker is finished.

    A worker whose own lane is empty helps with the others. The installing worker never helps with the daemon tests,
    which would raise the load on them.
    """
    files = list(units)
    daemons = [file for file in files if lane_of(file) is Lane.DAEMONS]
    computing = [file for file in files if lane_of(file) is Lane.COMPUTING]
    # Those without daemons go first, because the floods at the start of a run cannot disturb them.
    installing = [file for file in reversed(files) if lane_of(file) is Lane.INSTALLING]
    if workers < INSTALLING_WORKERS_MIN:
        choices = (computing if worker == workers - 1 else daemons) + files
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
