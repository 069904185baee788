"""Names go where the author of a text has put a node, and nowhere else."""

from itertools import product

import pytest

from totemd.client.records import HistoryEvent
from totemd.diagnosis.finding import found
from totemd.naming import excerpt, listed, mention, mentions_of, named, phrase, say
from totemd.presentation.events import line
from totemd.totem.causes import Cause, CauseKind, Departure, describe

NAMES = {2: "ling", 3: "tope", 33: "node 2"}
TYPED = ("", "rack 2, node 3", "/srv/nodes 2, 3 (old)", "{} {0} {nodes}", "\N{FISH} node 33")


def test_a_users_words_stay_as_typed_in_events_and_findings():
    for before, after in product(TYPED, repeat=2):
        text = say("{} on {}: {} and {}", before, mention(3), after, listed([33, 7, 2]))
        assert text == f"{before} on node 3: {after} and nodes 2, 7, 33"
        event = HistoryEvent(2, 1, 0.0, "configuration", (3,), str(text), {"mentions": mentions_of(text)})
        wanted = f"{before} on tope: {after} and ling, node 7, node 2"
        assert line(event, NAMES).endswith(f"  ling: {wanted}")
        assert found("stopped", event=event).text(NAMES).endswith(wanted)
        assert named(excerpt(text, f" on node 3: {after}"), NAMES) == f" on tope: {after}"


@pytest.mark.parametrize("marks", [None, 3, "abc", [3], [[0, 6]], [[0, 99, 3]], [[-1, 6, 3]], [[0, 6, [3]]]])
def test_marks_that_do_not_fit_are_ignored(marks):
    assert named(phrase("node 3 left", marks), NAMES) == "node 3 left"


def test_no_membership_change_gives_a_named_node_by_id():
    for kind, way in product(CauseKind, Departure):
        text = named(describe(Cause(kind, (3,), (2, 2)), (2,), {3: way}, as_summary=True), NAMES)
        assert "node 2" not in text
        assert "3" not in text
