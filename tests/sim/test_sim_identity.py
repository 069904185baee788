"""Removed nodes and clones in the simulator (chapter "Identity"). The tests play the hosts that must not serve."""

from functools import partial
from math import inf
from random import Random

import pytest

import markers
from mutations import Mutation, planted
from simulator.administrator.outsiders import Outsider
from simulator.administrator.recovery import Recovery
from simulator.administrator.world import AdministeredWorld
from simulator.history import End, QuorumChanged
from simulator.schedules.schedule import decode_schedule
from simulator.verbs import leave
from totemd.managed.editing.provisional import ProvisionalAddress
from totemd.managed.witness_daemons import IN_CONTACT_S, Daemons
from totemd.node.links.admission import Admission
from totemd.node.standing.removal import REMOVED_FILE, Removal
from totemd.node.standing.seniority import Seniority
from totemd.node.standing.standing import Standing
from totemd.seal.keys import new_key
from totemd.totem.membership.state import State

pytestmark = [pytest.mark.long, pytest.mark.simulation]

TIMEOUT_S = 1.0
TOTEM = f"cluster_id {1:032x}", "secauth on", "silence 1000", "seqno_unchanged_const 2"


def cluster(nodes, *actions, witness=0, votes="", started=None, founders=None, until=4.0):
    lines = ["seed 1", f"nodes {nodes}", f"founders {founders or nodes}", f"quorum witness {witness}", "calm 200"]
    lines += [f"votes {votes or ' '.join('1' * nodes)}", *(f"totem {setting}" for setting in TOTEM)]
    lines += [f"at 0 start {nodeid + 1}" for nodeid in range(started or nodes)] + [f"at {each}" for each in actions]
    world = AdministeredWorld(decode_schedule("\n".join(lines)))
    run(world, until)
    return world


def run(world, seconds):
    world.run_until(world.now + seconds)
    assert world.violations == []


def boot(world, host):
    """Start a daemon on a host outside the cluster. `was_quorate` records whether it has ever claimed quorum."""
    world._outsiders.boot_former(host)
    daemon = world._outsiders.running[-1]
    daemon.was_quorate = False

    def note(event):
        Outsider.note(daemon, event)
        daemon.was_quorate |= daemon.is_quorate

    daemon.note = note
    return daemon


def clones_of(world, nodes, *, moved=True):
    """Return copies of the nodes' hosts. If `moved`, they have addresses of their own and know each other's."""
    hosts = [world._site.image(nodeid) for nodeid in nodes]
    changes = tuple(ProvisionalAddress(nodeid, 0, f"10.0.0.{nodeid}", f"10.9.0.{nodeid}") for nodeid in nodes)
    for host in hosts if moved else ():
        host.addresses, host.provisional = (f"10.9.0.{host.nodeid}",), changes
    return hosts


def kinds(daemon):
    return {warning["kind"] for warning in daemon.node.status()["warnings"]}


def quorum_events(world, since):
    return [event for event in world.history if isinstance(event, QuorumChanged) and event.time >= since]


@pytest.mark.parametrize(("started", "earliest_s"), [(3, 0), (2, TIMEOUT_S)])
def test_a_cold_start_waits_only_for_absent_nodes(started, earliest_s):
    """[IDENT-3]"""
    first = min(event.time for event in quorum_events(cluster(3, started=started, until=2), 0) if event.quorate)
    assert earliest_s <= first < earliest_s + 0.3


def test_a_start_waits_one_failure_timeout_for_a_silent_witness():
    """[IDENT-3]"""
    restart = "4 off 1 1", "4 off 2 1", "4 witness_cut 1 50 0", "4 witness_cut 2 50 0", "5 start 1", "5 start 2"
    first = min(event.time for event in quorum_events(cluster(2, *restart, witness=1, until=7), 5) if event.quorate)
    assert TIMEOUT_S <= first - 5 < TIMEOUT_S + 0.3


def test_a_node_that_joins_a_quorate_ring_does_not_wait():
    assert cluster(5, "3 start 4", started=3, until=3.4).lives[4].node.has_quorum


