"""Who is gone when the token does not come, who is waited for, and who may rely on quorum meanwhile (protocol/, chapter
"Failure detection"). Token and consensus timeouts are those of everyday use."""

from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from node_world import World
from totemd.errors import ServiceError
from totemd.node.silence_report import SILENCE
from totemd.node.status import status
from totemd.sim.checkers import check_all
from totemd.sim.history import Configured, Limits, QuorumChanged
from totemd.sim.schedule import NetworkPath
from totemd.totem.causes import Cause, CauseKind
from totemd.wire.packets import NOT_HEARD, Alive, PacketType

pytestmark = pytest.mark.slow

TOKEN_MS = 3000
SLOW_S = (TOKEN_MS + 1.2 * TOKEN_MS) / 1000
"""How long a node that says nothing is waited for without all this."""


def just_formed(count, seed=0, *, silence_ms=1000, quorum=()):
    totem = (("token", str(TOKEN_MS)), ("token_coefficient", "0"), ("silence", str(silence_ms)))
    world = World(count, seed, totem=totem, quorum=quorum)
    for nodeid in world.hosts:
        world.start(nodeid)
    assert world.run(60, world.whole)
    return world


def formed(count, seed=0, **options):
    world = just_formed(count, seed, **options)
    world.run(2 + 0.3 * (seed % 10) / 10)
    return world


WAYS = ("both", "to it", "from it")


def links_of(world, side, way):
    """Between some nodes and all others."""
    to_it = {(other, nodeid) for nodeid in side for other in world.hosts if other not in side}
    from_it = {(nodeid, other) for other, nodeid in to_it}
    return frozenset({"both": to_it | from_it, "to it": to_it, "from it": from_it}[way])


def cut_off(world, nodeid, way="both"):
    """Nothing comes from or to a node, nor its machine."""
    world.network.blocked = links_of(world, {nodeid}, way)


def heal(world):
    world.network.blocked = frozenset()


def go_on_without(world, nodeid):
    """Whether all others are in a synchronized ring without it."""
    nodes = [life.node for other, life in world.lives.items() if other != nodeid]
    return all(
        nodeid not in node.ring.members
        and node.ring.members
        and not node.synchronizing
        and not node.ring.core.membership.failed
        for node in nodes
    )


def rings(world, since):
    return {event.ring for event in world.history if isinstance(event, Configured) and event.time > since}


@pytest.mark.parametrize("count", [2, 3, 8])
@pytest.mark.parametrize("seed", [1, 6])
def test_without_a_machine_that_is_off_the_others_go_on(count, seed):
    world = formed(count, seed)
    began, victim = world.now, 1 + seed % count
    world.hosts[victim].is_on = False
    world.crash(victim)
    assert world.run(60, lambda: go_on_without(world, victim))
    assert world.now - began < 2
    causes = {life.node.ring.core.membership.cause.kind for nodeid, life in world.lives.items() if nodeid != victim}
    assert CauseKind.SILENT in causes


def test_a_machine_may_go_off_soon_after_it_has_come_back():
    """After restarts in a row its kernel may have had enough of questions."""
    world = formed(3)
    world.hosts[3].answers = lambda now: False
    for stays_s in (1.5, 1.5, 0.2):
        world.leave(3)
        world.run(1.5)
        world.start(3)
        assert world.run(10, world.whole)
        world.run(stays_s)
    world.hosts[3].is_on = False
    world.crash(3)
    assert world.run(2, lambda: go_on_without(world, 3))


def test_a_machine_may_go_off_soon_after_its_first_start():
    """Its kernel has refused the others' joins until then, and answers nothing for a second."""
    world = just_formed(3)
    formed_at = max(event.time for event in world.history if isinstance(event, Configured))
    world.hosts[3].answers = lambda now: formed_at + 1 < now < formed_at + 1.3
    world.run_until(formed_at + 1.3)
    world.crash(3)
    assert world.run(2, lambda: go_on_without(world, 3))


def test_a_machine_without_a_daemon_says_so():
    world = formed(3)
    began = world.now
    world.crash(2)
    assert world.run(60, lambda: go_on_without(world, 2))
    assert world.now - began < 1


