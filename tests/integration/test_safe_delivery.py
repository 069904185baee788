"""SAFE in a mixed ring: no client gets the message before every ring member has received it, or is reported lost."""

from contextlib import ExitStack

import pytest

from totemd.client import blocking
from totemd_lab import faults
from totemd_lab.clients import connect, deliveries, story_until_left, wait_members
from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import LabMaker
from totemd_lab.places import SLOWNESS
from totemd_lab.upstream import again_when_a_real_node_aborts

pytestmark = [pytest.mark.root, pytest.mark.corosync, pytest.mark.forked]

PATIENT = RingSettings(totem={"fail_recv_const": "10000000"})
"""Settings that tolerate, for a long time, a member that receives only the token."""


def texts(group: blocking.BlockingGroup, count: int, timeout_s: float) -> list[bytes]:
    """Return the contents of the next `count` messages, or fewer on timeout."""
    return [message.data for message in deliveries(group, count, timeout_s)]


@pytest.mark.gate
@pytest.mark.parametrize("kinds", ["TTC", "CTT", "TTT"])
@again_when_a_real_node_aborts
def test_safe_waits_for_the_slowest_member(make_lab: LabMaker, kinds: str) -> None:
    lab = make_lab(kinds, PATIENT)
    lab.start()
    lab.wait_formed()
    first, second = lab.of_kind("T")[:2]
    deaf = next(node for node in lab.nodes if node not in (first, second))
    with connect(first) as one, connect(second) as two, one.join("safe") as here, two.join("safe") as there:
        for group in (here, there):
            wait_members(group, 2)
        here.multicast(b"everyone hears this", safe=True)
        assert texts(here, 1, 5.0) == texts(there, 1, 5.0) == [b"everyone hears this"]
        with faults.messages_lost(deaf):
            here.multicast(b"agreed")
            here.multicast(b"safe", safe=True)
            for group in (here, there):
                assert texts(group, 2, 1.0) == [b"agreed"], "a message was delivered that one member cannot have"
        for group in (here, there):
            assert texts(group, 1, 5.0) == [b"safe"]
    assert lab.wait_formed().quorate


@pytest.mark.parametrize("kinds", ["TTT", "TTC"])
@again_when_a_real_node_aborts
def test_both_sides_hear_of_a_split_before_an_unconfirmed_message(make_lab: LabMaker, kinds: str) -> None:
    lab = make_lab(kinds, PATIENT)
    lab.start()
    lab.wait_formed()
    first, second, deaf = lab.nodes
    with connect(first) as one, connect(second) as two, one.join("safe") as here, two.join("safe") as there:
        for group in (here, there):
            wait_members(group, 2)
        with ExitStack() as deafness:
            deafness.enter_context(faults.messages_lost(deaf))
            here.multicast(b"safe", safe=True)
            here.multicast(b"behind")
            assert texts(there, 1, 0.5) == []
            with faults.cut_off(lab, first):
                deafness.close()
                stories = [story_until_left(group, 10.0 * SLOWNESS) for group in (here, there)]
    assert stories == [
        [{"members": [own], "departing": [other]}, b"safe", b"behind", {"members": [own], "left": [other]}]
        for own, other in [(1, 2), (2, 1)]
    ]
