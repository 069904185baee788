"""Last wills: a crash notice saves all timeouts and harms no running node (protocol/, chapter "Membership")."""

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from totemd.totem.api import MembershipKind, RingMembership
from totemd.totem.membership.state import State
from totemd.wire.packets import FEATURE_LAST_WILL, Join, decode_packet, encode_join

RingNetwork = Any
AT_ONCE_S = 0.1
"""A tenth of the token timeout."""

PROPERTY = settings(max_examples=25, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])


def formed(make_cluster: Any, nodes: int, seed: int = 0) -> RingNetwork:
    """A ring that has been idle for a while."""
    cluster = make_cluster(nodes, seed=seed)
    cluster.start()
    assert cluster.run(30.0, cluster.formed)
    cluster.run(0.5)
    return cluster


def say(cluster: RingNetwork, nodeid: int, will: bytes) -> None:
    """Send the will to all other nodes."""
    for other in cluster.members:
        if other != nodeid:
            cluster._send(nodeid, other, will)


def crash(cluster: RingNetwork, nodeid: int) -> bytes:
    """Crash the node and send its will once, as the crash notifier does. Return the will."""
    will = cluster.members[nodeid].ring.core.membership.will
    assert will is not None
    cluster.crash(nodeid)
    # Let the node's own last packets arrive first.
    cluster.run(0.0005)
    if will.data:
        say(cluster, nodeid, will.data)
    return bytes(will.data)


def regular(cluster: RingNetwork, nodeid: int) -> list[RingMembership]:
    """Return the rings that the node's current incarnation has installed."""
    log = cluster.members[nodeid].log
    return [entry for entry in log if isinstance(entry, RingMembership) and entry.kind is MembershipKind.REGULAR]


def test_survivors_reform_at_once_and_report_a_crash(make_cluster: Any) -> None:
    cluster = formed(make_cluster, 4)
    began = cluster.now
    crash(cluster, 3)
    assert cluster.run(5.0, lambda: cluster.formed(1, 2, 4))
    assert cluster.now - began < AT_ONCE_S
    for nodeid in (1, 2, 4):
        assert regular(cluster, nodeid)[-1].reason.endswith("; crashed: 3")
    causes = {regular(cluster, nodeid)[-1].reason.partition(";")[0] for nodeid in (1, 2, 4)}
    assert "node 3 crashed (its daemon ended without leaving)" in causes


@PROPERTY
@given(nodes=st.integers(2, 8), seed=st.integers(0, 1 << 32), data=st.data())
def test_a_crash_at_any_moment_costs_no_timeout(make_cluster: Any, nodes: int, seed: int, data: st.DataObject) -> None:
    """This includes the gather, commit and recovery states."""
    victim, came = data.draw(st.permutations(range(1, nodes + 1)))[:2]
    cluster = formed(make_cluster, nodes, seed)
    cluster.members[came].start()
    cluster.run(data.draw(st.floats(0.0, 0.02)))
    began = cluster.now
    will = crash(cluster, victim)
    # Repeat the will, as the crash notifier does: a peer that just started may not have known the node yet.
    cluster.run(0.01)
    say(cluster, victim, will)
    assert cluster.run(10.0, cluster.formed)
    # Joins are retransmitted after one or two join timeouts.
    assert cluster.now - began < 3 * AT_ONCE_S


@pytest.mark.slow
@PROPERTY
@given(nodes=st.integers(2, 6), seed=st.integers(0, 1 << 32), data=st.data())
def test_duplicate_wills_change_nothing_once_the_node_is_back(
    make_cluster: Any, nodes: int, seed: int, data: st.DataObject
) -> None:
    """Wills of any earlier incarnation, whenever they arrive, cause no eviction and no extra ring."""
    victim = data.draw(st.integers(1, nodes))
    pauses = data.draw(st.lists(st.floats(0.0, 0.02), max_size=5))

    def play(*, copies: bool) -> int:
        cluster = formed(make_cluster, nodes, seed)
        wills = []
        for _ in range(2):
            wills.append(crash(cluster, victim))
            cluster.run(0.2)
            cluster.members[victim].start()
            if len(wills) == 1:
                assert cluster.run(10.0, cluster.formed)
                cluster.run(0.3)
        for pause_s in pauses:
            cluster.run(pause_s)
            for will in wills if copies else ():
                for other in cluster.members:
                    if other != victim:
                        cluster.members[other].ring.receive(decode_packet(will), cluster.now)
                        cluster.perform(cluster.members[other])
        began = cluster.now
        assert cluster.run(10.0, cluster.formed)
        assert cluster.now - began < AT_ONCE_S
        cluster.run(0.5)
        assert cluster.formed()
        return len(regular(cluster, victim))

    assert play(copies=True) == play(copies=False)


