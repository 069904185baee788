"""A short smoke run of the benchmark. The measured figures are not checked."""

import sys

import pytest

from totemd_bench.plan import BASELINE, CUT_NETWORK, LIBCPG, Engine, Options, choose
from totemd_bench.suite import Key, Suite

pytestmark = [pytest.mark.realtime, pytest.mark.long]

CELLS = choose(["idle", "64@300", "all:64@300", "rate-16k", "rate-1m", "loss-rate-16k", "memory", "leave", "join"])


def run(engine: Engine, clients: tuple[str, ...]) -> dict[Key, list[object]]:
    options = Options(
        nodes=(2,),
        cells=[*CELLS, *choose(["start"])],
        engines=[engine],
        clients=clients,
        rounds=1,
        seconds=0.2,
        idle_s=0.2,
        tries=1,
        baseline_tries=1,
        bound_s=30.0,
        # Twice the default, so that a daemon briefly starved of CPU is not declared dead.
        token_ms=6000,
        real_time=False,
        client_priority=0,
    )
    results = Suite(options, lambda text: None).run()
    assert not results.interrupted
    assert [reason for key in results.rounds for reason in results.failures(key)] == []
    return {key: [*outcomes] for key, outcomes in results.rounds.items()}


@pytest.mark.root
@pytest.mark.corosync
@pytest.mark.slow
def test_everything_is_measured_with_totemd_and_each_client() -> None:
    found = run(Engine("totemd", sys.executable), (LIBCPG, "native", "python"))
    assert {key.cell for key in found} == {cell.name for cell in CELLS} | {"start"}
    assert {key.client for key in found if key.cell == "64@300"} == {LIBCPG, "native", "python"}


@pytest.mark.root
@pytest.mark.corosync
@pytest.mark.slow
def test_failures_and_files_are_measured() -> None:
    options = Options(
        nodes=(3,),
        cells=[cell for cell in choose(["detect", "file-100"]) if cell.work != "idle"],
        engines=[Engine("totemd", sys.executable)],
        rounds=1,
        failures=1,
        seconds=0.5,
        cut_s=1.0,
        disturbed_s=5.0,
        token_ms=1000,
        real_time=False,
        client_priority=0,
    )
    results = Suite(options, lambda text: None).run()
    assert [reason for key in results.rounds for reason in results.failures(key)] == []
    # Cutting one network requires two links.
    assert {key.cell for key in results.rounds} == {cell.name for cell in options.cells} - {CUT_NETWORK}


@pytest.mark.root
@pytest.mark.corosync
@pytest.mark.slow
def test_everything_is_measured_with_corosync() -> None:
    found = run(Engine(BASELINE), (LIBCPG, "native"))
    assert {(key.cell, key.client) for key in found} == {(c.name, LIBCPG) for c in CELLS} | {("start", LIBCPG)}
