"""Which nodes are evicted, how soon, and which disturbances are tolerated (protocol/, "Failure detection")."""

from unittest.mock import Mock

import pytest

from simulator.history import Configured, QuorumChanged
from simulator.verbs import will
from totemd.errors import ServiceError
from totemd.node.node import SBD_GROUP
from totemd.node.reporting.status import status
from totemd.node.reporting.timeout_report import SILENCE
from totemd.totem.causes import CauseKind
from totemd.totem.detector import heartbeats
from totemd.wire.packets import PacketType
from worlds.detector_world import (
    PATIENCE_S,
    TOKEN_MS,
    announce_pause,
    cut_off,
    events,
    form_anew,
    formed,
    just_formed,
    links_of,
    lost_quorum,
    power_off,
    quorum_reported_by,
    rings,
    stall,
    went_on_without,
)
from worlds.node_world import World

pytestmark = [pytest.mark.slow, pytest.mark.simulation]


@pytest.mark.parametrize("count", [2, 3, 8])
@pytest.mark.parametrize("seed", [1, 6])
def test_the_others_go_on_soon_after_a_power_failure(count, seed):
    world = formed(count, seed)
    began, victim = world.now, 1 + seed % count
    power_off(world, victim)
    assert world.run(60, lambda: went_on_without(world, victim))
    assert world.now - began < 2
    causes = {life.node.ring.core.membership.cause.kind for nodeid, life in world.lives.items() if nodeid != victim}
    assert (CauseKind.ISOLATED if count == 2 else CauseKind.SILENT) in causes


def test_a_power_failure_after_several_restarts_is_noticed_as_soon():
    """The host's kernel may be rate-limiting ICMP by then."""
    world = formed(3)
    world.hosts[3].answers = lambda now: False
    for stays_s in (1.5, 1.5, 0.2):
        world.leave(3)
        world.run(1.5)
        world.start(3)
        assert world.run(10, world.whole)
        world.run(stays_s)
    power_off(world, 3)
    assert world.run(2, lambda: went_on_without(world, 3))


def test_a_power_failure_just_after_the_first_start_is_noticed_as_soon():
    """The host's kernel has been refusing the other nodes' joins, and answers no probes for a second."""
    world = just_formed(3)
    formed_at = max(event.time for event in world.history if isinstance(event, Configured))
    world.hosts[3].answers = lambda now: formed_at + 1 < now < formed_at + 1.3
    world.run_until(formed_at + 1.3)
    world.crash(3)
    assert world.run(2, lambda: went_on_without(world, 3))


@pytest.mark.parametrize("host", ["refuses the port", "never answers"])
def test_icmp_does_not_change_the_wait_for_a_dead_daemon(host):
    world = just_formed(3)
    if host == "never answers":
        world.hosts[2].answers = lambda now: False
    world.run(70)
    world.crash(2)
    assert not world.run(1, lambda: went_on_without(world, 2))
    assert world.run(1, lambda: went_on_without(world, 2))


def test_silence_0_waits_for_token_and_consensus():
    world = formed(3, silence_ms=0)
    world.crash(2)
    assert not world.run(0.8 * PATIENCE_S, lambda: went_on_without(world, 2))
    assert world.run(0.3 * PATIENCE_S, lambda: went_on_without(world, 2))


@pytest.mark.parametrize(("token_ms", "silence_ms"), [(4950, 5000), (5000, None), (1000, 5000), (10000, None)])
@pytest.mark.parametrize("victim", [1, 4])
def test_no_other_timer_delays_the_failover(token_ms, silence_ms, victim):
    world = formed(5, victim, token_ms=token_ms, silence_ms=silence_ms)
    began = world.now
    power_off(world, victim)
    assert not world.run((silence_ms or token_ms) / 1000, lambda: rings(world, began))
    assert world.run(1, lambda: went_on_without(world, victim))
    assert len(rings(world, began)) == 1
    assert not lost_quorum(world, began)


