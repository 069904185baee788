"""Tests with daemons and CPU-bound tests are scheduled in parallel."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import lanes
import suites

ROOT = Path(__file__).parents[1]


def item(nodeid: str, *, fixtures: tuple[str, ...] = (), root: bool = False) -> Any:
    marker = pytest.mark.root if root else None
    return SimpleNamespace(nodeid=nodeid, fixturenames=fixtures, get_closest_marker=lambda name: marker)


def test_one_worker_runs_cpu_bound_tests_and_the_others_daemon_tests() -> None:
    units = ["tests/daemon/test_a.py", "tests/cli/test_b.py", "tests/sim/test_c.py", "tests/wire/test_d.py"]
    assert lanes.next_unit(units, 0, 4) == units[0]
    assert lanes.next_unit(units, 3, 4) == units[2]
    assert lanes.next_unit(units[2:], 0, 4) == units[2]
    assert lanes.next_unit(units[:2], 3, 4) == units[0]


def test_a_fifth_worker_installs_and_computes_but_takes_no_daemon_tests() -> None:
    crmsh, compiled = "tests/integration/systemd/test_crmsh.py", "tests/compiled/test_rebuild.py"
    daemon, wire = "tests/daemon/test_b.py", "tests/wire/test_c.py"

    def choices(*units: str) -> list[str | None]:
        return [lanes.next_unit(units, worker, 5) for worker in range(5)]

    assert choices(crmsh, daemon, compiled, wire) == [daemon, daemon, daemon, compiled, wire]
    assert choices(daemon, wire) == [daemon, daemon, daemon, wire, wire]
    assert choices(daemon) == [daemon, daemon, daemon, None, daemon]
    assert choices(crmsh) == [crmsh] * 5


def test_daemon_tests_run_first_then_slow_tests() -> None:
    flood = "tests/integration/test_flood.py::a"
    names = ["tests/wire/a.py::a", "tests/sim/a.py::a", "tests/daemon/a.py::a", "tests/integration/a.py::a", flood]
    assert sorted(names, key=lambda name: lanes.turn(item(name))) == names[::-1]


@pytest.mark.parametrize("needs", [{"root": True}, {"fixtures": ("make_loopback_lab",)}])
def test_unlisted_daemon_tests_are_rejected(needs: dict[str, Any]) -> None:
    with pytest.raises(pytest.UsageError, match="list its directory"):
        lanes.turn(item("tests/wire/a.py::a", **needs))
    lanes.turn(item("tests/integration/a.py::a", **needs))


def test_every_listed_path_exists() -> None:
    assert [name for name in lanes.DAEMONS if not (ROOT / name).exists()] == []
    assert [name for name in (*lanes.LONG, *lanes.INSTALLING) if not (ROOT / name).exists()] == []
    assert [name for name in (*suites.SYSTEM_PATHS, *suites.BASIC_PATHS) if not (ROOT / name).exists()] == []


def test_the_basic_suite_has_loopback_daemons_and_needs_no_root() -> None:
    assert suites.suite_of(item("tests/integration/test_loopback.py::a")) == "basic"
    assert suites.suite_of(item("tests/integration/test_loopback.py::a", root=True)) == "system"
    assert suites.suite_of(item("tests/integration/systemd/a.py::a")) == "system"
    assert suites.suite_of(item("tests/wire/a.py::a")) == "basic"
