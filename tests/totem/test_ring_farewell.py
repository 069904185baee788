"""Clean shutdown of one or several nodes costs no timeout (protocol/, chapter "Membership")."""

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from totemd.totem.membership.farewell import ANSWER_S, TIMES
from totemd.totem.membership.state import State
from totemd.wire.packets import LEAVE_SENDER, Join, decode_packet, encode_join

RingNetwork = Any
AT_ONCE_S = 0.1
"""A tenth of the token timeout."""


def formed(make_cluster: Any, nodes: int, seed: int = 0) -> RingNetwork:
    """A ring that has been idle for a while."""
    cluster = make_cluster(nodes, seed=seed)
    cluster.start()
    assert cluster.run(30.0, cluster.formed)
    cluster.run(0.5)
    return cluster


def leave(cluster: RingNetwork, nodeid: int) -> list[float]:
    """Ask a node to leave. Return a list that receives the time at which its daemon may exit."""
    member = cluster.members[nodeid]
    ended: list[float] = []

    def gone() -> None:
        ended.append(cluster.now)

    member.ring.leave(cluster.now, gone)
    cluster.perform(member)
    return ended


def is_leave(data: bytes) -> bool:
    packet = decode_packet(data)
    return isinstance(packet, Join) and packet.is_leave


def test_a_leaving_node_exits_once_the_others_have_answered(make_cluster: Any) -> None:
    cluster = formed(make_cluster, 4)
    began = cluster.now
    ended = leave(cluster, 3)
    assert not ended
    cluster.run(1.0, lambda: bool(ended))
    assert 0 < ended[0] - began < ANSWER_S


def test_a_lone_node_ends_at_once(make_cluster: Any) -> None:
    cluster = formed(make_cluster, 1)
    assert leave(cluster, 1) == [cluster.now]


def test_an_unanswered_leave_is_repeated_then_the_node_exits(make_cluster: Any) -> None:
    cluster = formed(make_cluster, 3)
    cluster.crash(1)
    cluster.crash(2)
    said: list[float] = []

    def drop(source: int, target: int, data: bytes) -> bool:
        said.append(cluster.now)
        return True

    cluster.drop = drop
    began = cluster.now
    ended = leave(cluster, 3)
    cluster.run(5.0)
    assert len(set(said)) == TIMES
    assert ended == [pytest.approx(began + ANSWER_S * (2**TIMES - 1))]


def test_a_lost_leave_message_is_resent(make_cluster: Any) -> None:
    cluster = formed(make_cluster, 4)
    began = cluster.now
    cluster.drop = lambda source, target, data: source == 2 and cluster.now == began
    leave(cluster, 2)
    assert cluster.run(5.0, lambda: cluster.formed(1, 3, 4))
    assert cluster.now - began < AT_ONCE_S


def test_a_member_that_got_the_leave_informs_the_others(make_cluster: Any) -> None:
    cluster = formed(make_cluster, 4)
    began = cluster.now
    said = []

    def drop(source: int, target: int, data: bytes) -> bool:
        if not is_leave(data):
            return False
        said.append(cluster.now)
        return target != 3

    cluster.drop = drop
    leave(cluster, 2)
    assert cluster.run(5.0, lambda: cluster.formed(1, 3, 4))
    assert cluster.now - began < AT_ONCE_S
    assert set(said) == {began}


@pytest.mark.slow
@settings(max_examples=25, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(data=st.data(), nodes=st.integers(3, 16), seed=st.integers(0, 1 << 32))
def test_nodes_that_leave_together_are_removed_at_once(
    make_cluster: Any, data: st.DataObject, nodes: int, seed: int
) -> None:
    leavers = data.draw(st.lists(st.integers(1, nodes), min_size=2, max_size=nodes - 1, unique=True))
    pause_s = data.draw(st.sampled_from([0.0, 0.0002, 0.0005, 0.001, 0.002]))
    numbers = data.draw(st.sampled_from(["new", "old"]))
    lost = set(data.draw(st.sets(st.tuples(st.sampled_from(leavers), st.integers(1, nodes)))))
    cluster = formed(make_cluster, nodes, seed)
    if numbers == "old":
        # Like corosync, send the leave once, with the current ring number.
        lost = set()

    def drop(source: int, target: int, packet: bytes) -> bool:
        if (source, target) in lost and is_leave(packet):
            lost.remove((source, target))
            return True
        return False

    cluster.drop = drop
    for nodeid in leavers:
        if numbers == "new":
            leave(cluster, nodeid)
        else:
            core = cluster.members[nodeid].ring.core
            proc = tuple(
                other for other in core.membership.proc if other != nodeid and other not in core.membership.failed
            )
            farewell = encode_join(Join(LEAVE_SENDER, nodeid, core.membership.ring.seq, proc, (nodeid,)))
            cluster.crash(nodeid)
            for other in cluster.members:
                if other != nodeid:
                    cluster._send(nodeid, other, farewell)
        cluster.run(pause_s)
    began = cluster.now
    rest = [nodeid for nodeid in range(1, nodes + 1) if nodeid not in leavers]
    assert cluster.run(10.0, lambda: cluster.formed(*rest))
    # A corosync leave carries only its ring number. When nearly all nodes leave, one may look stale, which costs a
    # timeout.
    assert numbers == "old" or cluster.now - began < AT_ONCE_S


@pytest.mark.parametrize(("first", "second"), [(3, 4), (2, 3)], ids=["token comes to us", "token gets lost"])
def test_a_representative_hears_at_once_that_its_proposal_is_refused(
    make_cluster: Any, first: int, second: int
) -> None:
    """The representative ignores older joins while it waits for its commit token, as corosync does."""
    cluster = formed(make_cluster, 4)
    proposed = cluster.members[1].ring
    cluster.drop = lambda source, target, data: is_leave(data) and source == second and target == 1
    leave(cluster, first)
    assert cluster.run(1.0, lambda: proposed.state is State.COMMIT)
    leave(cluster, second)
    answers: list[Join] = []

    def drop(source: int, target: int, data: bytes) -> bool:
        packet = decode_packet(data)
        if target == 1 and isinstance(packet, Join):
            answers.append(packet)
            return packet.is_leave or packet.ring_seq < proposed.ring.seq
        return False

    cluster.drop = drop
    rest = [nodeid for nodeid in cluster.members if nodeid not in (first, second)]
    began = cluster.now
    assert cluster.run(5.0, lambda: cluster.formed(*rest))
    assert cluster.now - began < AT_ONCE_S
    assert any(not answer.is_leave and answer.failed_list for answer in answers)
