"""Causes: the human-readable messages are stable, and the specification lists the machine-readable names."""

from pathlib import Path

import pytest

from totemd.ids import RingId
from totemd.totem.causes import Cause, CauseKind, Departure, describe

CHAPTER = Path(__file__).parents[2] / "protocol" / "08-native-socket.md"

SENTENCES = {
    "node 3 joins": Cause(CauseKind.JOINS, (3,)),
    "node 3 left": Cause(CauseKind.LEFT, (3,)),
    "node 3 crashed (its daemon ended without leaving)": Cause(CauseKind.CRASHED, (3,)),
    "node 3 started a new membership round": Cause(CauseKind.RENEWS, (3,)),
    "node 3 does not receive the other nodes' messages": Cause(CauseKind.HEARS_NOTHING, (3,)),
    "node 3 lost node 4, 5": Cause(CauseKind.MEMBER_LOST_NODES, (4, 5), (3,)),
    "node 3 lost the token": Cause(CauseKind.MEMBER_LOST_TOKEN, (3,)),
    "this node started": Cause(CauseKind.OWN_JOIN, (1,)),
    "the daemon started": Cause(CauseKind.STARTED),
    "discovered another ring (3.2c) through a merge detect packet from node 3": Cause(
        CauseKind.OTHER_RING, (3,), ("merge detect", RingId(3, 44))
    ),
    "discovered node 3 through a message packet": Cause(CauseKind.NODE_HEARD, (3,), ("message",)),
    "the token was lost (not seen for 3000 ms)": Cause(CauseKind.TOKEN_LOST, (), (3000,)),
    "the token was lost in the COMMIT state": Cause(CauseKind.TOKEN_LOST_IN_COMMIT),
    "the token was lost in recovery": Cause(CauseKind.TOKEN_LOST_IN_RECOVERY),
    "no answer from node 2, 3": Cause(CauseKind.NO_ANSWER, (2, 3)),
    "node 2 is down: no member heard from it within the failure timeout": Cause(CauseKind.SILENT, (2,)),
    "node 2 keeps stalling the ring": Cause(CauseKind.SICK, (2,)),
    "this node is isolated and cannot keep quorum: no answer from node 2, 3": Cause(CauseKind.ISOLATED, (2, 3)),
    "node 2 is keeping this node out of its ring because of network faults": Cause(CauseKind.REFUSED, (2,)),
    "node 2 is reachable again": Cause(CauseKind.READMITTED, (2,)),
    "consensus was reached but no commit token arrived": Cause(CauseKind.NO_PROPOSAL),
    "recovery stalled": Cause(CauseKind.RECOVERY_STALLED),
    "synchronization stalled": Cause(CauseKind.SYNC_STALLED, (2,)),
    "some messages cannot be retransmitted because no node has them": Cause(CauseKind.MESSAGES_MISSING),
    "node 1 failed to receive messages": Cause(CauseKind.FAILED_TO_RECEIVE, (1,)),
    "the ring's sequence numbers are nearly exhausted": Cause(CauseKind.NUMBERS_USED_UP),
    "the address fe80::{1} is up again": Cause(CauseKind.ADDRESS_UP, (), ("fe80::{1}",)),
    "the MTU of eth0 is now 1400 bytes": Cause(CauseKind.MTU_CHANGED, (), ("eth0", 1400)),
    "rejoining to test whether the MTU problem is fixed": Cause(CauseKind.MTU_TRIED),
    "this daemon has lost or gained the right to act for its node": Cause(CauseKind.STANDING),
    "a new membership was requested (runtime.force_gather)": Cause(CauseKind.REQUESTED),
    "a changed setting of this node needs a new ring": Cause(CauseKind.RECONFIGURED),
    "node 2, 3 may not join the new ring: not in this node's nodelist": Cause(CauseKind.EXCLUDED, (2, 3)),
    "node 2, 3 was removed from the nodelist": Cause(CauseKind.UNLISTED, (2, 3)),
    "configuration version 7 was received": Cause(CauseKind.VERSION_TAKEN, (), (7,)),
    "this node is rolling back from configuration version 7": Cause(CauseKind.VERSION_REVERTED, (), (7,)),
}


@pytest.mark.parametrize("sentence", SENTENCES)
def test_each_cause_has_the_expected_text(sentence: str) -> None:
    assert str(SENTENCES[sentence]) == sentence


def test_all_kinds_have_their_sentence_and_are_specified() -> None:
    assert {cause.kind for cause in SENTENCES.values()} == set(CauseKind)
    text = CHAPTER.read_text()
    table = text[text.index("| what began it | kinds |") : text.index("[NAT-8]")]
    words = set(table.replace(",", " ").replace("(", " ").split())
    assert {kind.value for kind in CauseKind} <= words


def test_a_change_lists_its_first_cause_and_all_joins_and_leaves() -> None:
    departures = {2: Departure.LEFT, 3: Departure.NO_DAEMON, 4: Departure.CRASHED, 7: Departure.SILENT}
    reason = describe(Cause(CauseKind.LEFT, (2,)), (5, 6), departures)
    assert reason == "node 2 left; joined: 5, 6; left with a goodbye: 2; crashed: 4; no longer answers: 3, 7"


@pytest.mark.parametrize(
    ("kind", "joined", "left", "summary"),
    [
        (CauseKind.JOINS, (2,), {}, "node 2 joins"),
        (CauseKind.JOINS, (2, 3), {}, "node 2 joins; joined: node 2, 3"),
        (CauseKind.LEFT, (), {2: Departure.LEFT, 3: Departure.SILENT}, "node 2 left; no longer answers: node 3"),
        (CauseKind.CRASHED, (), {2: Departure.CRASHED}, "node 2 crashed (its daemon ended without leaving)"),
    ],
)
def test_the_summary_is_short(kind, joined, left, summary) -> None:
    change = Cause(kind, (2,)), joined, left
    assert describe(*change, as_summary=True) == summary
