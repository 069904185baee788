"""When removing a node is refused, and the errors that the administrator sees."""

from dataclasses import replace

import pytest

from totemd.errors import OperatorError
from totemd.limits import REMOVED_NODES_MAX
from totemd.managed.editing.nodelist import add_node, mark_leaving, remove_node
from totemd.managed.removal import plan_leaving, plan_removal
from worlds.joining_world import listed, loaded, new_text


def test_the_last_node_with_a_vote_does_not_leave() -> None:
    """This holds even if a joining or leaving node is also listed."""
    text = add_node(new_text(), listed(2))
    assert plan_leaving(loaded(text)).nodeid == 1
    for alone in (new_text(), mark_leaving(text, 2), add_node(new_text(), listed(2, votes=0, joining=1))):
        with pytest.raises(OperatorError, match="only voting node"):
            plan_leaving(loaded(alone))


def test_removal_works_when_the_tombstone_list_is_full() -> None:
    text = add_node(new_text(), replace(listed(2), nodeid=5000))
    tombstones = "".join(
        f"    node {{\n        nodeid: {number}\n        uuid: {number:032x}\n        version: {number}\n    }}\n"
        for number in range(2, 2 + REMOVED_NODES_MAX)
    )
    removed = loaded(remove_node(f"{text}removed {{\n{tombstones}}}\n", 5000, 5000)).removed
    assert [tomb.nodeid for tomb in removed] == [*range(3, 2 + REMOVED_NODES_MAX), 5000]


def test_two_nodes_with_one_name_are_reported_as_ambiguous() -> None:
    """Editing the configuration by hand can produce duplicate names."""
    text = add_node(add_node(new_text(), listed(2)), replace(listed(3), name="n2"))
    with pytest.raises(OperatorError, match=r'"n2" is ambiguous: it matches n2 \(2\), n2 \(3\); give a unique id'):
        plan_removal(loaded(text), {1}, 1, "n2", force=False)
    assert plan_removal(loaded(text), {1}, 1, "3", force=False).nodeid == 3


def test_concurrent_removal_of_a_node_is_reported() -> None:
    text = add_node(new_text(), listed(2))
    removal = plan_removal(loaded(text), {1}, 1, "n2", force=False)
    with pytest.raises(OperatorError, match="another change removed it"):
        removal.edit(remove_node(text, 2, 5), 6)