@pytest.mark.parametrize("pause_s", [1.5, 2.5, 5])
def test_a_daemon_that_is_not_scheduled_is_waited_for(pause_s):
    world = formed(3)
    began = world.now
    world.hosts[2].busy_until = world.now + pause_s
    world.run(SLOW_S + 3)
    assert all(len(life.node.ring.members) == 3 for life in world.living)
    assert len(rings(world, began)) <= (pause_s > TOKEN_MS / 1000)


@pytest.mark.parametrize("silence_ms", [1000, 2000])
@pytest.mark.parametrize("how", ["stands", "is cut off"])
def test_a_short_silence_costs_nothing(silence_ms, how):
    for seed in range(4):
        world = formed(3, seed, silence_ms=silence_ms)
        began = world.now
        silence_s = 0.95 * silence_ms / 1000
        if how == "stands":
            world.hosts[2].stand(silence_s, world.now)
        else:
            cut_off(world, 2)
            world.run(silence_s)
            heal(world)
        world.run(SLOW_S + 3)
        assert rings(world, began) == set()
        assert not any(isinstance(event, QuorumChanged) and event.time > began for event in world.history)


@pytest.mark.parametrize("seed", range(3))
def test_a_short_silence_just_after_a_long_wait_costs_nobody_quorum(seed):
    world = formed(5, seed)
    began = world.now
    world.hosts[2].busy_until = world.now + 2
    world.run(2.1)
    world.hosts[3].stand(0.5, world.now)
    world.run(3)
    assert lost_quorum(world, began) <= {2}


@pytest.mark.parametrize("who", [(3,), (1, 3, 4, 5)])
@pytest.mark.parametrize("after_s", [1.2, 1.6])
def test_a_short_standstill_during_a_long_wait_costs_nobody_quorum(who, after_s):
    world = formed(5)
    began = world.now
    world.hosts[2].busy_until = world.now + 2.65
    world.run(after_s)
    for nodeid in who:
        world.hosts[nodeid].busy_until = world.now + 0.9
    world.run(3)
    assert lost_quorum(world, began) <= {2}


def lost_quorum(world, since):
    return {event.node for event in world.history if isinstance(event, QuorumChanged) and event.time > since}


@pytest.mark.parametrize("how", ["stands", "is not heard", "hears nothing"])
def test_a_short_silence_costs_nobody_quorum_in_a_large_ring(how):
    """There members seldom say that they are there."""
    world = formed(32)
    began, core = world.now, world.lives[1].node.ring.core
    for left_s in (0.1, 0.05, 0.01):
        assert world.run(1, lambda: core.lending.parked and core.lending.hold_deadline > world.now + 0.1)
        world.run_until(core.lending.hold_deadline - left_s)
        world.send(3)
        cut_off(world, 26)
        if how == "stands":
            world.hosts[26].busy_until = world.now + 0.95
        else:
            world.network.blocked = frozenset(p for p in world.network.blocked if p[how == "hears nothing"] == 26)
        world.run(0.95)
        heal(world)
        world.run(1.5)
    assert rings(world, began) == lost_quorum(world, began) == set()


def test_who_had_the_token_before_a_long_wait_has_it_twice_soon_after():
    world = formed(5)
    began, stats = world.now, world.lives[2].node.ring.stats
    world.hosts[4].busy_until = world.now + 2
    world.run(1.99)
    world.hosts[5].busy_until = world.now + 0.02
    visits = stats.orf_token_rx - stats.duplicate_tokens
    world.run(0.1)
    assert stats.orf_token_rx - stats.duplicate_tokens == visits + 2
    cut_off(world, 2)
    world.run(0.9)
    heal(world)
    world.run(2)
    assert lost_quorum(world, began) <= {4}


def test_a_token_that_gets_half_way_round_during_a_long_wait_costs_nobody_quorum():
    world = formed(8)
    began, stats = world.now, world.lives[4].node.ring.stats
    world.network.blocked = frozenset({(5, 6)})
    visits = stats.orf_token_rx
    assert world.run(1, lambda: stats.orf_token_rx > visits)
    # No search gets past this one, so that the token waits for the timer of node 5.
    world.hosts[3].busy_until = world.now + 2.7
    world.run(1)
    heal(world)
    world.run(4)
    assert lost_quorum(world, began) <= {3}


