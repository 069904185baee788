"""A delivered message, such as a configuration change, may make the upper layer call the ring."""

import pytest
from watched_ring import HOP_S, WatchedRing

from totemd.totem.causes import Cause, CauseKind

COMMANDS = {
    "exclude": lambda ring, now: ring.exclude((), now),
    "gather_again": lambda ring, now: ring.gather_again(Cause(CauseKind.REQUESTED), now),
}


def call_in_each_delivery(member, command):
    """Return a list that grows with each call."""
    deliver = member.packet_delivered
    calls = []

    def delivered(sender, payload):
        deliver(sender, payload)
        events = len(member.log)
        ring_id = member.ring.ring
        command(member.ring, member.cluster.now)
        assert len(member.log) == events, "the ring reported another event inside a delivery"
        assert member.ring.ring == ring_id, "the next ring began inside a delivery"
        calls.append(payload)

    member.packet_delivered = delivered
    return calls


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("safe", [False, True], ids=["agreed", "safe"])
@pytest.mark.parametrize("cut_after_hops", [0, 1, 2, 3, 3000])
@pytest.mark.parametrize(("nodes", "caller"), [(2, 1), (2, 2), (3, 1), (3, 3)])
def test_each_message_is_still_delivered_once_and_in_order(make_cluster, nodes, caller, cut_after_hops, safe, command):
    """A node that is cut off sends the token to itself, and so has a packet waiting while it delivers."""
    ring = WatchedRing(make_cluster, nodes)
    calls = call_in_each_delivery(ring.cluster.members[caller], COMMANDS[command])
    for nodeid in ring.nodes:
        ring.send(nodeid, 3, safe=safe)
    ring.run((cut_after_hops + 0.5) * HOP_S)
    ring.cluster.partition((), (caller,))
    assert ring.run(10, lambda: ring.cluster.formed(caller))
    ring.send(caller, 40, safe=safe)
    assert ring.run(10, lambda: ring.sent[caller][-1] in ring.delivered(caller))
    assert len(calls) >= 43
    del ring.cluster.members[caller].packet_delivered
    ring.judge()
