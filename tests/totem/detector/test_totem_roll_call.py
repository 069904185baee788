"""Roll call: members detect broken links that the ring tolerates, before they keep a node out of the next ring."""

from hypothesis import given
from hypothesis import strategies as st

from totemd.totem.detector.roll_call import INTERVAL_PER_MEMBER_S, RollCall

MEMBERS = (1, 2, 4, 7)
CUTS = st.sets(st.sampled_from([(one, other) for one in MEMBERS for other in MEMBERS if one != other]), max_size=2)


def after_turns(turns: int, cuts: set[tuple[int, int]], calls: dict[int, RollCall]) -> float:
    """Let the members broadcast in turn over all links except `cuts`. Return the time of the last turn."""
    now = 0.0
    for _ in range(turns):
        now, speaker = min((call.deadline, nodeid) for nodeid, call in calls.items())
        heard = calls[speaker].speak(now)
        for other in MEMBERS:
            if other != speaker and (speaker, other) not in cuts:
                calls[other].note(speaker, now)
                if heard is not None:
                    calls[other].told(speaker, heard)
    return now


@given(CUTS)
def test_roll_call_reveals_the_broken_links_of_reachable_members(cuts: set[tuple[int, int]]) -> None:
    calls = {nodeid: RollCall(nodeid) for nodeid in MEMBERS}
    for call in calls.values():
        call.begin(MEMBERS, 0.0)
    now = after_turns(6 * len(MEMBERS), cuts, calls)
    for nodeid, call in calls.items():
        assert set(call.cuts(now)) == {cut for cut in cuts if (cut[1], nodeid) not in cuts}
    now = after_turns(8 * len(MEMBERS), set(), calls)
    assert [call.cuts(now) for call in calls.values()] == [[]] * len(MEMBERS)


def test_nobody_is_accused_too_early_or_for_a_lost_packet() -> None:
    call = RollCall(1)
    call.begin((1, 2), 0.0)
    call.told(2, (1,))
    call.note(2, 2 * INTERVAL_PER_MEMBER_S)
    # Three packets of node 2 may be lost.
    assert call.cuts(8 * INTERVAL_PER_MEMBER_S) == []
    assert call.cuts(10 * INTERVAL_PER_MEMBER_S) == [(2, 1)]
    call.begin((1,), 0.0)
    assert call.deadline == float("inf")
    assert call.cuts(1000.0) == []


def test_non_members_change_nothing() -> None:
    call = RollCall(1)
    call.begin((1, 2), 0.0)
    call.note(9, 1.0)
    call.told(9, (1, 2))
    assert call.cuts(1000.0) == []
