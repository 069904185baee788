"""The comparison with the released version's replies detects incompatible changes."""

from typing import Any

import pytest

from kept_answers import Kept, blurred, missing_lines

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

BEFORE: Any = {"is": "Status", "name": "hake", "pid": 7, "votes": [1, 2], "features": ["a"], "ring": {"seq": 4}}
KEPT = Kept(free=("pid", "Status.ring"), growing=("features",))


@pytest.mark.parametrize("changed", [{}, {"pid": 8}, {"ring": {"seq": 5}}, {"features": ["b", "a"]}, {"new": 1}])
def test_changes_to_unpromised_or_new_fields_are_compatible(changed: dict[str, Any]) -> None:
    assert KEPT.missing(BEFORE, {**BEFORE, **changed}) == []


@pytest.mark.parametrize(
    "changed",
    [{"name": "ling"}, {"pid": "7"}, {"votes": [1]}, {"votes": [1, 3]}, {"features": []}, {"ring": {}}, {"ring": None}],
)
def test_one_change_is_one_line(changed: dict[str, Any]) -> None:
    assert len(KEPT.missing(BEFORE, {**BEFORE, **changed})) == 1


def test_a_removed_field_is_incompatible() -> None:
    assert KEPT.missing(BEFORE, {key: value for key, value in BEFORE.items() if key != "name"}) != []


def test_an_optional_value_may_be_none_but_keeps_its_name_and_type() -> None:
    kept = Kept(optional=("latency",))
    assert kept.missing({"latency": 0.5}, {"latency": None}) == []
    assert kept.missing({"latency": None}, {"latency": 0.5}) == []
    assert kept.missing({"latency": 0.5}, {"latency": 0.7}) == []
    assert len(kept.missing({"latency": 0.5}, {"latency": "0.5"})) == 1
    assert len(kept.missing({"latency": None}, {})) == 1


def test_an_opaque_value_keeps_only_its_name_and_type() -> None:
    kept = Kept(opaque=("ring",))
    assert kept.missing(BEFORE, {**BEFORE, "ring": {}}) == []
    assert len(kept.missing(BEFORE, {**BEFORE, "ring": []})) == 1


def test_lines_that_scripts_read() -> None:
    before = "Nodes: 3\nDate: today\nQuorate: Yes\n"
    assert missing_lines(before, "More: 1\nNodes: 3\nDate: today\nQuorate: Yes\n") == []
    assert missing_lines(before, "Nodes: 3\nQuorate: No\n") == ["Date: today", "Quorate: Yes"]
    assert blurred(before, ["^Date: (.*)"]) == "Nodes: 3\nDate: ...\nQuorate: Yes\n"