@pytest.mark.parametrize("state", [State.GATHER, State.COMMIT, State.RECOVERY, State.OPERATIONAL])
def test_a_late_will_is_attributed_to_the_previous_incarnation(make_cluster: Any, state: State) -> None:
    """Only the will's ring number identifies the incarnation."""
    cluster = formed(make_cluster, 3)
    will = cluster.members[2].ring.core.membership.will.data
    cluster.crash(2)
    cluster.members[2].start()
    member = cluster.members[3]
    assert cluster.run(
        5.0, lambda: member.ring.state is State.GATHER and 2 in member.ring.core.membership.join_ring_seqs
    )
    assert cluster.run(5.0, lambda: member.ring.state is state)
    before = dict(member.ring.core.membership.failed), member.ring.ring
    member.ring.receive(decode_packet(will), cluster.now)
    cluster.perform(member)
    assert (dict(member.ring.core.membership.failed), member.ring.ring, member.ring.state) == (*before, state)
    assert cluster.run(5.0, lambda: cluster.formed(1, 2, 3))


def test_a_will_is_renewed_with_the_ring_and_ends_with_a_leave(make_cluster: Any) -> None:
    cluster = formed(make_cluster, 3)
    core = cluster.members[2].ring.core

    def said() -> Join:
        packet = decode_packet(core.membership.will.data)
        assert isinstance(packet, Join)
        return packet

    first = said()
    assert (first.is_will, first.ring_seq, first.failed_list) == (True, core.membership.ring.seq, (2,))
    assert set(first.proc_list) == {1, 3}
    cluster.crash(3)
    assert cluster.run(30.0, lambda: cluster.formed(1, 2))
    assert (said().ring_seq, said().proc_list) == (core.membership.ring.seq, (1,))
    assert said().ring_seq > first.ring_seq
    cluster.crash(1)
    assert cluster.run(30.0, lambda: cluster.formed(2))
    assert core.membership.will.data == b""
    cluster.members[1].start()
    assert cluster.run(30.0, lambda: cluster.formed(1, 2))
    assert core.membership.will.data
    cluster.members[2].ring.leave(cluster.now)
    cluster.perform(cluster.members[2])
    cluster.run(0.1)
    assert core.membership.will.data == b""


def test_a_node_that_exits_without_leaving_keeps_its_will(make_cluster: Any) -> None:
    """Being killed by another node is treated like a crash."""
    cluster = formed(make_cluster, 3)
    ring = cluster.members[2].ring
    ring.abandon()
    assert ring.core.membership.will.data


def test_a_will_is_repeated_only_if_no_member_would_misread_it(make_cluster: Any) -> None:
    """A corosync node that already has a new ring would start gathering to find the sender."""
    cluster = formed(make_cluster, 3)
    core = cluster.members[2].ring.core
    assert core.membership.will.repeat
    cluster.members[2].ring.receive(Join(3, 3, core.membership.ring.seq, (1, 2, 3), ()), cluster.now)
    assert core.membership.state is State.GATHER
    assert not core.membership.will.repeat


def test_an_absurd_number_does_not_use_up_later_wills(make_cluster: Any) -> None:
    cluster = formed(make_cluster, 3)
    lie = Join(0, 2, 1 << 61, (1, 3), (2,), FEATURE_LAST_WILL)
    say(cluster, 2, encode_join(lie))
    cluster.run(0.5)
    assert cluster.formed(1, 2, 3)
    began = cluster.now
    crash(cluster, 2)
    assert cluster.run(5.0, lambda: cluster.formed(1, 3))
    assert cluster.now - began < AT_ONCE_S