def test_removed_nodes_tell_each_other_and_stay_out():
    """[IDENT-2], [IDENT-4], [IDENT-5], [IDENT-7]"""
    world = cluster(4, "4 recover 1 0 0", until=16)
    survivor, hosts = world.lives[1], list(world._site.former.values())
    assert survivor.node.configuration.votes == {1: 1}
    # The survivor hears only node 2.
    arrive = survivor.arrive
    survivor.arrive = lambda data, at, **how: at == "10.0.0.2" and arrive(data, at, **how)
    daemons = [boot(world, host) for host in hosts]
    run(world, 5)
    assert [(daemon.was_quorate, "removed" in kinds(daemon)) for daemon in daemons] == [(False, True)] * 3
    assert "removed node" in kinds(survivor)

    world._site.power_off(1)
    for daemon in daemons:
        daemon.end(End.CRASH, "restarted")
    hosts[0].files[REMOVED_FILE] = b""
    daemons = [boot(world, host) for host in hosts]
    run(world, 3)
    for daemon in daemons:
        daemon.call(partial(daemon.node.votequorum.force_expected, 1, 60, yes=True))
    run(world, 3)
    assert [(daemon.was_quorate, daemon.node.context.members) for daemon in daemons] == [
        (False, (n,)) for n in (2, 3, 4)
    ]


@pytest.mark.slow
def test_a_removed_majority_gives_up_when_it_meets_the_survivor():
    world = cluster(3, "4 recover 1 0 0", "15 split 1|2,3", until=16)
    began, daemons = world.now, [boot(world, host) for host in world._site.former.values()]
    run(world, 4)
    assert [daemon.is_quorate for daemon in daemons] == [True, True]
    world.network.heal()
    run(world, 5)
    assert [(daemon.is_quorate, "removed" in kinds(daemon)) for daemon in daemons] == [(False, True)] * 2
    assert quorum_events(world, began) == []


@pytest.mark.parametrize(("changes", "is_told"), [(7, True), (8, False)])
def test_a_removed_node_is_told_for_seven_changes_of_the_key(changes, is_told):
    world = cluster(2, "4 recover 1 0 0", until=16)
    seal = world.lives[1].node.encrypted_envelope.seal
    # The removal was the first change.
    for seed in range(changes - 1):
        seal.set_keys(seal.keys.sending_with(new_key(Random(seed).randbytes)).settled())
    daemon = boot(world, world._site.former[2])
    run(world, 5)
    assert ("removed" in kinds(daemon)) == is_told


def test_two_sides_that_have_removed_each_other_both_stay():
    """[IDENT-6]. The checkers rightly object to two clusters, so their findings are dropped."""
    world = cluster(2, "4 split 1|2", until=7)
    world.violated = lambda *_: None
    for nodeid in (1, 2):
        world._terminal.run(Recovery(world._terminal, world._commands, {nodeid}).run(), inf)
    run(world, 12)
    assert [life.node.configuration.votes for life in world.living] == [{1: 1}, {2: 1}]
    world.network.heal()
    run(world, 15)
    assert [(life.node.has_quorum, life.node.context.members) for life in world.living] == [(True, (1,)), (True, (2,))]
    for life in world.living:
        assert "packets of another ring" in str(life.node.status()["warnings"])


@pytest.mark.slow
def test_a_stale_node_returns_if_its_notice_came_from_a_removed_node():
    """[IDENT-6]"""
    world = cluster(5, "4 split 1,2,3,4|5", "7 remove 1 0", "14 heal", until=13)
    stale = world.lives[5]
    removal = stale.node.standing._removal
    stale.call(lambda: (removal.take(removal.notice_from(1)), stale.node.standing.review()))
    assert "removed" in kinds(stale)
    run(world, 8)
    assert (stale.node.has_quorum, stale.node.context.members) == (True, (2, 3, 4, 5))


def test_a_starting_node_ignores_the_notice_of_a_members_copy():
    world = cluster(3, "4 off 2 1", "8 split 1|2,3", "8 start 2", "8.3 heal", until=8.1)
    starting = world.lives[2]
    standing = starting.node.standing
    starting.call(lambda: (standing._receive(standing._removal.notice_from(1)), standing.review()))
    run(world, 6)
    assert (starting.node.has_quorum, starting.node.context.members) == (True, (1, 2, 3))


