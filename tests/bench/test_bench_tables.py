"""The tables of mixed traffic: selection, figures, output, and short runs with real daemons."""

import json
import statistics
import sys
from array import array
from collections import Counter
from itertools import pairwise
from pathlib import Path

import pytest

from totemd_bench import __main__ as command
from totemd_bench import changes, loads, record, tables
from totemd_bench.figures import worst_node_figures
from totemd_bench.plan import LIBCPG, MANAGED, Engine, Options, cell_named, expected_s, schedule
from totemd_bench.stage import Programs, Ring, RingError
from totemd_bench.suite import FORM_ATTEMPTS, OUT_OF_TIME, Key, Results, Suite
from totemd_lab.namespaces import TotemdNode

pytestmark = pytest.mark.realtime

SHORT = "--nodes 2 --work all-1000/5ms --clients libcpg,native --samples 300 --seconds 0.1 --scheduling other"


def options(words: str) -> Options:
    return command.options_of(command._parser().parse_args(words.split()))


def test_the_udp_table_fits_its_time() -> None:
    chosen = options("--table udp")
    assert sum(expected_s(chosen, task) for task in schedule(chosen)) < 60 * 6


def test_the_main_table_has_three_rounds_with_32_nodes_and_enough_messages() -> None:
    chosen = options("--table main --python /new --engine before=/old")
    steps = [(task, step) for task in schedule(chosen) for step in task.steps]
    rounds = Counter((task.engine.label, step.cell.name) for task, step in steps if task.nodes == 32)
    once = {name for (_, name), count in rounds.items() if count != 3}
    assert once == {"memory", "fail-off", "fail-off/coefficient-125"}
    assert all(chosen.sending_s(step) * step.cell.rate_per_s >= 2000 for _, step in steps if step.cell.rate_per_s)


def test_loss_follows_the_rows_without_it() -> None:
    for task in schedule(options("--table main")):
        losses = [step.cell.network.loss_percent for step in task.steps]
        assert losses == sorted(losses)


@pytest.mark.parametrize("name", ["port", "port/0mbit/64k", "port/10mbit", "state/10mbit/1k"])
def test_an_invalid_port_is_rejected(name: str) -> None:
    with pytest.raises(ValueError, match="not like port/10mbit"):
        cell_named(name)


@pytest.mark.parametrize("name", ["idle/2ms", "all-100/2", "all-100/2ms/101%", "all-100/-1ms"])
def test_an_invalid_network_is_rejected(name: str) -> None:
    with pytest.raises(ValueError, match="not like CELL/2ms"):
        cell_named(name)


def test_an_unknown_tuning_is_rejected() -> None:
    with pytest.raises(ValueError, match="not like fail-off/coefficient-125 or fail-off/1s"):
        cell_named("fail-off/2s")


def markdown(results: Results, table: str) -> str:
    host = {"processors": 2, "model": "m", "kernel": "6", "corosync": "3", "engines": {}}
    run = record.to_json(results, host, record.options_record(options(f"--table {table}")))
    return " ".join(tables.markdown(results, run).split())


def test_the_worst_and_the_failed_rows_are_named() -> None:
    results = Results()
    for nodes, p50, p99 in ((3, 900.0, 1000.0), (8, 500.0, 3000.0)):
        results.add(Key("all-100/2ms", nodes, MANAGED, LIBCPG), {"worst_p50": p50, "worst_p99": p99})
        results.add(Key("all-100/2ms", nodes, "corosync", LIBCPG), {"worst_p50": 1000.0, "worst_p99": 2000.0})
    results.add(Key("one-100/2ms/1%", 8, MANAGED, LIBCPG), "stalled")
    shown = markdown(results, "main")
    assert "Worst p50 ratio of managed: 0.90 (3 nodes, all send 100/s, 2 ms)" in shown
    assert "Worst p99 ratio of managed: 1.50 (8 nodes, all send 100/s, 2 ms)" in shown
    assert "Failed rows of managed: 8 nodes, one sends 100/s, 2 ms, 1 % loss" in shown


