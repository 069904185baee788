"""The host resource measurements that are recorded in the history."""

from types import SimpleNamespace

import pytest

from totemd.host import resources as machine_state
from totemd.host.resources import Pressure

pytestmark = pytest.mark.realtime


def test_pressure_during_a_stall_is_measured(tmp_path, monkeypatch):
    monkeypatch.setattr(machine_state, "_PRESSURE", tmp_path)
    monkeypatch.setattr(machine_state, "_CGROUP_ROOT", tmp_path / "none")
    monkeypatch.setattr(machine_state, "_SCHEDSTAT", tmp_path / "schedstat")

    def waited(cpu_s, io_s):
        (tmp_path / "schedstat").write_text(f"1234 {cpu_s * 10**9} 56\n")
        line = f"avg10=0.00 avg60=0.00 avg300=0.00 total={io_s * 1_000_000:.0f}"
        (tmp_path / "io").write_text(f"some {line}\nfull {line}\n")

    waited(100, 7)
    pressure = Pressure()
    waited(102, 7.5)
    # This kernel does not report memory pressure.
    assert pressure.during(2.5) == {"cpu": 80.0, "io": 20.0}
    waited(103, 7.5)
    pressure.sample()
    waited(109, 7.5)
    assert pressure.during(3.0) == {"cpu": 100.0, "io": 0.0}


def test_scheduling_delay_is_measured(tmp_path, monkeypatch):
    file = tmp_path / "schedstat"
    monkeypatch.setattr(machine_state, "_SCHEDSTAT", file)
    file.write_text("1234 5000000 10\n")
    pressure = Pressure()
    file.write_text("1234 9000000 12\n")
    assert pressure.sample() == 0.002
    assert pressure.sample() == 0.0
    pressure.close()


@pytest.mark.parametrize(
    ("name", "before", "after", "idle_s"),
    [
        ("uptime", "100.00 50.25\n", "102.00 51.75\n", 1.5),
        ("cpu.stat", "usage_usec 1000000\nuser_usec 7\n", "usage_usec 7500000\nuser_usec 7\n", 1.5),
        ("uptime", "", "garbage", 8),
        ("neither", "", "", 8),
    ],
)
def test_idle_time_comes_from_the_available_source(tmp_path, monkeypatch, name, before, after, idle_s):
    monkeypatch.setattr(machine_state, "_UPTIME", tmp_path / "uptime")
    monkeypatch.setattr(machine_state, "_CGROUP_ROOT", tmp_path)
    monkeypatch.setattr(machine_state, "time", SimpleNamespace(monotonic=iter([100, 102]).__next__))
    monkeypatch.setattr("os.cpu_count", lambda: 4)
    (tmp_path / name).write_text(before)
    pressure = Pressure()
    first = pressure.host_idle_s()
    (tmp_path / name).write_text(after)
    assert pressure.host_idle_s() - first == idle_s
    pressure.close()
