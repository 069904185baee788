"""A short chaos run: five real daemons under faults, verified by the simulator's checkers.

Writes and consistent reads of the shared files must be linearizable, and no read may show an uncommitted write.
 `make chaos` runs for longer.
"""

import os
import secrets
import shutil
from collections.abc import Iterator
from typing import Any

import pytest

from totemd.client import _update
from totemd.client._cache.subtree import Subtree
from totemd.client.files import ChangeState
from totemd_chaos.file_histories import Took
from totemd_chaos.file_programs import FilePrograms
from totemd_chaos.file_reads import WEIGHTS
from totemd_chaos.results import Result, summary
from totemd_chaos.ring import ChaosRing
from totemd_chaos.run import MIXED, PURE, Plan, Run
from totemd_lab.judges.linearizable import Call

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.first]

IN_CI = os.environ.get("CI") == "true"

ONLY_CUTS = {"only_cuts": True, "rate_per_s": 2.0, "round_s": 25.0}
"""With few other messages, most cuts leave a node with a write that only it has."""


def play(kinds: str, seconds: float, **options: Any) -> Result:
    seed = os.environ.get("TOTEMD_CHAOS_SEED") or secrets.token_hex(4)
    result = Run(Plan(kinds, seconds, seed, **options), print).run()
    print(summary(result))
    return result


def endure(kinds: str, seconds: float, **options: Any) -> None:
    result = play(kinds, seconds, **options)
    assert result.ok, "\n".join([f"seed {result.seed}; recordings in {result.kept}", *result.violations])
    assert all(one.deliveries > one.accepted for one in result.rounds)
    assert all(one.asked for one in result.rounds)
    assert {how for one in result.rounds for how in one.views} >= {*WEIGHTS, "watch", "consistent get"}
    assert {what for one in result.rounds for what in one.recipes} >= {"update", "cache"}


def test_totemd_endures_chaos() -> None:
    endure(PURE, 60.0 if IN_CI else 20.0)


def test_nodes_that_are_cut_off_show_only_committed_writes() -> None:
    endure("TTT", 25.0, **ONLY_CUTS)


def test_a_run_that_ends_without_quorum_still_judges_its_histories(monkeypatch: pytest.MonkeyPatch) -> None:
    calm, end = ChaosRing.calm, FilePrograms.end

    def stay_apart(ring: ChaosRing) -> None:
        calm(ring)
        ring.lab.partition(*([node] for node in ring.lab.nodes))

    def end_with_two_holders(programs: FilePrograms) -> list[str]:
        programs.histories.locks["planted"] = [Call(0.0, 1.0, Took(1)), Call(2.0, 3.0, Took(2))]
        return end(programs)

    monkeypatch.setattr(ChaosRing, "calm", stay_apart)
    monkeypatch.setattr(FilePrograms, "end", end_with_two_holders)
    monkeypatch.setattr(Run, "_formed_at", lambda run, ring: None)
    result = play("TTT", 5.0, settle_s=4.0, busy=1, **ONLY_CUTS)
    shutil.rmtree(result.kept)
    assert result.rounds[0].deliveries
    assert any(text.startswith("files: after the faults") for text in result.violations)
    verdicts = [text for text in result.violations if text.startswith(("linearizable", "committed", "one version"))]
    assert [text.split(":")[1] for text in verdicts] == [" lock planted"]


def test_the_checker_finds_a_naive_retry(monkeypatch: pytest.MonkeyPatch) -> None:
    def assume_failure(*_: object) -> Iterator[float]:
        yield 0.0
        return ChangeState("not_done", "", 0)

    monkeypatch.setattr(_update, "_outcome", assume_failure)
    result = play("TTT", 10.0, **ONLY_CUTS)
    shutil.rmtree(result.kept, ignore_errors=True)
    assert any(text.startswith("linearizable: ") and "/updated: " in text for text in result.violations)


def test_the_checker_finds_a_cache_that_does_not_notice_a_partition(monkeypatch: pytest.MonkeyPatch) -> None:
    def assume_quorum(_: Subtree) -> Iterator[float]:
        yield 0.0
        return ""

    monkeypatch.setattr(Subtree, "_confirm", assume_quorum)
    # The run ends after the first round with a violation.
    result = play("TTT", 75.0, **ONLY_CUTS)
    shutil.rmtree(result.kept, ignore_errors=True)
    assert any(text.startswith("linearizable: ") and "-recipes/" in text for text in result.violations)


@pytest.mark.corosync
def test_totemd_among_real_nodes_endures_chaos() -> None:
    endure(MIXED, 25.0 if IN_CI else 20.0)