def test_the_witness_tells_a_removed_holder():
    """[IDENT-13]"""
    world = cluster(2, "4 off 1 1", "8 off 2 1", "8.1 start 1", "12 recover 1 0 0", witness=1, until=25)
    assert world.lives[1].node.configuration.votes == {1: 1}
    world._site.power_off(1)
    daemon = boot(world, world._site.former[2])
    run(world, 4)
    assert (daemon.was_quorate, "removed" in kinds(daemon)) == (False, True)


CLONED = [(1, 0, [1]), (2, 0, [1, 2]), (2, 1, [2]), (2, 1, [1, 2]), (3, 0, [1, 3]), (3, 0, [1, 2, 3])]


@pytest.mark.parametrize(("nodes", "witness", "cloned"), [*CLONED[:2], *markers.slow(*CLONED[2:])])
def test_clones_are_refused_and_disturb_nothing(nodes, witness, cloned):
    """[IDENT-8], [IDENT-9], [IDENT-10]"""
    world = cluster(nodes, witness=witness)
    began, daemons = world.now, [boot(world, host) for host in clones_of(world, cloned)]
    run(world, 8)
    assert [(daemon.was_quorate, "clone" in kinds(daemon)) for daemon in daemons] == [(False, True)] * len(cloned)
    assert quorum_events(world, began) == []

    for nodeid in cloned:
        world._site.power_off(nodeid)
    run(world, 5)
    assert not any(daemon.was_quorate for daemon in daemons)


@pytest.mark.slow
def test_a_cloned_cluster_gives_up_when_it_meets_the_original():
    world = cluster(3)
    began, daemons = world.now, [boot(world, host) for host in clones_of(world, [1, 2, 3])]
    connect = keep_apart(world)
    run(world, 4)
    assert all(daemon.is_quorate for daemon in daemons)
    connect()
    run(world, 4)
    assert not any(daemon.is_quorate for daemon in daemons)
    assert quorum_events(world, began) == []


def test_a_member_that_learns_of_its_removal_leaves_the_ring_at_once():
    world = cluster(3, until=2)
    life = world.lives[3]
    life.call(life.node.standing.taken_out)
    life.call(life.node.standing.review)
    assert not life.node.has_quorum
    run(world, TIMEOUT_S / 10)
    assert life.node.ring.state is not State.OPERATIONAL or life.node.context.members == (3,)
    run(world, 12)  # its host still answers, so the others are patient
    assert [each.node.context.members for each in world.living] == [(1, 2), (1, 2), (3,)]


def test_a_daemon_shows_its_uptime_and_its_time_with_quorum():
    world = cluster(1, until=2)
    node = world.lives[1].node
    before, began = node.standing._run(), node.context.now
    run(world, 10)
    after = node.standing._run()
    passed_ms = pytest.approx(1000 * (node.context.now - began), abs=1)
    assert after.uptime_ms - before.uptime_ms == passed_ms
    assert after.quorate_ms - before.quorate_ms == passed_ms


def keep_apart(world):
    """Separate the hosts with provisional addresses from the others. Return a function that connects them."""
    carry = world._carry
    world._carry = lambda host, to, data, **how: carry(
        host, [each for each in to if bool(each.host.provisional) == bool(host.provisional)], data, **how
    )
    return lambda: setattr(world, "_carry", carry)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(16))
def test_an_old_snapshot_never_displaces_its_original(seed):
    """[IDENT-10], [IDENT-15]: whatever the cluster has become since, and whichever daemon starts first."""
    random = Random(seed)
    founders, grows, snapshot_first, lacks_peers = 1 + 2 * (seed >> 3), seed & 1, seed & 2, seed & 4
    world = cluster(founders + grows, *[f"5 add {founders + 1} 1"] * grows, founders=founders, started=founders)
    snapshots = clones_of(world, range(1, founders + 1))
    run(world, 12)
    assert len(world.lives[1].node.configuration.votes) == founders + grows
    connect = keep_apart(world)

    def restart():
        for life in list(world.living):
            life.leaving = True
            life.call(partial(life.node.shut_down, "asked to stop"))
        run(world, 1)
        for nodeid in [1] if lacks_peers else list(world.lives):
            world._site.power_on(nodeid)

    if not snapshot_first:
        restart()
        run(world, random.uniform(0, 2))
    copies = [boot(world, host) for host in snapshots]
    run(world, random.uniform(2, 4))
    if snapshot_first:
        restart()
    run(world, random.uniform(0, 2))
    assert all(copy.is_quorate for copy in copies)
    connect()
    run(world, 5)
    assert "clone" not in kinds(world.lives[1])
    assert ("clone" in kinds(copies[0]), copies[0].is_quorate) == (True, False)


