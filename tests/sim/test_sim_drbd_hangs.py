"""Disks that hang under DRBD, with the runner's watch and without each of its parts."""

import pytest

from simulator.run import run_seed
from simulator.schedules.faults import preset
from simulator.schedules.schedule import decode_schedule
from totemd.ha.core.local.stalls import Stalls
from totemd.record import replace

pytestmark = pytest.mark.plain


def broken_by_hang(*nodes: int, seconds: int = 330) -> set[str]:
    actions = "".join(f"\nat 1 drbd_hang {node} {seconds}" for node in nodes)
    schedule = decode_schedule(f"seed 1\nnodes 2\ncalm 0{actions}")
    outcome = run_seed(1, nodes=(2, 2), faults=preset("drbd"), schedule=schedule)
    return {violation.property for violation in outcome.violations}


@pytest.mark.parametrize("nodes", [(1,), (2,), (1, 2)])
def test_hung_disks_break_no_promise(nodes: tuple[int, ...]) -> None:
    assert broken_by_hang(*nodes) == set()


@pytest.mark.parametrize(
    ("lack", "promise"),
    [
        ({"stalled_disk": ""}, "a stall is reported"),
        ({"holds_up_service": False}, "a standby costs no restart"),
        ({"must_leave": False}, "survives one fault"),
    ],
)
def test_each_part_of_the_verdict_is_needed(lack: dict, promise: str, monkeypatch: pytest.MonkeyPatch) -> None:
    judge = Stalls.judge
    monkeypatch.setattr(Stalls, "judge", lambda *arguments: replace(judge(*arguments), **lack))
    assert any(promise in broken_by_hang(node) for node in (1, 2))