@pytest.mark.parametrize("stall_s", [1.5, 2.5, 5, PATIENCE_S - 0.4])
def test_a_stalled_daemon_on_a_host_that_answers_is_waited_for(stall_s):
    world = formed(3)
    began = world.now
    stall(world, 2, stall_s)
    world.run(PATIENCE_S + 3)
    assert not [event for event in events(world, Configured, began) if event.left]
    assert len(rings(world, began)) <= (stall_s > TOKEN_MS / 1000)
    assert lost_quorum(world, began) <= {2}


def test_a_stalled_daemon_is_evicted_after_token_and_consensus():
    world = formed(3)
    stall(world, 2, 20)
    assert world.run(PATIENCE_S + 1, lambda: went_on_without(world, 2))
    assert world.run(30, world.whole)


def test_a_stalled_daemon_gets_a_lease_that_is_longer_than_token_and_consensus():
    world = formed(3, token_ms=1000, silence_ms=5000)
    stall(world, 2, 20)
    assert not world.run(5, lambda: went_on_without(world, 2))
    assert world.run(1, lambda: went_on_without(world, 2))


def with_sbd(world, nodeid):
    """Join sbd's process group on a node, and return the client."""
    life, client = world.lives[nodeid], Mock(spec=["push"], push=lambda event: None)
    life.call(lambda: life.node.cpg.join(client, SBD_GROUP, 4711))
    world.run(1)
    return client


def time_until_gone(world, victim, fault):
    began = world.now
    fault()
    assert world.run(PATIENCE_S + 1, lambda: went_on_without(world, victim))
    assert lost_quorum(world, began) <= {victim}
    return world.now - began


@pytest.mark.parametrize("silence_ms", [None, 1000])
@pytest.mark.parametrize(("count", "victim"), [(3, 1), (3, 3), (5, 2)])
def test_a_crash_on_a_node_with_sbd_is_noticed_no_sooner_than_by_corosync(silence_ms, count, victim):
    world = formed(count, victim, silence_ms=silence_ms)
    with_sbd(world, victim)
    # corosync counts from the token's last visit too.
    assert time_until_gone(world, victim, lambda: will(world, world.lives[victim], 0, 0, 0)) > PATIENCE_S - 0.3


def test_a_crash_on_a_node_with_sbd_is_noticed_after_one_lease_without_icmp():
    world = formed(3)
    with_sbd(world, 2)
    world.hosts[2].answers = lambda now: False
    assert 1 < time_until_gone(world, 2, lambda: will(world, world.lives[2], 0, 0, 0)) < 2


def test_sbd_delays_neither_a_power_failure_nor_the_crash_of_another_node():
    world = formed(5)
    with_sbd(world, 2)
    assert time_until_gone(world, 4, lambda: will(world, world.lives[4], 0, 0, 0)) < 0.2
    assert time_until_gone(world, 2, lambda: power_off(world, 2)) < 2


def test_a_crash_is_noticed_at_once_after_sbd_has_stopped():
    world = formed(3)
    client, life = with_sbd(world, 2), world.lives[2]
    life.call(lambda: life.node.cpg.disconnect(client))
    world.run(1)
    assert time_until_gone(world, 2, lambda: will(world, life, 0, 0, 0)) < 0.2


@pytest.mark.parametrize("silence_ms", [1000, 2000, None])
@pytest.mark.parametrize("how", ["is frozen", "is cut off"])
def test_a_short_outage_causes_no_ring_or_quorum_change(silence_ms, how):
    for seed in range(4):
        world = formed(3, seed, silence_ms=silence_ms)
        began = world.now
        silence_s = 0.99 * (silence_ms or 3000) / 1000
        if how == "is frozen":
            world.hosts[2].stand(silence_s, world.now)
        else:
            cut_off(world, 2)
            world.run(silence_s)
            world.network.heal()
        world.run(PATIENCE_S + 3)
        assert rings(world, began) == set()
        assert not quorum_reported_by(world, began)