@pytest.mark.slow
@pytest.mark.parametrize("regains_quorum", [False, True])
def test_a_snapshot_does_not_displace_an_original_that_has_lost_quorum_since(regains_quorum):
    """[IDENT-15]: the time with quorum adds up within one run, too."""
    world = cluster(3, "8 split 1|2|3", until=12)
    original, (snapshot,) = world.lives[3], clones_of(world, [3])
    if regains_quorum:
        world.network.heal()
        run(world, 3)
        assert original.node.has_quorum
    else:
        world._site.power_off(1)
        world._site.power_off(2)
        world.network.heal()
    copy = boot(world, snapshot)
    run(world, 3)
    assert ("clone" in kinds(original), "clone" in kinds(copy)) == (False, True)


@pytest.mark.slow
def test_a_snapshot_does_not_displace_an_original_that_has_reverted_a_change():
    """[IDENT-15]: a node that loses quorum with a new version goes back to the previous one."""
    world = cluster(3, "4.1 edit 1 3000 6")
    original = world.lives[3]
    changes = original.node.changes
    version = changes.active().version
    while changes.active().version == version:
        assert world.now < 8
        run(world, 0.001)
    world.network.split("1,2|3")
    run(world, 2)
    (snapshot,) = clones_of(world, [3])
    run(world, 8)
    assert changes.active().version == version
    world._site.power_off(1)
    world._site.power_off(2)
    world.network.heal()
    copy = boot(world, snapshot)
    run(world, 3)
    assert ("clone" in kinds(original), "clone" in kinds(copy)) == (False, True)


@pytest.mark.parametrize("is_edited", [False, True])
def test_a_snapshot_with_more_time_in_quorum_loses_only_to_a_newer_configuration(is_edited):
    """[IDENT-15]"""
    world = cluster(1, *["5 edit 1 3000 1"] * is_edited, "8 off 1 1", "20 start 1")
    connect = keep_apart(world)
    copy = boot(world, *clones_of(world, [1]))
    run(world, 19)
    connect()
    run(world, 5)
    assert (world.lives[1].node.has_quorum, copy.is_quorate) == (is_edited, not is_edited)


def served_s(world, nodeid):
    return world.lives[nodeid].node.standing._run().progress.served_ms / 1000


@pytest.mark.slow
def test_a_crash_forgets_at_most_a_minute_of_quorum_until_the_node_meets_a_member():
    """[IDENT-15]"""
    world = cluster(2, "130 off 2 1", "130 split 1|2", "131 start 2", "134 heal", until=133)
    assert 130 - 60 <= served_s(world, 2) < 125
    run(world, 8)
    assert served_s(world, 2) >= served_s(world, 1) - 1 > 130


def test_a_copy_does_not_become_newer_by_committing_its_address():
    """[IDENT-15]"""
    world = cluster(1, "2 move 1", "6 move 1", until=5.9)
    before = world.lives[1].node
    version, progress = before.configuration.config_version, before.standing._run().progress
    run(world, 8)
    after = world.lives[1].node
    assert after.configuration.config_version > version
    assert after.standing._run().progress.version == progress.version


@pytest.mark.parametrize("votes", ["1", "3 1 1"])
def test_a_clone_that_gets_no_unicasts_is_refused(votes):
    world = cluster(len(votes.split()), votes=votes)
    daemon = boot(world, *clones_of(world, [1], moved=False))
    run(world, 3)
    assert (daemon.was_quorate, "clone" in kinds(daemon)) == (False, True)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["5 work 1 1", "4 off 2 1", "4 witness_cut 1 50 0"])
