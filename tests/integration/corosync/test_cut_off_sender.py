"""A node that is cut off confirms at most the messages of one token visit that no other node has, as corosync does.

libcpg programs such as pmxcfs take the delivery of their own message as proof that the cluster has it.
See docs/guarantees.md.
"""

import time

import pytest

from totemd_bench.failures import Pulses
from totemd_bench.watch import Watchers
from totemd_lab import faults
from totemd_lab.places import SLOWNESS
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.root, pytest.mark.corosync]

INTERVAL_S = 0.005
RUN_UP_S = 1.0
"""Long enough for the sender to become the sequencer, if such a ring wrongly had one."""
CLIENTS_SKEW_NS = 200_000_000
"""Two clients learn of one event at different times."""


@pytest.mark.parametrize("nodeid", [1, 3], ids=["representative", "last"])
@pytest.mark.parametrize("setup", ["knet", "udp"])
@pytest.mark.parametrize("corosync", [False, True], ids=["totemd", "corosync"])
def test_a_sender_that_is_cut_off_gets_back_at_most_one_visit_that_nobody_else_has(form_ring, corosync, setup, nodeid):
    ring = form_ring(setup, 3, corosync=corosync, token_ms=1000)
    sender = ring.node(nodeid)
    others = [node for node in ring.nodes if node is not sender]
    port = ring.port(sender)
    with (
        Watchers(ring, others) as majority,
        Watchers(ring, [sender]) as minority,
        Pulses(ring, ring.nodes, [sender], INTERVAL_S) as pulses,
    ):
        pulses.wait_after(0)
        time.sleep(RUN_UP_S)
        # One filter cuts both directions at the same instant.
        with faults.in_switch(ring, f"iifname {port} drop; oifname {port} drop"):
            majority.wait([node.nodeid for node in others], 10.0 * SLOWNESS)
            wait_for("the sender hears that it is alone", lambda: pulses.received()[nodeid][-1].members == 1)
            minority.wait([nodeid], 10.0 * SLOWNESS)
            received = pulses.received()

    shared = {pulse.offered_ns for node in others for pulse in received[node.nodeid]}
    # Once the group has shrunk, a program knows that it is alone.
    confirmed = {pulse.offered_ns for pulse in received[nodeid] if pulse.members == len(ring.nodes)}
    if not corosync:
        lost_ns = next(view.time_ns for view in minority.views()[nodeid] if not view.quorate)
        confirmed -= {pulse.offered_ns for pulse in received[nodeid] if pulse.delivered_ns > lost_ns - CLIENTS_SKEW_NS}
    assert len(confirmed & shared) > 20
    # Several messages may have waited for that visit. A program that waits for each would have sent only one.
    lost = [pulse for pulse in received[nodeid] if pulse.offered_ns in confirmed - shared]
    assert all(pulse.offered_ns < lost[0].delivered_ns for pulse in lost)
