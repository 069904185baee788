"""Arguments that only the first release needed keep their meaning."""

import pytest

from totemd.node import Node
from worlds.small_configuration import small_configuration

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


@pytest.mark.parametrize(("tracked", "expected"), [(None, 2), (1, 2), (5, 5)])
def test_tracked_expected_votes_are_those_of_the_last_run(tracked: int | None, expected: int) -> None:
    node = Node(
        small_configuration("10.0.0.1", "10.0.0.2", quorum="expected_votes_tracking: 1"),
        stored_ring_seq=0,
        tracked_expected_votes=tracked,
        incarnation="a1",
        own_uid=0,
        random=lambda: 0.5,
        emit=lambda effect: None,
        now=0.0,
    )
    node.start(0.0)
    while node.next_deadline() <= 10:
        node.handle_timer(max(node.now, node.next_deadline()))
    assert node.nodelist == (1, 2)
    assert node.votequorum is not None
    assert node.votequorum.get_info().expected_votes == expected


@pytest.mark.parametrize(("word", "debug"), [("off", False), ("on", True), ("trace", True)])
def test_the_logging_settings_say_whether_debug_is_on(word: str, debug: bool) -> None:
    assert small_configuration("10.0.0.1", logging=f"debug: {word}").logging.debug is debug
