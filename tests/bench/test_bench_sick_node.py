"""The sick-node sweep's figures, its generated cases, and the lab's relay."""

import pytest

from totemd_lab.judges.quorum import Trace, overlap_s, parse_trace
from totemd_lab.network.relay import Impairment
from totemd_sick.cases import SickNode
from totemd_sick.cluster import RINGS
from totemd_sick.plan import sweep
from totemd_sick.sickness import KINDS
from totemd_sick.traces import all_delivered_since, timely_share

pytestmark = pytest.mark.realtime

WHOLE = "0 Q 1 1.4 1,2,3"


def traces(*recordings: list[str]) -> dict[int, Trace]:
    return {nodeid: parse_trace("\n".join(lines) + "\n") for nodeid, lines in enumerate(recordings, 1)}


@pytest.mark.parametrize(("end_of_claim", "expected"), [("4 Q 0 1.4 1", 0), ("7 Q 0 1.4 1", 2), ("6 X closed", 1)])
def test_overlap_lasts_until_the_excluded_node_gives_up(end_of_claim, expected) -> None:
    majority = [WHOLE, "5 Q 1 2.8 2,3"]
    assert overlap_s(traces([WHOLE, end_of_claim], majority, majority), 10) == expected


def test_a_joining_node_that_reports_first_is_no_overlap() -> None:
    majority = ["0 Q 1 2.8 2,3", "6 Q 1 1.12 1,2,3"]
    assert overlap_s(traces(["5 Q 1 1.12 1,2,3"], majority, majority), 10) == 0


def test_only_a_change_to_inquorate_is_a_quorum_loss() -> None:
    trace = traces(["0 Q 0 1.0 1", "1 Q 1 1.4 1,2", "2 Q 0 1.4 1", "3 Q 0 1.8 1"])[1]
    assert (trace.quorum_losses(0), trace.quorum_losses(2.5)) == (1, 0)


def test_a_message_is_timely_only_if_all_nodes_have_it_in_time() -> None:
    sender = ["0 L 7 7 1 x"]
    for number in range(3):
        sender += [f"{number} A {number} 0", f"{number} K {number}", f"{number}.1 D 1 7 7 {number} 0 16 0"]
    found = traces(sender, ["0.5 D 1 7 7 0 0 16 0", "2.5 D 1 7 7 1 0 16 0"])
    assert timely_share(found, 0, 3, deadline_s=1, rate_per_s=1) == pytest.approx(1 / 3)
    assert all_delivered_since(found, 0) is None


def test_messages_that_a_blocked_client_could_not_send_are_late() -> None:
    found = traces(["0 L 7 7 1 x", "0 A 0 0", "0 K 0", "0.1 D 1 7 7 0 0 16 0", "1 A 1 0", "1 R 1"])
    assert timely_share(found, 0, 9, deadline_s=1, rate_per_s=1) == pytest.approx(1 / 10)


def test_two_rounds_cover_every_fault_on_every_ring_and_size() -> None:
    cases = sweep("seed", 2, 30.0)
    covered = {name.rpartition("/")[0] for name, case in cases.items() if isinstance(case, SickNode)}
    assert covered == {f"{kind}/{ring}/{nodes}" for kind in KINDS for ring in RINGS for nodes in (3, 5)}
    assert sweep("seed", 1, 30.0).items() <= cases.items()
    assert sweep("another", 2, 30.0) != cases


def test_the_relay_impairs_frames_as_described() -> None:
    arp, full = bytes(12) + b"\x08\x06" + bytes(28), bytes(1514)
    assert [Impairment(mtu_bytes=mtu).delay_of(full, 0) for mtu in (1499, 1500)] == [None, 0]
    assert [Impairment(down_s=2, up_s=1).delay_of(arp, at) for at in (1.9, 2.1, 3.1)] == [None, 0, None]
    assert [Impairment(delay_s=2).delay_of(frame, 0) for frame in (arp, full)] == [0, 2]
    assert [Impairment(loss_percent=100).delay_of(frame, 0) for frame in (arp, full)] == [0, None]
