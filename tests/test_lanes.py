"""Markers select the suite of a test, and schedule tests with daemons and CPU-bound tests in parallel."""

import threading
from types import SimpleNamespace

import pytest

import lanes
import markers


@pytest.fixture
def file(tmp_path):
    def write(*names):
        path = tmp_path / f"test_{'_'.join(names)}.py"
        path.write_text(f"pytestmark = [\n{''.join(f'pytest.mark.{name},' for name in names)}\n]\n@pytest.mark.slow\n")
        return str(path)

    return write


def item(path, *, fixtures=(), root=False):
    return SimpleNamespace(nodeid=path, path=path, fixturenames=fixtures, get_closest_marker=lambda name: root)


def test_one_worker_runs_cpu_bound_tests_and_the_others_daemon_tests(file):
    units = [file("realtime"), file("root"), file("long"), file()]
    assert lanes.next_unit(units, 0, 4) == units[0]
    assert lanes.next_unit(units, 3, 4) == units[2]
    assert lanes.next_unit(units[2:], 0, 4) == units[2]
    assert lanes.next_unit(units[:2], 3, 4) == units[0]


def test_a_fifth_worker_installs_and_computes_but_takes_no_daemon_tests(file):
    booted, compiled, daemon, plain = file("systemd", "installs"), file("installs"), file("realtime"), file()

    def choices(*units):
        return [lanes.next_unit(units, worker, 5) for worker in range(5)]

    assert choices(booted, daemon, compiled, plain) == [daemon, daemon, daemon, compiled, plain]
    assert choices(daemon, plain) == [daemon, daemon, daemon, plain, plain]
    assert choices(daemon) == [daemon, daemon, daemon, None, daemon]
    assert choices(booted) == [booted] * 5


def test_daemon_tests_run_first_then_long_tests(file):
    files = [file(), file("long"), file("root", "alone"), file("realtime"), file("root", "long"), file("root", "first")]
    assert sorted(files, key=lambda path: lanes.turn(item(path))) == files[::-1]


@pytest.mark.parametrize("running", ["realtime", "alone"])
@pytest.mark.parametrize("waiting", ["realtime", "alone"])
def test_a_test_that_runs_alone_excludes_all_others(file, tmp_path, running, waiting):
    def admission(marker, worker):
        config = SimpleNamespace(workerinput={}, option=SimpleNamespace(basetemp=tmp_path / worker))
        return lanes.admission(SimpleNamespace(path=file(marker), config=config))

    def run():
        with admission(waiting, "gw1"):
            admitted.set()

    admitted, may_share = threading.Event(), "alone" not in (running, waiting)
    with admission(running, "gw0"):
        threading.Thread(target=run, daemon=True).start()
        assert admitted.wait(30 if may_share else 0.2) == may_share
    assert admitted.wait(30)


@pytest.mark.parametrize("needs", [{"root": True}, {"fixtures": tuple(lanes.LABS)}])
def test_unmarked_daemon_tests_are_rejected(file, needs):
    with pytest.raises(pytest.UsageError, match="realtime"):
        lanes.turn(item(file(), **needs))
    lanes.turn(item(file("realtime"), **needs))


def test_the_basic_suite_has_loopback_daemons_and_needs_no_root():
    assert [markers.suite(marked) for marked in (set(), {"realtime", "forked"})] == ["basic"] * 2
    assert {markers.suite({name}) for name in ("root", "corosync", "qdevice", "systemd", "slow")} == {"system"}


def test_a_file_is_read_as_pytest_reads_it(request):
    for module in {test.getparent(pytest.Module) for test in request.session.items}:
        assert markers.of_file(module.path) == {marker.name for marker in module.own_markers}, module.path