@pytest.mark.parametrize("victim", [1, 2, 3])
@pytest.mark.parametrize("safe", [False, True])
def test_messages_wait_through_a_short_outage(victim, safe):
    world = formed(3, 3 * victim)
    began = world.now
    cut_off(world, victim)
    for _ in range(9):
        assert all(world.send(nodeid, safe=safe) for nodeid in world.hosts)
        world.run(0.11)
    world.network.heal()
    world.run(3)
    assert rings(world, began) == quorum_reported_by(world, began) == set()
    assert world.heard(1) == world.heard(2) == world.heard(3)
    assert len(world.heard(1)) == 27


@pytest.mark.parametrize("who", ["1|2,3", "1,2|3", "1|2|3"])
def test_a_long_token_rides_out_a_long_outage(who):
    world = formed(3, token_ms=30000, silence_ms=None)
    began = world.now
    world.network.split(who)
    world.run(20)
    world.network.heal()
    world.run(40)
    assert rings(world, began) == quorum_reported_by(world, began) == set()


@pytest.mark.parametrize("victim", [1, 3])
def test_a_slow_node_causes_no_event_under_the_default_token(victim):
    world = formed(3, token_ms=3650, silence_ms=None)
    began = world.now
    world.impairments.apply("delay", victim, world.now, 1.0, 1.0, 0.0)
    for _ in range(12):
        assert world.send(2)
        world.run(5)
    world.run(5)
    assert rings(world, began) == quorum_reported_by(world, began) == set()
    assert len(world.heard(victim)) == 12


@pytest.mark.parametrize("seed", range(3))
def test_a_short_freeze_just_after_a_long_stall_costs_nobody_quorum(seed):
    world = formed(5, seed)
    began = world.now
    stall(world, 2, 2)
    world.run(2.1)
    world.hosts[3].stand(0.5, world.now)
    world.run(3)
    assert quorum_reported_by(world, began) <= {2}


@pytest.mark.parametrize("who", [(3,), (1, 3, 4, 5)])
@pytest.mark.parametrize("after_s", [1.2, 1.6])
def test_a_short_stall_during_a_long_one_costs_nobody_quorum(who, after_s):
    world = formed(5)
    began = world.now
    stall(world, 2, 2.65)
    world.run(after_s)
    for nodeid in who:
        stall(world, nodeid, 0.9)
    world.run(3)
    assert quorum_reported_by(world, began) <= {2}


@pytest.mark.parametrize("how", ["stalls", "is not heard", "hears nothing"])
def test_a_short_outage_causes_no_change_in_a_large_ring(how):
    """Large rings send heartbeats less often. The outage begins shortly before the token hold expires."""
    world = formed(32)
    began, core = world.now, world.lives[1].node.ring.core
    for left_s in (0.1, 0.01):
        assert world.run(1, lambda: core.ordering.parked and core.ordering.hold_deadline > world.now + 0.1)
        world.run_until(core.ordering.hold_deadline - left_s)
        world.send(3)
        cut_off(world, 26)
        if how == "stalls":
            stall(world, 26, 0.95)
        else:
            world.network.blocked = frozenset(p for p in world.network.blocked if p[how == "hears nothing"] == 26)
        world.run(0.95)
        world.network.heal()
        world.run(1.5)
    assert rings(world, began) == quorum_reported_by(world, began) == set()


def test_a_short_outage_just_after_a_long_stall_costs_nobody_quorum():
    world = formed(5)
    began = world.now
    stall(world, 4, 2)
    world.run(1.99)
    stall(world, 5, 0.02)
    world.run(0.1)
    cut_off(world, 2)
    world.run(0.9)
    world.network.heal()
    world.run(2)
    assert lost_quorum(world, began) <= {4}


def test_a_token_that_is_stuck_during_a_long_stall_costs_nobody_quorum():
    world = formed(8)
    began, stats = world.now, world.lives[4].node.ring.stats
    world.network.blocked = frozenset({(5, 6)})
    visits = stats.orf_token_rx
    assert world.run(1, lambda: stats.orf_token_rx > visits)
    stall(world, 3, 2.7)
    world.run(1)
    world.network.heal()
    world.run(4)
    assert quorum_reported_by(world, began) <= {3}