@pytest.mark.parametrize("after_s", [1, 4])
def test_who_hears_most_by_way_of_another_alone_does_not_count_on_what_they_said_before(after_s):
    world = formed(5)
    world.hosts[5].busy_until = world.now + 2
    world.run(after_s)
    cut_off(world, 3)
    world.network.blocked -= {(1, 3)}
    assert world.run(1.5, lambda: not world.lives[3].node.has_quorum)


def test_a_lost_token_is_found_soon_though_a_rotation_was_long():
    world = formed(5)
    world.run_until(world.lives[1].node.ring.core.lending.hold_deadline + 0.0001)
    # The representative stands still while the token is on its way, and finds it when it goes on.
    world.hosts[1].busy_until = world.now + 2
    world.run(3)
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


def test_who_is_back_is_told_at_once_that_it_is_heard():
    world = formed(3)
    cut_off(world, 2)
    world.run(0.7)
    life = world.lives[1]
    ring, said = life.node.ring, life.node.ring.stats.alive_tx
    for _ in range(2):
        life.call(lambda: ring.receive(Alive(2, ring.ring, 700, True, ((NOT_HEARD, 0),) * 3), world.now))
    assert ring.stats.alive_tx == said + 1


def test_silence_behind_a_packet_filter_says_nothing():
    world = formed(3)
    for host in world.hosts.values():
        # As always, and so as in good times.
        host.answers = lambda now: False
    world.run(130)
    world.crash(2)
    world.run(0.8 * SLOW_S)
    assert not go_on_without(world, 2)
    assert world.run(SLOW_S, lambda: go_on_without(world, 2))


def test_none_is_the_old_way():
    world = formed(3, silence_ms=0)
    world.crash(2)
    world.run(0.8 * SLOW_S)
    assert not go_on_without(world, 2)


def form_anew(world, asker):
    """Have a member begin a new ring with the same members."""
    life = world.lives[asker]
    life.call(lambda: life.node.ring.gather_again(Cause(CauseKind.SYNC_STALLED), life.host.clock(world.now)))


@pytest.mark.parametrize("state", ["gather", "commit", "recovery"])
@pytest.mark.parametrize("count", [3, 8])
def test_a_machine_that_goes_off_while_a_ring_forms_is_not_waited_for_long(count, state):
    world = formed(count)
    form_anew(world, 1)
    victim = count - 1
    for _ in range(10_000):
        if world.lives[victim].node.ring.state.value == state:
            break
        world.run(0.0002)
    else:
        pytest.fail(f"it was never in {state}")
    began = world.now
    world.hosts[victim].is_on = False
    world.crash(victim)
    assert world.run(SLOW_S, lambda: go_on_without(world, victim))
    assert world.now - began < 3


@pytest.mark.parametrize("pause_s", [1.5, 2.5])
def test_a_daemon_that_is_not_scheduled_while_a_ring_forms_is_waited_for(pause_s):
    world = formed(3)
    form_anew(world, 1)
    world.run(0.002)
    began = world.now
    world.hosts[2].busy_until = world.now + pause_s
    assert world.run(20, lambda: world.now > began + pause_s and world.whole())
    assert not [event for event in world.history if isinstance(event, Configured) and event.time > began and event.left]


@pytest.mark.parametrize("state", ["gather", "commit", "recovery"])
@pytest.mark.parametrize("hangs_s", [None, 1.3, 2.5])
def test_trouble_of_one_while_a_ring_forms_costs_the_others_no_quorum(state, hangs_s):
    """A machine that is off, or a daemon that hangs for a while."""
    world = formed(5)
    form_anew(world, 1)
    while world.lives[4].node.ring.state.value != state:
        world.run(0.0002)
    began = world.now
    if hangs_s is None:
        world.hosts[4].is_on = False
        world.crash(4)
    else:
        world.hosts[4].busy_until = world.now + hangs_s
    world.run(8)
    verdicts = [event for event in world.history if isinstance(event, QuorumChanged) and event.time > began]
    assert verdicts
    assert all(event.quorate for event in verdicts if event.node != 4)


def test_a_new_ring_waits_for_its_token_as_long_as_any():
    world = formed(3)
    form_anew(world, 1)
    world.run(0.0005)
    while not all(
        life.node.ring.state.value == "operational" and life.node.ring.core.membership.settled for life in world.living
    ):
        world.run(0.0002)
    began = world.now
    world.hosts[2].busy_until = world.now + 2
    world.run(8)
    assert rings(world, began) == set()


