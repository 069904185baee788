"""What an operation does when the daemon's verdict on quorum is missing."""

from unittest.mock import Mock

import pytest

from totemd.admin.errors import CommandError
from totemd.admin.nodes.quorum_guard import AGREE_S, FORCED_S, spare_quorum, spare_quorum_in_removal
from totemd.client.errors import Refused, TotemdClientError


def failing(error):
    return Mock(daemon=Mock(call=Mock(side_effect=error)))


@pytest.mark.parametrize("error", [TotemdClientError("no answer"), Refused("too_big", "the record is full")])
def test_without_a_verdict_a_removal_is_refused_and_a_forced_stop_is_not(error):
    session = failing(error)
    with pytest.raises(CommandError, match="effect on quorum is unknown"):
        spare_quorum_in_removal(session, 2, 60)
    spare_quorum(session, 2, force=True)
    assert [each.kwargs["timeout_s"] for each in session.daemon.call.mock_calls] == [AGREE_S, FORCED_S]


def test_a_removal_waits_for_another_without_counting_against_it():
    busy = Mock(loses_quorum=True, stopping=(3,), only_removals=True)
    alone = Mock(loses_quorum=True, stopping=(), paused=())
    session = failing([busy, alone, alone])
    spare_quorum_in_removal(session, 2, 60)
    assert [each.args[0].arguments["force"] for each in session.daemon.call.mock_calls] == [False, False, True]


@pytest.mark.parametrize(("only_removals", "timeout_s"), [(False, 60), (True, 0)])
def test_a_removal_waits_neither_for_a_plain_stop_nor_beyond_its_timeout(only_removals, timeout_s):
    busy = Mock(loses_quorum=True, stopping=(3,), paused=(), without_witness=(), only_removals=only_removals)
    session = failing([busy])
    session.daemon.nodes = list
    with pytest.raises(CommandError, match="a stop of node 3"):
        spare_quorum_in_removal(session, 2, timeout_s)
