"""What a daemon tells a runner or candidate about its right to act, and about quorums that may overlap."""

from itertools import product
from types import SimpleNamespace as Stub

import pytest

from totemd.node import contenders
from totemd.node.contenders import Contenders
from totemd.ownership.runners import RUNNERS
from totemd.services.cpg import EndpointState
from totemd.totem.membership.state import State


@pytest.fixture
def node(monkeypatch):
    """A quorate member of a healthy cluster of four. One object plays all parts of its daemon."""
    node = Stub(stopping=False, synchronizing=False, members=(1, 2, 3), lapses=0, waits_for=(), marks=[])
    node.configuration = Stub(cluster_id=None)
    node.in_force = Stub(votes={1: 1, 2: 1, 3: 1, 4: 1})
    node.voter = Stub(nodeid=1, votes=1)
    options = dict.fromkeys(("two_node", "last_man_standing", "allow_downscale", "breaks_ties", "device_model"))
    node.settings = Stub(expected_votes=4, **options)
    node.electorate = Stub(settings=node.settings, quorum=3, agreed=True, present=lambda: [node.voter])
    node.forced = Stub(reported=None)
    node.membership = Stub(state=State.OPERATIONAL)
    node.records = Stub(values=lambda _: {1: b"entry"})
    node.endpoint = EndpointState.JOIN_COMPLETED
    node.quorate = node.leased = True
    node.state = lambda _: node.endpoint
    node.detector = Stub(voting=Stub(claims_quorum=lambda: node.quorate))
    node.holds_lease = lambda: node.leased
    node.paused = list
    node.groups = lambda: [Stub(group=RUNNERS + b"me", members=[Stub(nodeid=1), Stub(nodeid=2)])]
    going = Stub(announce=node.marks.append, report=lambda: {"marks": node.marks})
    monkeypatch.setattr(contenders, "without_lease", lambda _: False)
    monkeypatch.setattr(contenders, "expect_keepalive", lambda *_: None)
    cpg = Stub(state=node.state, groups=node.groups, members=lambda _: [Stub(nodeid=1), Stub(nodeid=3)])
    node.contenders = Contenders(node, node, cpg, node, node, node, "life", going)
    return node


def test_a_term_takes_the_lease_and_the_list_of_rivals_takes_a_settled_quorum(node):
    for case in product(EndpointState, State, *[(True, False)] * 4):
        node.endpoint, node.membership.state, node.stopping, node.synchronizing, node.quorate, node.leased = case
        reply = node.contenders.poll("client", RUNNERS, 1.0, print)
        takes_part = node.endpoint is EndpointState.JOIN_COMPLETED and not node.stopping
        is_calm = node.membership.state is State.OPERATIONAL and not node.synchronizing
        assert reply["term"] == ("life.1.0" if takes_part and node.leased else "")
        assert reply["quorate"] == (takes_part and node.quorate)
        assert reply["present"] == ({"me": 1} if reply["quorate"] and is_calm else None)


def test_only_runners_exchange_marks_and_entries(node):
    for prefix in (RUNNERS[:-1], RUNNERS + b"x"):
        reply = node.contenders.poll("candidate", prefix, 1.0, print, 1)
        assert (reply.get("marks"), reply["entries"]) == (None, [])
    for marks in (0, None):
        reply = node.contenders.poll("runner", RUNNERS, 1.0, print, marks)
        assert (reply["marks"], reply["entries"]) == ([0], [b"entry"])
        assert reply["without_store"] == [2]


@pytest.mark.parametrize(
    ("field", "safe", "unsafe", "reason"),
    [
        ("electorate.quorum", (0, 3, 4), (1, 2), "below the sum"),
        ("settings.expected_votes", (4, 5), (3,), "below the sum"),
        ("voter.votes", (0, 1), (2,), "more votes"),
        ("electorate.agreed", (True,), (False,), "may differ"),
        ("forced.reported", (None,), (1,), "overridden"),
        ("settings.device_model", (None,), ("net",), "quorum device"),
    ],
)
def test_quorums_may_overlap_unless_each_is_a_majority_of_the_agreed_votes(node, field, safe, unsafe, reason):
    part, name = field.split(".")
    for value in safe:
        setattr(getattr(node, part), name, value)
        assert node.contenders.overlap() == ""
    for value in unsafe:
        setattr(getattr(node, part), name, value)
        assert reason in node.contenders.overlap()
