"""The main table: its parts, the settings of its subjects, and the report of several runs."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from totemd_bench import __main__ as command
from totemd_bench import parts, record, tables
from totemd_bench.plan import LIBCPG, Options, Step, expected_s, schedule
from totemd_bench.stage import Programs, Ring
from totemd_bench.suite import Key, Outcome, Results, Suite

pytestmark = pytest.mark.realtime

WITH_BEFORE = "--python /new --engine before=/old"


def options(words: str = "") -> Options:
    return command.options_of(command._parser().parse_args(f"--table main {words}".split()))


def planned(words: str) -> set[tuple[int, str, str]]:
    return {(task.nodes, step.cell.name, task.engine.label) for task in schedule(options(words)) for step in task.steps}


@pytest.mark.parametrize("part", parts.PARTS)
def test_a_part_fits_its_time_with_an_earlier_build(part: str) -> None:
    chosen = options(f"--part {part} {WITH_BEFORE}")
    assert sum(expected_s(chosen, task) for task in schedule(chosen)) < 20 * 60


def test_the_parts_make_the_whole_table_and_none_replaces_a_row_of_another() -> None:
    separate = [row for part in parts.PARTS for row in planned(f"--part {part}")]
    assert sorted(separate) == sorted(planned(""))


def test_every_subject_has_the_rows_with_delay_and_the_costs_of_32_nodes() -> None:
    rows = [(nodes, "all-1000/0.25ms") for nodes in (3, 8, 32)]
    rows += [(32, name) for name in ("idle", "memory", "rate-16k", "rate-16k/0.25ms", "all-rate-16k/0.25ms")]
    assert {(*row, label) for row in rows for label in ("corosync", "knet", "managed")} <= planned("")


def test_the_earlier_build_has_every_row_of_latency_and_throughput() -> None:
    rows = planned(f"--part latency,latency-32,throughput {WITH_BEFORE}")
    assert {(nodes, cell, f"{label}:before") for nodes, cell, label in rows if label in ("knet", "managed")} <= rows


def test_the_subjects_take_turns_going_first() -> None:
    tasks = schedule(options("--part latency-32"))
    assert [task.engine.label for task in tasks[::3]] == ["knet", "managed", "corosync"]


def test_each_tuning_gets_its_own_ring() -> None:
    chosen = options("--subjects knet --nodes 3 --work fail-off/1s,idle,fail-off")
    rings = [[step.cell.name for step in task.steps] for task in schedule(chosen)]
    assert rings == [["idle", "fail-off"], ["fail-off/1s"]]


TUNED = {"token: 1000", "token_coefficient: 0"}
PROXMOX = {"token_coefficient: 125"}


@pytest.mark.root
@pytest.mark.corosync
@pytest.mark.parametrize(
    ("cell", "plain", "managed"),
    [
        ("fail-off", set(), set()),
        ("fail-off/coefficient-125", PROXMOX, PROXMOX),
        ("fail-off/1s", TUNED, {"silence: 1000"}),
    ],
)
def test_the_files_have_the_settings_that_the_report_names(
    tmp_path: Path, cell: str, plain: set[str], managed: set[str]
) -> None:
    chosen = options(f"--subjects knet,managed,sequencer,corosync --nodes 3 --work {cell} {WITH_BEFORE}")
    programs = Programs(tmp_path, client_priority=0)
    written = {}
    for number, task in enumerate(schedule(chosen)):
        with Ring(tmp_path / str(number), task.engine, task.nodes, chosen.of_ring(task), programs) as ring:
            lines = map(str.strip, ring.nodes[0].conf.read_text().splitlines())
            written[task.engine.label] = {line for line in lines if line.startswith(("token", "silence", "direct"))}
    assert written["corosync"] == written["knet"] == plain
    assert written["knet:before"] == plain | {"direct_token: no"}
    assert written["sequencer"] == written["sequencer:before"] == plain | {"direct_token: yes"}
    assert written["managed"] == written["managed:before"] == managed | {"direct_token: yes"}


def run_of(cell: str, outcomes: Mapping[str, Outcome], began: float = 0.0, words: str = "") -> dict[str, Any]:
    results = Results(began=began, took_s=600.0)
    for label, outcome in outcomes.items():
        results.add(Key(cell, 3, label, LIBCPG), outcome)
    builds = {"knet": {"commit": f"c{began:.0f}", "python": "3.11", "compiled_modules": "9"}}
    host = {"processors": 2, "model": "m", "kernel": "6", "corosync": "3", "engines": builds}
    return record.to_json(results, host, record.options_record(options(words)))


def shown(*runs: dict[str, Any]) -> str:
    run = record.merged(runs)
    return " ".join(tables.markdown(record.from_json(run), run).split())


def test_the_default_settings_are_the_first_column_beside_corosync() -> None:
    text = shown(run_of("rate-16k/0.25ms", {label: {"throughput": 2.0} for label in ("managed", "corosync", "knet")}))
    assert "| nodes | work | corosync | knet | managed |" in text
    assert "| 3 | 16 kB, one sends, 0.25 ms, MB/s | 2 | 2 | 2 | 1.00 | 1.00 | 1 |" in text


def test_a_failure_names_the_timers_of_each_side() -> None:
    figures = {"timeout": 1.0, "detected": 2.0, "stood": 3.0}
    tuned = run_of("fail-off/1s", {"corosync": figures, "managed": figures})
    text = shown(tuned, run_of("fail-off", {"knet": figures}))
    assert "| corosync | `token: 1000`, `token_coefficient: 0` | 1 | 2 | 3 |" in text
    assert "| managed | `silence: 1000` | 1 | 2 | 3 | 1.00 |" in text
    assert "| knet | none |" in text


@pytest.mark.parametrize(
    ("cell", "outcome", "is_named"),
    [
        ("rate-16k", {"throughput": 8900.0}, True),
        ("rate-16k", {"throughput": 12000.0}, False),
        ("all-1000", {"worst_p50": 9000.0, "worst_p99": 11100.0}, True),
        ("all-1000", {"worst_p50": 5000.0, "worst_p99": 10900.0}, False),
        ("all-1000", "stalled", True),
    ],
)
def test_a_row_that_loses_a_tenth_is_named(cell: str, outcome: Outcome, is_named: bool) -> None:
    before = {"throughput": 10000.0, "worst_p50": 10000.0, "worst_p99": 10000.0}
    text = shown(run_of(cell, {"knet": outcome, "knet:before": before}))
    assert ("- knet, 3 nodes" in text.partition("Worse by more")[2]) == is_named


def test_a_report_can_leave_the_earlier_build_out(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    run = run_of("rate-64", {"corosync": {"rate": 2.0}, "knet": {"rate": 4.0}, "knet:before": "stalled"})
    run["machine"]["engines"]["knet:before"] = run["machine"]["engines"]["knet"]
    run["notes"] = ["knet:before, 3 nodes: no ring: aborted", "knet, 3 nodes: no ring: aborted"]
    record.write(tmp_path / "run.json", run)
    assert command.main(["--report", str(tmp_path / "run.json"), "--without-before"]) == command.EXIT_OK
    text = " ".join(capsys.readouterr().out.split())
    assert "messages/s | 2 | 4 | 2.00 |" in text
    assert "knet, 3 nodes: no ring" in text
    assert "before" not in text


@pytest.mark.root
@pytest.mark.corosync
def test_a_fault_of_the_benchmark_costs_only_its_step(monkeypatch: pytest.MonkeyPatch) -> None:
    def measure(suite: Suite, ring: None, step: Step) -> dict[str, float]:
        return {"memory": {"peak": 1.0}}[step.cell.name]

    monkeypatch.setattr("totemd_bench.suite._Life._formed", lambda life, joining: None)
    monkeypatch.setattr(Suite, "measure", measure)
    results = Suite(options("--subjects knet --nodes 3 --work idle,memory"), lambda text: None).run()
    assert list(results.rounds.values()) == [["the benchmark itself failed: KeyError('idle')"], [{"peak": 1.0}]]


def test_a_later_run_replaces_a_measurement_and_its_earlier_build() -> None:
    old = run_of("rate-64", {"corosync": {"rate": 2.0}, "knet": {"rate": 1.0}, "knet:before": {"rate": 7.0}}, began=1)
    text = shown(run_of("rate-64", {"knet": {"rate": 4.0}}, began=2), old)
    assert "messages/s | 2 | 4 | 2.00 |" in text
    assert "knet:before" not in text
    assert "20 minutes in 2 runs" in text
    assert "knet c1 and c2 (Python 3.11," in text


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (json.dumps(run_of("idle", {"knet": {"rss": 1.0}}, words="--silence 1000")), "differ in silence_ms"),
        ("[]", "not a run"),
        ("{", "not JSON"),
        (None, "No such file"),
    ],
    ids=["other-timers", "no-run", "no-json", "absent"],
)
def test_files_that_cannot_be_merged_are_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], content: str | None, reason: str
) -> None:
    first = tmp_path / "first.json"
    second = tmp_path / "second.json"
    record.write(first, run_of("rate-64", {"knet": {"rate": 4.0}}))
    if content is not None:
        second.write_text(content)
    assert command.main(["--report", str(first), str(second)]) == command.EXIT_FAILED
    assert reason in capsys.readouterr().err