def test_who_cannot_receive_and_hangs_looks_for_nobody():
    """It has given up itself and all others, and looks who is missing in that moment."""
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
    assert world.run(8, lambda: ring.core.membership.failures_to_receive)
    world.run(ring.core.membership.consensus_deadline - world.lives[3].host.clock(world.now) - 0.01)
    world.hosts[3].busy_until = world.now + 0.02
    world.run(5)
    assert world.lives[3].alive


def quorate_at(world, since):
    """All claims to quorum: the node, from when to when, and the members of its ring."""
    claims, last = [], {}
    for event in world.history:
        if isinstance(event, QuorumChanged):
            begun = last.pop(event.node, None)
            if begun is not None:
                claims.append((event.node, begun.time, event.time, begun.members))
            if event.quorate:
                last[event.node] = event
    claims += [(node, event.time, world.now, event.members) for node, event in last.items()]
    return [claim for claim in claims if claim[2] > since]


def overlaps(world, since, victim):
    """Claims of one node, and of others in a ring without it at the same time."""
    claims = quorate_at(world, since)
    return [
        (one, other)
        for one in claims
        for other in claims
        if one[0] == victim and victim not in other[3] and one[2] > other[1] and other[2] > one[1]
    ]


@settings(max_examples=60, deadline=None)
@given(
    count=st.integers(3, 6),
    seed=st.integers(0, 1000),
    victim=st.integers(1, 6),
    cut_s=st.floats(1.0, 10.0),
    way=st.sampled_from(WAYS),
    busy=st.booleans(),
    forming_s=st.none() | st.floats(0.0, 0.05),
)
@example(count=5, seed=0, victim=2, cut_s=3.0, way="to it", busy=False, forming_s=0.0)
@example(count=4, seed=0, victim=2, cut_s=3.0, way="to it", busy=False, forming_s=0.0003)
@example(count=3, seed=0, victim=1, cut_s=3.0, way="to it", busy=False, forming_s=0.002)
def test_quorum_never_overlaps(count, seed, victim, cut_s, way, busy, forming_s):
    world = formed(count, seed)
    victim = 1 + victim % count
    if busy:
        for nodeid in world.hosts:
            world.send(nodeid, 1000, count=40)
    began = world.now
    if forming_s is not None:
        form_anew(world, 1 + seed % count)
        world.run(forming_s)
    cut_off(world, victim, way)
    world.run(cut_s)
    assert not overlaps(world, began, victim)
    heal(world)
    assert world.run(60, world.whole)


def any_trouble(nodes, chance):
    """A fault, and how long it is until the next one."""
    one, other = chance.sample(nodes, 2)
    kind = chance.choice(("forms", "stands", "stands", "link", "side", "side"))
    fault = ("forms", one)
    if kind == "stands":
        fault = (kind, one, chance.uniform(0.1, 3.5))
    elif kind == "link":
        fault = (kind, other, one)
    elif kind == "side":
        fault = (kind, chance.choice(({one}, {one, other})), chance.choice(WAYS))
    return fault, chance.uniform(0, chance.choice((0.003, 0.5, 3.5)))


def overlaps_in(count, seed, loss, troubles):
    """Each fault comes on top of those before."""
    world = formed(count, seed)
    world.network.path = NetworkPath(delay_s=0.0003, jitter=0.4, loss=loss)
    began, woke = world.now, dict.fromkeys(world.hosts, 0.0)
    for fault, then_s in troubles:
        match fault:
            case "forms", nodeid if woke[nodeid] <= world.now:
                form_anew(world, nodeid)
            case "stands", nodeid, seconds:
                woke[nodeid] = world.hosts[nodeid].busy_until = max(woke[nodeid], world.now + seconds)
            case "link", speaker, listener:
                world.network.blocked |= {(speaker, listener)}
            case "side", side, way:
                world.network.blocked |= links_of(world, side, way)
        world.run(then_s)
    world.run(8)
    return [
        (claim, later)
        for nodeid in world.hosts
        for claim, later in overlaps(world, began, nodeid)
        # While one stands still it says nothing to anybody.
        if later[1] >= claim[1] and min(claim[2], later[2]) >= max(woke[nodeid], woke[later[0]]) + 0.01
    ]