def test_a_settled_row_is_compared_with_the_same_work_on_corosync() -> None:
    results = Results()
    results.add(Key("one-100/0.25ms", 32, "corosync", LIBCPG), {"worst_p50": 4000.0, "worst_p99": 8000.0})
    for outcome in ({"worst_p50": 1000.0, "worst_p99": 4000.0}, "stalled"):
        results.add(Key("settled-one-100/0.25ms", 32, MANAGED, LIBCPG), outcome)
    shown = markdown(results, "main")
    assert "| 1 / 4 (some rounds failed) | 0.25 / 0.50 |" in shown
    assert "1 of 2 rounds failed (stalled)" in shown


def test_a_slow_port_has_one_figure_in_each_field() -> None:
    results = Results()
    figures = {"transfer": 9.0, "wire_ratio": 1.5, "port_use": 100.0, "upsets": 0.0}
    results.add(Key("port/1mbit/4096k", 4, MANAGED, LIBCPG), figures)
    assert "| managed | 9 | 1.5 | 100 | - | 0 |" in markdown(results, "main")


def test_missing_figures_are_explained_without_log_lines() -> None:
    results = Results(notes=[f"knet, 32 nodes{OUT_OF_TIME}idle, idle"])
    results.add(Key("rate-64", 4, "corosync", LIBCPG), "the group lost a member (sent 0); n4 logged: [TOTEM ]")
    shown = markdown(results, "main")
    assert "1 of 1 rounds failed (the group lost a member)." in shown
    assert "TOTEM" not in shown
    assert f'2 of "{cell_named("idle").title}"' in shown


def test_costs_are_compared_with_corosync_and_with_the_earlier_build() -> None:
    results = Results()
    for engine, rate in {"knet": 9.0, "knet:before": 10.0, "corosync": 3.0}.items():
        results.add(Key("rate-64", 3, engine, LIBCPG), {"rate": rate})
    beside_corosync, beside_before = markdown(results, "main").split("Ratios to the earlier build")
    assert "messages/s | 3 | 9 | 3.00 |" in beside_corosync
    assert "messages/s | 10 | 0.90 |" in beside_before


def test_builds_are_compared_within_each_subject() -> None:
    results = Results()
    for engine, rate in {"managed:a": 10.0, "managed:b": 20.0, "knet:a": 4.0, "knet:b": 2.0}.items():
        results.add(Key("rate-64", 3, engine, LIBCPG), {"rate": rate})
    assert "| 10 | 20 | 4 | 2 | 2.00 | 0.50 |" in markdown(results, "cost")


@pytest.mark.root
@pytest.mark.corosync
@pytest.mark.parametrize(("forms", "rings"), [(True, 2), (False, FORM_ATTEMPTS)])
def test_a_run_outlasts_a_broken_ring_and_saves_each_step(
    monkeypatch: pytest.MonkeyPatch, forms: bool, rings: int
) -> None:
    started: list[Ring] = []
    saved: list[int] = []

    def form(ring: Ring, timeout_s: float) -> None:
        started.append(ring)
        if not forms:
            raise RingError("aborted")

    def stall(*arguments: object) -> None:
        raise RingError("stalled")

    monkeypatch.setattr(changes, "form", form)
    monkeypatch.setattr(TotemdNode, "running", lambda node: forms)
    monkeypatch.setattr(Suite, "measure", stall)
    chosen = options("--table main --subjects knet --nodes 2 --work idle,one-100,all-100")
    Suite(chosen, lambda text: None, lambda results: saved.append(len(results.rounds))).run()
    assert (len(started), saved) == (rings, [1, 2, 3])


