"""The direct token with many senders: datagrams per message, latency, and the rotations that renew the lease."""

from collections import Counter
from dataclasses import replace
from itertools import pairwise
from random import Random
from statistics import median

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from totemd.totem.ordering.state import LAP_ANSWER_S
from totemd.wire.packets import FEATURE_GAPS, PacketType
from worlds.detector_world import formed, lost_quorum

DELAY_S = 0.0002
MESSAGES = 200


def send_at_random(make_cluster, nodes, rate, loss, seed):
    """Send with Poisson arrivals and check the order. Return the datagrams by type, and latencies at the last node."""
    cluster, random = make_cluster(nodes, seed=seed), Random(seed)
    cluster.parameters = replace(cluster.parameters, silence_s=1.0)
    # A token that overtakes a message counts as loss, so only the lossy network reorders.
    cluster.delays_s = (0.8 * DELAY_S, 1.2 * DELAY_S) if loss else (DELAY_S, DELAY_S)
    cluster.start()
    assert cluster.run(30.0, cluster.formed)
    cluster.run(0.3)
    members, ring = cluster.members.values(), cluster.members[1].ring.ring
    datagrams, sent_at, latencies = Counter(), [], {}

    def drop(source, target, data):
        datagrams[data[3]] += 1
        return random.random() < loss

    cluster.drop = drop
    for member in members:

        def delivered(sender, payload, log=member.log):
            log.append((sender, int(payload)))
            latencies[payload] = cluster.now - sent_at[int(payload)]

        member.log.clear()
        member.packet_delivered = delivered
        for nodeid in member.ring.core.membership.features:
            member.ring.core.membership.features[nodeid] |= FEATURE_GAPS
    for number in range(MESSAGES):
        cluster.run(random.expovariate(rate))
        sent_at.append(cluster.now)
        assert cluster.members[random.randint(1, nodes)].send(b"%d" % number)
    assert cluster.run(2.0, lambda: all(len(member.log) == MESSAGES for member in members))
    order = cluster.members[1].log
    assert all(member.log == order and member.ring.ring == ring for member in members)
    assert len(latencies) == MESSAGES
    assert sorted(order, key=lambda message: message[0]) == sorted(order), "a sender's messages were reordered"
    return datagrams, sorted(latencies.values())


@pytest.mark.parametrize("loss", [0.0, 0.01])
@pytest.mark.parametrize("sizes", [(3, 8), pytest.param((9, 32), marks=pytest.mark.slow)], ids=str)
def test_random_senders_are_served_in_order_quickly_and_with_few_datagrams(make_cluster, sizes, loss):
    @given(nodes=st.integers(*sizes), rate=st.integers(100, 1000), seed=st.integers(0, 1000))
    @example(nodes=sizes[1], rate=1000, seed=0)
    # The bounds are statistical, so the examples are the same in every run.
    @settings(max_examples=5 if sizes[1] <= 8 else 3, deadline=None, derandomize=True)
    def check(nodes, rate, seed):
        datagrams, latencies = send_at_random(make_cluster, nodes, rate, loss, seed)
        # A multicast counts once per receiver.
        overhead = datagrams.total() / MESSAGES - (nodes - 1)
        if loss:
            # At worst an ask, a loan, its return and a rotation for each message
            assert overhead < nodes + 3
            assert median(latencies) < 5 * nodes * DELAY_S
            assert latencies[-1] < 0.2
        else:
            assert overhead < 4
            assert datagrams[PacketType.MCAST] == MESSAGES * (nodes - 1)
            # An ask that is forwarded once, the loan and the multicast
            assert median(latencies) < 5 * DELAY_S
            assert latencies[-1] < (2 * nodes + 4) * DELAY_S

    check()


@given(nodes=st.integers(3, 6), delay_s=st.floats(0.001, 0.04), seed=st.integers(0, 1000))
@example(nodes=3, delay_s=0.004, seed=0)
@example(nodes=6, delay_s=0.04, seed=0)
@settings(max_examples=6, deadline=None)
def test_an_endless_chain_of_loans_does_not_stop_rotations_or_the_lease(nodes, delay_s, seed):
    world = formed(nodes, seed)
    world.network.path = replace(world.network.path, delay_s=delay_s, jitter=0.0)
    cores = {life.nodeid: life.node.ring.core for life in world.living}
    began, ring, laps = world.now, cores[1].membership.ring, {}
    while world.now < began + 1.5 * cores[1].detector.timing.lease_s:
        # Each borrower finds the next one's ask waiting, so the loan never ages and bypasses the representative.
        for nodeid, core in cores.items():
            core.lending.asks[nodeid + 1 if nodeid < nodes else 2] = core.ordering.my_token_seq + nodes
        laps.setdefault(cores[1].stats.laps, world.now)
        world.run(delay_s / 2)
    # After a slow rotation the token does not rest at all ([LATE-2]).
    assert nodes * delay_s > 0.1 or sum(core.stats.token_loan_tx for core in cores.values()) > len(laps)
    # One rotation, the rest, the loan in transit at its end, and the return to the representative
    longest_s = LAP_ANSWER_S + cores[1].rest_s + (nodes + 2) * delay_s
    assert max(later - earlier for earlier, later in pairwise([*laps.values(), world.now])) <= 1.01 * longest_s
    assert not lost_quorum(world, began)
    assert all(core.membership.ring == ring for core in cores.values())
    world.check()