def test_one_lost_token_after_a_slow_rotation_starts_no_heartbeats():
    world = formed(5)
    world.run_until(world.lives[1].node.ring.core.ordering.hold_deadline + 0.0001)
    # The representative stalls while the token is on its way.
    stall(world, 1, 2)
    world.run(10)
    transmit, lost = world.transmit, []
    said = [life.node.ring.stats.alive_tx for life in world.living]

    def lose_one(host, target, data, *, unicast):
        if lost or target != 3 or data[3] != PacketType.ORF_TOKEN:
            transmit(host, target, data, unicast=unicast)
        else:
            lost.append(data)

    world.transmit = lose_one
    world.run(2)
    assert lost
    assert [life.node.ring.stats.alive_tx for life in world.living] == said


def run_to_state(world, nodeid, state):
    for _ in range(10_000):
        if world.lives[nodeid].node.ring.state.value == state:
            return
        world.run(0.0002)
    pytest.fail(f"node {nodeid} was never in {state}")


@pytest.mark.parametrize("state", ["gather", "commit", "recovery"])
@pytest.mark.parametrize("count", [3, 8])
def test_a_power_failure_while_a_ring_forms_is_noticed_soon(count, state):
    world = formed(count)
    form_anew(world, 1)
    victim = count - 1
    run_to_state(world, victim, state)
    began = world.now
    power_off(world, victim)
    assert world.run(PATIENCE_S, lambda: went_on_without(world, victim))
    assert world.now - began < 3


@pytest.mark.parametrize("pause_s", [1.5, 2.5])
def test_a_daemon_that_stalls_while_a_ring_forms_is_waited_for(pause_s):
    world = formed(3)
    form_anew(world, 1)
    world.run(0.002)
    began = world.now
    stall(world, 2, pause_s)
    assert world.run(20, lambda: world.now > began + pause_s and world.whole())
    assert not [event for event in events(world, Configured, began) if event.left]


@pytest.mark.parametrize("state", ["gather", "commit", "recovery"])
@pytest.mark.parametrize("hangs_s", [None, 1.3, 2.5])
def test_one_failure_while_a_ring_forms_costs_the_others_no_quorum(state, hangs_s):
    """The failure is either a power loss or a temporary daemon hang."""
    world = formed(5)
    form_anew(world, 1)
    run_to_state(world, 4, state)
    began = world.now
    if hangs_s is None:
        power_off(world, 4)
    else:
        stall(world, 4, hangs_s)
    world.run(8)
    verdicts = events(world, QuorumChanged, began)
    assert verdicts
    assert all(event.quorate for event in verdicts if event.node != 4)


@pytest.mark.parametrize("after_s", [0.0, 0.005, 0.02])
def test_a_stall_just_after_a_ring_has_formed_excludes_nobody(after_s):
    world = formed(3)
    form_anew(world, 1)
    run_to_state(world, 3, "recovery")
    run_to_state(world, 3, "operational")
    world.run(after_s)
    began = world.now
    stall(world, 2, 2)
    world.run(8)
    assert not [event for event in events(world, Configured, began) if event.left]
    assert all(life.node.has_quorum for life in world.living)


def test_a_node_that_failed_to_receive_survives_a_stall():
    """The node has marked itself and all others as failed, and its consensus timer expires during the stall."""
    totem = (("token", str(TOKEN_MS)), ("token_coefficient", "0"), ("fail_recv_const", "50"))
    world = World(3, totem=totem)
    for nodeid in world.hosts:
        world.start(nodeid)
    assert world.run(60, world.whole)
    world.run(2)
    transmit, ring = world.transmit, world.lives[3].node.ring

    def without_messages(host, target, data, *, unicast):
        if target != 3 or (unicast and data[3] != PacketType.MCAST):
            transmit(host, target, data, unicast=unicast)

    world.transmit = without_messages
    world.send(1, 100, count=5)
    # It waits for three leases ([LATE-24]).
    assert world.run(4 * TOKEN_MS / 1000, lambda: ring.core.membership.failures_to_receive)
    world.run(min(PATIENCE_S, ring.core.membership.consensus_deadline - world.now - 0.01))
    stall(world, 3, 0.02)
    world.run(5)
    assert world.lives[3].alive