@pytest.mark.parametrize("seed", [7, 35, 44, 67, 69, 73, 84, 92, 109, 142, 180, 238, 268, 336, 365, 388, 417, 562, 579])
def test_quorum_does_not_overlap_when_faults_come_together(seed):
    """These overlap without the lease rules for standstills, deaf nodes and sides of two."""
    chance = Random(seed)
    count, loss = chance.choice((3, 4, 5, 7)), chance.choice((0, 0.01))
    troubles = [any_trouble(range(1, count + 1), chance) for _ in range(chance.randint(2, 4))]
    assert not overlaps_in(count, seed, loss, troubles)


NARROW = {
    "it goes deaf just before it is left out": (3, 1238, 0.01, [(("link", 2, 3), 1.2162), (("link", 1, 3), 0)]),
    "one has heard it for longer than another": (
        *(5, 159, 0),
        [
            (("side", {2}, "both"), 0.0102),
            (("forms", 3), 0.1097),
            (("link", 4, 3), 0.3202),
            (("side", {4}, "both"), 0),
        ],
    ),
    "it is not heard, and goes deaf just before it is given up": (
        *(5, 0, 0),
        [
            (("side", {2}, "both"), 0.01),
            (("forms", 3), 0.3),
            (("side", {4}, "from it"), 1.4),
            (("side", {4}, "both"), 0),
        ],
    ),
    "who judges does not hear where the token has rested": (
        *(5, 1932, 0),
        [
            (("side", {5}, "both"), 1.1983),
            (("link", 1, 4), 0.5796),
            (("side", {2}, "from it"), 0.0023),
            (("stands", 1, 0.4145), 1.0217),
            (("side", {2}, "both"), 0),
        ],
    ),
    "it agrees with joins that have waited for it": (
        *(3, 20602, 0.01),
        [(("stands", 1, 0.9199), 0.0021), (("forms", 3), 0.0012), (("side", {1}, "both"), 0)],
    ),
    "it proposes a ring to which the others have agreed before it was cut off": (
        *(5, 40648, 0.01),
        [
            (("stands", 4, 1.1608), 0.001),
            (("link", 2, 4), 0.0028),
            (("forms", 3), 0.001),
            (("side", {1, 4}, "both"), 0),
        ],
    ),
    "it wakes when the others have gone on": (
        *(4, 42421, 0),
        [(("forms", 3), 1.4542), (("forms", 1), 0.0001), (("side", {2}, "both"), 1.0759), (("stands", 2, 0.5706), 0)],
    ),
    "the token comes very late from one who is cut off with it": (
        *(5, 45684, 0.01),
        [(("side", {1, 2}, "from it"), 0.0028), (("stands", 1, 1.1632), 0.216), (("stands", 2, 0.5472), 0)],
    ),
    "it gathers with joins that have waited for it": (
        *(4, 20572, 0.01),
        [(("link", 1, 2), 0.0011), (("forms", 4), 0.0839), (("stands", 1, 0.4076), 0.2857), (("side", {1}, "both"), 0)],
    ),
}


@pytest.mark.parametrize("name", NARROW)
def test_quorum_does_not_overlap_when_a_fault_comes_at_the_worst_moment(name):
    """[LEASE-1]."""
    assert not overlaps_in(*NARROW[name])


@pytest.mark.parametrize("links", [{(4, 5)}, {(5, 1)}, {(1, 5), (5, 1)}])
def test_who_is_left_out_and_says_so_is_not_waited_for(links):
    """Nor if the representative does not hear that itself [LEASE-10]."""
    world = formed(5)
    world.network.blocked = frozenset(links)
    form_anew(world, 3)
    assert world.run(1, lambda: go_on_without(world, 5))


def test_who_comes_back_counts_again_in_a_new_ring_alone():
    """The others had one without it, and one of them is cut off as it comes."""
    world = formed(3)
    began = world.now
    cut_off(world, 2)
    world.run(4)
    cut_off(world, 1)
    world.run(9)
    assert not overlaps(world, began, 2)


def test_quorum_ends_while_a_ring_synchronizes():
    for wait_s in (0.012, 0.018, 0.024, 0.03):
        world = formed(3, 464)
        began = world.now
        world.crash(3)
        world.start(3)
        world.run(wait_s)
        cut_off(world, 1)
        world.run(8)
        assert not overlaps(world, began, 1)
        assert not [found for found in check_all(world.history, Limits()) if found.property == "verdict in ring"]