def test_one_cell_can_be_selected_for_two_builds() -> None:
    builds = "--engine a=/a --engine b=/b"
    chosen = options(
        f"--table main --subjects managed --nodes 32 --work all-100 --clients native --samples 900 {builds}"
    )
    found = [(t.engine.label, step.client, chosen.sending_s(step)) for t in schedule(chosen) for step in t.steps]
    assert found == [("managed:a", "native", 9.0), ("managed:b", "native", 9.0)]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--subjects managed", "needs --table"),
        ("--table udp --subjects managed", "invalid subjects"),
        ("--table main --transport udpu", "cannot be combined"),
        ("--table main --links 2", "need --links 1"),
        ("--table main --nodes 5", "no ring of 5"),
        ("--table cost --part latency", "needs --table main"),
        ("--table main --part latency --work idle", "without --work"),
        ("--table main --clients python", "cannot send mixed"),
        ("--table udp --engine sealed+a=/a", "sets the encryption"),
    ],
)
def test_conflicting_options_are_rejected(words: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        options(words)


@pytest.mark.parametrize(("samples", "p99"), [(1999, None), (2000, 9.0)])
def test_each_percentile_comes_from_its_worst_node(samples: int, p99: float | None) -> None:
    steady = array("q", [value for at in range(samples) for value in (0, at, at + 3000)])
    spiky = array("q", [value for at in range(samples) for value in (0, at, at + (1000 if at % 10 else 9000))])
    found = worst_node_figures([steady, spiky])
    assert (found["worst_p50"], found.get("worst_p99")) == (3.0, p99)


def test_a_table_replaces_only_its_own_part_of_a_document(tmp_path: Path) -> None:
    results = Results()
    results.add(Key("all-100", 3, "corosync", LIBCPG), {"worst_p50": 2000.0, "worst_p99": 4000.0})
    results.add(Key("all-100", 3, MANAGED, "native"), {"worst_p50": 1000.0})
    results.add(Key("all-100", 3, "knet", LIBCPG), "no ring")
    host = {"processors": 2, "model": "m", "kernel": "6", "corosync": "3", "engines": {}}
    file, document = tmp_path / "run.json", tmp_path / "performance.md"
    document.write_text("above\n")
    for table in ("main", "udp", "main"):
        file.write_text(json.dumps(record.to_json(results, host, record.options_record(options(f"--table {table}")))))
        assert command.main(["--report", str(file), "--markdown", str(document)]) == command.EXIT_OK
    shown = " ".join(document.read_text().split())
    assert shown.startswith("above <!-- benchmark main: begin -->")
    assert shown.count("100/s | 2 / 4 |") == 2
    assert "100/s | 2 / 4 | failed | | | 1 |" in shown
    assert "100/s, native | | | 1 / - | 0.50 |" in shown


@pytest.mark.root
@pytest.mark.corosync
@pytest.mark.slow
def test_all_subjects_and_clients_get_the_same_poisson_traffic(monkeypatch: pytest.MonkeyPatch) -> None:
    schedules = set()

    def read(file: Path) -> array[int]:
        records = array("q", file.read_bytes())
        due = sorted(at for sender, at in zip(records[0::3], records[1::3], strict=True) if sender == 0)
        schedules.add(tuple(later - at for at, later in pairwise(due)))
        return records

    monkeypatch.setattr(loads, "read_records", read)
    monkeypatch.setattr(changes, "WARM_UP_S", 0.0)
    results = Suite(options(f"--table main --without-corosync {SHORT}"), lambda text: None).run()
    assert [reason for key in results.rounds for reason in results.failures(key)] == []
    assert len(results.rounds) == 4
    for (found,) in map(results.figures, results.rounds):
        assert found["samples"] == 300
        assert found["worst_p50"] > 5000
        assert min(found["switch_frames"], found["datagrams"], found["wakeups"]) > 0
    # Timestamps are equal to the nanosecond only if they are the due times, which no daemon can delay.
    (gaps,) = schedules
    assert (statistics.mean(gaps), statistics.stdev(gaps)) == pytest.approx((2e6, 2e6), rel=0.25)


@pytest.mark.root
@pytest.mark.corosync
@pytest.mark.slow
def test_the_managed_subject_can_rotate_its_key(tmp_path: Path) -> None:
    engine = Engine(MANAGED, sys.executable, setup=MANAGED)
    with Ring(tmp_path, engine, 3, Options(real_time=False), Programs(tmp_path, client_priority=0)) as ring:
        changes.form(ring, 60.0)
        ring.totemds[-1].ctl("cluster", "rotate-key")