@pytest.mark.parametrize("links", [{(4, 5)}, {(5, 1)}, {(1, 5), (5, 1)}])
def test_a_broken_link_while_a_ring_forms_excludes_one_of_its_ends(links):
    world = formed(5)
    began = world.now
    world.network.blocked = frozenset(links)
    form_anew(world, 3)
    assert world.run(3, lambda: went_on_without(world, 5))
    assert lost_quorum(world, began) <= {5}


def test_the_survivor_of_two_node_keeps_quorum():
    world = formed(2, quorum=(("two_node", "1"),))
    began = world.now
    power_off(world, 2)
    world.run(5)
    assert [event.quorate for event in events(world, QuorumChanged, began)] == [True]


def test_status_names_the_member_with_the_longest_failure_timeout():
    world = formed(3)
    assert not [found for found in status(world.lives[1].node)["warnings"] if found["kind"] == SILENCE]
    world.set_totem(2, "silence", "5000")
    world.crash(2)
    world.start(2)
    assert world.run(60, world.whole)
    for life in world.living:
        (found,) = [found for found in status(life.node)["warnings"] if found["kind"] == SILENCE]
        assert found["nodes"] == [2]
        assert "5 s on node 2" in found["text"]


@pytest.mark.parametrize("count", [2, 3])
def test_an_announced_pause_causes_no_ring_or_quorum_change(count):
    world = formed(count)
    announce_pause(world, 2, 20)
    began = world.now
    world.send(1, count=3)
    world.hosts[2].stand(15, world.now)
    world.run(30)
    assert rings(world, began) == set()
    assert not quorum_reported_by(world, began)
    assert world.whole()


def test_a_node_that_overruns_its_announced_pause_is_evicted():
    world = formed(3)
    announce_pause(world, 2, 10)
    began = world.now
    power_off(world, 2)
    world.run(9)
    assert not went_on_without(world, 2)
    assert world.run(60, lambda: went_on_without(world, 2))
    assert world.now - began < 12


def test_a_pause_is_refused_without_a_failure_detector():
    world = formed(3, silence_ms=0)
    life = world.lives[2]
    with pytest.raises(ServiceError, match="not all members"):
        life.call(lambda: life.node.pauses.announce(10, lambda: None))


@pytest.mark.parametrize("seed", range(3))
def test_no_path_is_probed_while_a_ring_forms_without_a_dead_host(monkeypatch, seed):
    world = formed(4, seed)
    probed = []
    monkeypatch.setattr(heartbeats, "_send_probes", lambda core, nodeid, link: probed.append(nodeid))
    # Forming the ring then takes longer than a heartbeat interval.
    world.network.delay(0.01)
    power_off(world, 4)
    assert world.run(3, lambda: went_on_without(world, 4))
    assert not probed


def test_a_token_that_overtakes_a_message_shows_progress_only_once():
    """[LATE-17]"""
    node = formed(2).lives[2].node
    detector = node.ring.core.detector
    now = node.now
    for aru, seq, is_progress in [(67, 67, True), (67, 70, True), (67, 70, False), (67, 71, False), (68, 72, True)]:
        now += 0.001
        detector.note_progress(now, aru, seq, detector.timing.rest_s)
        assert (detector.progress_at == now) is is_progress


@pytest.mark.parametrize("seed", [1, 3])
def test_a_leave_from_the_ring_of_a_minority_does_not_split_the_majority(seed):
    world = formed(5, seed)
    began = world.now
    minority = {4, 5}
    world.network.blocked = links_of(world, minority, "both")
    assert world.run(5, lambda: set(world.lives[5].node.ring.members) == minority)
    assert not world.lives[1].node.ring.core.membership.failed
    world.network.blocked = frozenset()
    world.leave(5)
    world.run(3)
    assert lost_quorum(world, began) == minority