def test_a_clone_that_reaches_only_the_witness_gets_no_vote(fault):
    """[IDENT-12]"""
    world = cluster(2, fault, witness=1, until=9)
    arrivals = world.witness_server._arrivals
    daemon = boot(world, *clones_of(world, [1]))
    daemon.is_on_network = False
    world.witness_server._arrivals = lambda life, reply: (
        [world.now + 0.01] if life is daemon else arrivals(life, reply=reply)
    )
    run(world, 8)
    assert (daemon.was_quorate, world.lives[1].node.has_quorum) == (False, True)


@pytest.mark.slow
@pytest.mark.parametrize(("ending", "within_s"), [("crash 1 1", 2), ("off 1 1", IN_CONTACT_S + 2)])
def test_a_restarted_holder_regains_the_vote(ending, within_s):
    world = cluster(2, "4 off 2 1", f"8 {ending}", "8.1 start 1", witness=1, until=8.1 + within_s)
    assert world.lives[1].node.has_quorum


def test_a_member_with_an_older_disk_enters_only_a_later_ring():
    """[IDENT-14]"""
    world = cluster(2)
    member, ring = world.lives[2], world.lives[2].node.ring.ring
    world._site.power_off(1)
    world.hosts[1].ring_seq = ring.seq - 4
    world._site.omissions.forget_ring_number(world.hosts[1])
    world._site.power_on(1)
    shown_by, successor = member.node.encrypted_envelope.seal.shown_by, world.lives[1].node.standing.daemon
    assert world.run_until(world.now + 20, lambda: shown_by(1) is not None and shown_by(1).run.daemon == successor)
    assert member.node.context.membership.ring != ring


PLANTED = [
    (
        Mutation("IDENT-15: no catching up", Seniority.met, "max(0, behind_ms)", "0", ()),
        test_a_crash_forgets_at_most_a_minute_of_quorum_until_the_node_meets_a_member,
    ),
    (
        Mutation("IDENT-3: no asking", Standing.start, "self._asks_until = until", "pass", ()),
        partial(test_a_cold_start_waits_only_for_absent_nodes, 2, TIMEOUT_S),
    ),
    (
        Mutation("IDENT-5: not passed on", Admission._reject_removed, "notice.covers(shown)", "False", ()),
        test_removed_nodes_tell_each_other_and_stay_out,
    ),
    (
        Mutation(
            "IDENT-6: any origin", Removal._is_valid, "not self._admission.has_removed(notice.origin)", "True", ()
        ),
        test_a_stale_node_returns_if_its_notice_came_from_a_removed_node,
    ),
    (
        Mutation("IDENT-10: twins ignored", Standing._met_twin, "shown.run is not None", "False", ()),
        partial(test_clones_are_refused_and_disturb_nothing, 1, 0, [1]),
    ),
    (
        Mutation("IDENT-12: keys only", Daemons.answer, "refusal is not None", "False", ()),
        partial(test_a_clone_that_reaches_only_the_witness_gets_no_vote, "4 off 2 1"),
    ),
    (
        Mutation(
            "IDENT-14: same ring id", Standing._may_enter, "run.stored_ring_seq >= membership.ring.seq", "True", ()
        ),
        test_a_member_with_an_older_disk_enters_only_a_later_ring,
    ),
]


@pytest.mark.slow
@pytest.mark.plain
@pytest.mark.parametrize(("fault", "scenario"), PLANTED, ids=[fault.name for fault, _ in PLANTED])
def test_a_planted_fault_fails_its_scenario(fault, scenario):
    with planted(fault), pytest.raises(AssertionError):
        scenario()


@pytest.mark.slow
@pytest.mark.parametrize("deaf_s", [0.6, 0.8, 1.0])
def test_a_member_that_joins_unheard_by_another_is_not_taken_for_a_successor(deaf_s):
    """Node 2 installs the ring while it still has the session of node 3's former daemon."""
    world = cluster(3)
    world.network.blocked = frozenset({(3, 2)})
    world.lives[3].end(End.CRASH, "the test has it")
    world.start_daemon(world.hosts[3])
    run(world, deaf_s)
    assert world.lives[2].node.ring.members == (1, 2, 3)
    world.network.heal()
    run(world, 3.0)
    began = world.now
    leave(world, world.lives[1])
    run(world, 3.0)
    assert all(event.quorate for event in quorum_events(world, began) if event.node != 1)
