"""Two daemons with one node id, and rulings' evidence ([IDENT-1], [IDENT-4], [IDENT-8], [IDENT-9], [IDENT-10])."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.errors import BadPacket
from totemd.node.standing.clones import yields_to
from totemd.seal import ADMITTED, CONTROL_SIZE_MAX, Credentials, KeyRing, Reason, new_key, refused
from totemd.seal.messages import Progress, Ruling, Run, decode_message, encode_message
from totemd.seal.notice import NODES_MAX, Notice
from worlds.sealed_nodes import KEY, Air, pair

pytestmark = pytest.mark.libraries

MS = st.integers(0, 2000)
PROGRESS = st.none() | st.builds(Progress, st.integers(1, 3), MS)
RUNS = st.builds(Run, st.binary(min_size=8, max_size=8), MS, MS, progress=PROGRESS)


def is_heard(receiver, sender, air):
    count = len(receiver.heard)
    air.say(sender, b"packet")
    return len(receiver.heard) > count


@pytest.mark.parametrize("reason", list(Reason))
def test_a_clone_cannot_reject_a_member_in_the_name_of_its_original(reason):
    air, member, original = pair()
    told = []
    member.seal.on_refused = lambda nodeid, verdict: told.append(verdict.reason)
    air.node(2, judge=lambda shown: refused(reason, "is out", "go"))
    assert is_heard(member, original, air)
    assert set(told) <= {Reason.DUPLICATE}


@pytest.mark.parametrize("reason", [None, Reason.STALE, Reason.NEWER, Reason.CONFLICT])
def test_a_clone_is_a_duplicate_whatever_its_version(reason):
    air, member, original = pair()
    member.judge = lambda shown: refused(reason, "differs", "wait") if reason and shown.config_version > 1 else ADMITTED
    clone, judged = air.node(2, start=False), []
    clone.version = 2
    member.seal.on_judged = lambda nodeid, shown, verdict: judged.append((shown.config_version, verdict.reason))
    air.say(clone, b"join")
    air.wait(1)
    assert {reason for version, reason in judged if version == 2} == {Reason.DUPLICATE}
    assert is_heard(member, original, air)


def test_an_original_that_gets_no_probes_keeps_its_place_while_it_sends():
    air, member, original = pair()
    air.nodes.remove(original)
    clone = air.node(2)
    for _ in range(10):
        air.wait(0.2)
        assert is_heard(member, original, air)
    air.wait(0.7)
    assert is_heard(member, clone, air)


@pytest.mark.parametrize("is_retired", [False, True])
def test_twins_prove_themselves_only_under_a_key_in_use(is_retired):
    air, proven = Air(), []
    original = air.node(1, keys=KeyRing(new_key(air.random.randbytes), (), (KEY,)) if is_retired else None)
    clone = air.node(1, start=False)
    clone.version = 2
    original.seal.twins.on_proven = clone.seal.twins.on_proven = lambda shown: proven.append(shown.config_version)
    air.say(clone, b"join")
    assert set(proven) == (set() if is_retired else {1, 2})

    proven.clear()
    air.nodes.remove(clone)
    air.wait(3)
    for datagram in list(air.sent):
        original.receive(datagram, air.now)
    assert proven == []


@given(RUNS, RUNS)
def test_exactly_one_of_two_daemons_yields(one, other):
    assert one.daemon == other.daemon or yields_to(one, other) != yields_to(other, one)


@given(RUNS, st.lists(st.integers(1, 2**32 - 1), max_size=2 * NODES_MAX), st.integers(0, 700))
def test_a_notice_fits_a_ruling_and_may_be_cut_anywhere(run, nodes, cut):
    notice = Notice(Credentials(bytes(16), bytes(16), 1, "", 9, bytes(16), 0, run), 7, tuple(nodes))
    data = encode_message(Ruling(bytes(16), bytes(16), refused(Reason.REMOVED, "t" * 200, "r" * 200, notice.encode())))
    evidence = decode_message(data).verdict.evidence
    assert len(data) <= CONTROL_SIZE_MAX
    assert Notice.decode(evidence) == Notice(notice.origin, 7, notice.nodes[:NODES_MAX])
    try:
        assert Notice.decode(evidence[:cut]).nodes == notice.nodes[:NODES_MAX]
    except BadPacket:
        assert cut < len(evidence)
