"""Tests with corosync nodes are retried only if corosync itself aborts."""

import warnings
from types import SimpleNamespace
from typing import Any

import pytest

from totemd_lab.upstream import ABORT, ATTEMPTS, again_when_a_real_node_aborts

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


@pytest.mark.parametrize(("log", "plays"), [(f"corosync: Assertion `range < {ABORT}.", ATTEMPTS), ("fine", 1)])
def test_a_test_is_retried_only_after_a_corosync_abort(log: str, plays: int) -> None:
    played = []

    def make_lab(kinds: str, settings: Any = None) -> Any:
        node = SimpleNamespace(log_text=lambda whole: log)
        return SimpleNamespace(of_kind=lambda kind: [node], close=lambda: None)

    @again_when_a_real_node_aborts
    def scenario(make_lab: Any) -> None:
        played.append(make_lab("CT"))
        raise AssertionError("did not form")

    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        with pytest.raises(AssertionError, match="did not form"):
            scenario(make_lab=make_lab)
    assert len(warned) == plays - 1
    assert len(played) == plays
