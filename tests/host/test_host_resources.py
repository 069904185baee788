"""What the history is told of the machine."""

from totemd.host import resources as machine_state
from totemd.host.resources import Pressure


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
    # This kernel does not count memory.
    assert pressure.during(2.5) == {"cpu": 80.0, "io": 20.0}
    waited(103, 7.5)
    pressure.look()
    waited(109, 7.5)
    assert pressure.during(3.0) == {"cpu": 100.0, "io": 0.0}


def test_scheduling_delay_is_measured(tmp_path, monkeypatch):
    file = tmp_path / "schedstat"
    monkeypatch.setattr(machine_state, "_SCHEDSTAT", file)
    file.write_text("1234 5000000 10\n")
    pressure = Pressure()
    file.write_text("1234 9000000 12\n")
    assert pressure.look() == 0.002
    assert pressure.look() == 0.0
    pressure.close()