def test_the_survivor_of_two_goes_on_where_it_would_alone():
    world = formed(2, quorum=(("two_node", "1"),))
    began = world.now
    world.hosts[2].is_on = False
    world.crash(2)
    world.run(5)
    events = [event for event in world.history if isinstance(event, QuorumChanged) and event.time > began]
    assert [event.quorate for event in events] == [True]


def test_members_that_want_more_than_others_are_named():
    world = formed(3)
    assert not [found for found in status(world.lives[1].node)["warnings"] if found["kind"] == SILENCE]
    world.set_totem(2, "silence", "5000")
    world.crash(2)
    world.start(2)
    assert world.run(60, world.whole)
    for life in world.living:
        (found,) = [found for found in status(life.node)["warnings"] if found["kind"] == SILENCE]
        assert found["nodes"] == [2]
        assert "after 5 s, because node 2" in found["text"]


def announced(world, nodeid, seconds):
    known = []
    life = world.lives[nodeid]
    life.call(lambda: life.node.pauses.announce(seconds, lambda: known.append(True)))
    assert world.run(1, lambda: known)
    world.run(0.1)


@pytest.mark.parametrize("count", [2, 3])
def test_an_announced_pause_costs_nobody_anything(count):
    world = formed(count)
    announced(world, 2, 20)
    began = world.now
    world.send(1, count=3)
    world.hosts[2].stand(15, world.now)
    world.run(30)
    assert rings(world, began) == set()
    assert not any(isinstance(event, QuorumChanged) and event.time > began for event in world.history)
    assert world.whole()


def test_who_is_silent_for_longer_than_announced_is_gone():
    world = formed(3)
    announced(world, 2, 10)
    began = world.now
    world.hosts[2].is_on = False
    world.crash(2)
    world.run(9)
    assert not go_on_without(world, 2)
    assert world.run(60, lambda: go_on_without(world, 2))
    assert world.now - began < 12


def test_a_pause_is_not_announced_to_who_would_not_wait():
    world = formed(3, silence_ms=0)
    life = world.lives[2]
    with pytest.raises(ServiceError, match="not all members"):
        life.call(lambda: life.node.pauses.announce(10, lambda: None))


@pytest.mark.parametrize("count", [3, 5])
def test_who_is_cut_off_does_not_rely_on_anothers_pause(count):
    world = formed(count)
    announced(world, 2, 30)
    world.hosts[2].stand(0.5, world.now)
    world.run(2)
    began = world.now
    cut_off(world, 1)
    world.run(10)
    assert not overlaps(world, began, 1)


def test_who_has_left_may_have_quorum_while_the_others_form_their_ring():
    """Three of five restart, and the network parts them from the two others, of which one stands still just then."""
    for after_s in (0.006, 0.012, 0.018):
        world = formed(5, 0)
        began = world.now
        for nodeid in (3, 4, 5):
            world.leave(nodeid)
        world.run(after_s)
        world.network.split("1,2|3,4,5")
        world.hosts[2].busy_until = world.now + 8
        for nodeid in (3, 4, 5):
            if world.lives[nodeid].alive:
                world.crash(nodeid)
            world.start(nodeid)
        world.run(12)
        # A simulated node is back at once; a real one needs as long to start.
        assert all(min(one[2], other[2]) - max(one[1], other[1]) < 1.5 for one, other in overlaps(world, began, 1))


def test_quorum_comes_with_the_token_of_a_new_ring():
    """Whom a node waits for before the first token has gone round has no votes yet."""
    world = formed(3)
    for nodeid in (2, 3):
        world.crash(nodeid)
    world.run(10)
    for nodeid in (2, 3):
        world.start(nodeid)
    core = world.lives[1].node.ring.core
    while core.membership.memb != (1, 2, 3) or core.membership.settled:
        world.run(0.00005)
        assert world.now < 60
    world.hosts[2].busy_until = world.now + 2.6
    world.run(2.5)
    assert core.membership.memb == (1, 2, 3)
    assert not core.membership.settled
    assert world.run(10, world.whole)
    assert all(life.node.quorum.get_quorate() for life in world.living)
