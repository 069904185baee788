"""The marks that a daemon publishes for shutdowns, and what it tells its runner about quorum (OWN-18, 20, 23)."""

from itertools import product
from types import SimpleNamespace as Stub
from unittest.mock import Mock

import pytest

from totemd.errors import Code, ServiceError
from totemd.node.going import GoingNodes
from totemd.ownership.marks import STATE_ENTRY, Mark


class Daemon:
    """What surrounds `GoingNodes`. Each member has marks and votes, and a majority of `expected` is a quorum."""

    def __init__(self, marks, votes=(1, 1), expected=2, witness_state=None):
        self.votes = dict(enumerate(votes, 1))
        self.expected = expected
        self.published = {}
        self.writes = 0
        self.timer = None
        self.expects_departure = False
        members = {nodeid: Stub(entries={STATE_ENTRY: bytes([its])}) for nodeid, its in enumerate(marks, 1) if its}
        self.records = Stub(members=members, client_entries=self.published)
        configuration = Stub(votes=self.votes, voter_keys=self.votes)
        context = Stub(now=7.0, members=tuple(self.votes), configuration=configuration, timers=self)
        witness = Stub(state=witness_state, exchange=Stub(witness=witness_state), expect_departure=self.expect)
        witness.runner_polled = lambda stake: None
        core = Stub(detector=Stub(voting=self))
        self.going = GoingNodes(context, core, self, None if witness_state is None else witness)

    def suffice(self, nodes):
        return 2 * sum(self.votes[nodeid] for nodeid in nodes) > self.expected

    def put(self, owner, name, value, done):
        self.published[name] = value
        self.writes += 1

    def forget(self, owner):
        self.published.clear()

    def set(self, name, at, expire):
        self.timer = Stub(at=at, expire=expire)

    def expect(self, *, is_expected):
        self.expects_departure = is_expected


@pytest.mark.parametrize(
    "votes", [(1,), (1, 1), (2, 1), (1, 1, 1), (1,) * 4, (1,) * 6, (4, 1, 1, 1, 1), (1, 0, 3, 1, 1)]
)
def test_the_runner_learns_whether_quorum_outlasts_those_that_go_and_one_more(votes):
    for absent, marks in product((0, 1, 3), product((0, Mark.GOING | Mark.DONE), repeat=len(votes))):
        daemon = Daemon(marks, votes, sum(votes) + absent)
        staying = {nodeid for nodeid, its in enumerate(marks, 1) if not its}
        assert daemon.going.report() == {
            "marks": list(marks),
            "loses_quorum": any(marks) and not daemon.suffice(staying),
            "dispensable": sorted(nodeid for nodeid in staying if daemon.suffice(staying - {nodeid})),
        }


def test_a_poll_in_a_large_healthy_ring_calculates_quorum_once():
    for size in range(5, 33):
        daemon = Daemon((0,) * size, (1,) * size, size)
        daemon.suffice = Mock(wraps=daemon.suffice)
        assert daemon.going.report()["dispensable"] == list(daemon.votes)
        assert daemon.suffice.call_count == 1


@pytest.mark.parametrize(
    ("state", "of_witness"),
    [(None, 0), ("", 0), ("stale", 0), ("ready", Mark.WITNESS_READY), ("holding", Mark.WITNESS_HELD)],
)
def test_marks_are_published_once_and_last_five_minutes(state, of_witness):
    for own, of_peer in product(map(Mark, range(8)), repeat=2):
        daemon = Daemon((0, of_peer), witness_state=state)
        daemon.going.announce(own)
        daemon.going.announce(own | Mark.STOP_ALL)  # A runner cannot give orders.
        is_left = Mark.GOING in of_peer and Mark.DONE in of_peer
        assert daemon.expects_departure == (bool(state) and is_left and Mark.DONE not in own)
        marks = own | of_witness
        assert daemon.published == ({STATE_ENTRY: bytes([marks])} if marks else {})
        assert daemon.writes == len(daemon.published)
        if marks or daemon.expects_departure:
            assert daemon.timer.at == 307.0
            daemon.timer.expire()
        assert not daemon.published
        assert not daemon.expects_departure


def test_a_mark_that_did_not_fit_into_the_record_is_tried_again():
    daemon = Daemon((0, 0))
    daemon.put = Mock(side_effect=ServiceError(Code.TRY_AGAIN, "full"))
    daemon.going.announce(Mark.GOING)
    daemon.going.announce(Mark.GOING)
    assert daemon.put.call_count == 2
