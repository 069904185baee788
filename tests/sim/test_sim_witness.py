"""Two nodes and a witness in the simulator: generated faults, and the cases that an administrator meets."""

from functools import partial

import pytest

from mutations import Mutation, planted
from simulator.run import run_seed
from simulator.schedules.faults import PRESETS
from simulator.schedules.schedule import decode_schedule
from simulator.verbs import crash
from simulator.witness.configuration import identity_of, key_line, with_witness
from simulator.world import World
from totemd.managed import witness as witness_rules
from totemd.managed.change import Change
from totemd.node.witness.service import INTRODUCTION_S, WitnessService
from totemd.services.changes import witness as change_rules
from totemd.services.changes.confirmation import Confirmation
from totemd.services.changes.service import ReplicatedConfiguration

pytestmark = [pytest.mark.long, pytest.mark.simulation]


def cluster(*actions, votes="1 1", witness=1, seed=0, until=4.0):
    """Return a cluster with the default timeouts that has run `actions` up to the time `until`."""
    count = len(votes.split())
    lines = [f"seed {seed}", f"nodes {count}", f"votes {votes}", f"quorum witness {witness}", "locks 1", "calm 100"]
    lines += [f"totem cluster_id {1:032x}", "totem config_version 1", "totem crypto_cipher none", "link delay_s 0.001"]
    lines += [f"at 0 start {nodeid + 1}" for nodeid in range(count)] + [f"at {action}" for action in actions]
    world = World(decode_schedule("\n".join(lines)))
    world.run_until(until)
    return world


def quorate(world):
    assert world.violations == []
    return [life.nodeid for life in world.living if life.node.quorum.get_quorate()]


def status(world, nodeid):
    return world.lives[nodeid].node.status()["witness"]


def result_of(world, nodeid, start):
    """Call `start(node, done)`, and return the value that `done` gets."""
    life, results = world.lives[nodeid], []
    life.call(lambda: start(life.node, results.append))
    assert world.run_until(world.now + 20, lambda: bool(results))
    return results[0]


def take_over(world, nodeid):
    return result_of(world, nodeid, lambda node, done: node.witness.take_over(done))


def change(world, nodeid, edit):
    """Propose the edited configuration, and return the reasons for its rejection; empty if it was accepted."""
    base = world.lives[nodeid].node.changes.current()
    proposal = Change(world.steps.to_bytes(16), "edit", base.version, 0, edit(base.text))
    outcome = result_of(world, nodeid, lambda node, done: node.changes.propose(proposal, done))
    return "" if outcome.accepted else f"rejected: {outcome.why} {outcome.reasons}"


def retire(text):
    return with_witness(text, 0).replace("quorum_votes: 0", "quorum_votes: 1")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(16))
def test_generated_faults_violate_nothing(seed):
    assert run_seed(seed, nodes=(2, 2), faults=PRESETS["witness"]).violations == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("fault", ["off 1 0", "leave 2", "will 1 0 0 0", "split 1|2", "oneway 2>1", "reject 1 1"])
def test_one_node_continues_without_a_gap(fault, seed):
    at = 4 + 0.07 * seed
    # If the node behind the firewall wins the vote, it takes its peer for a stalled daemon ([WIT-2]).
    within_s = 8 if fault.startswith("reject") else 2
    assert len(quorate(cluster(f"{at} survivor {within_s}", f"{at} {fault}", seed=seed, until=5 + within_s))) == 1


@pytest.mark.parametrize("fault", ["off 1 0", "split 1|2", "oneway 2>1", "oneway 1>2"])
def test_one_node_continues_without_a_gap_just_after_the_timeout_was_lowered(fault):
    world = cluster("3 edit 1 15000 30", "6 edit 1 1000 30", "9 survivor 16", f"9 {fault}", until=8.9)
    assert world.lives[1].node.status()["failure_timeout"]["ring_seconds"] == 1
    world.run_until(25.5)
    assert len(quorate(world)) == 1


def test_the_holder_evicts_a_node_that_does_not_hear_it():
    # Node 1 leaves the ring during the full cut, so node 2 misses its join and has to wait out its own grant.
    faults = "4 witness_cut 1 9 0", "4 oneway 2>1", "5.2 oneway 1>2", "5.6 heal", "5.6 oneway 2>1"
    assert quorate(cluster("4 survivor 2.9", *faults, until=7)) == [2]


@pytest.mark.parametrize("nodeid", [1, 2])
def test_the_node_with_a_lock_wins_a_partition(nodeid):
    assert quorate(cluster(f"3 hold {nodeid} 1 20 20", "6 split 1|2", until=11)) == [nodeid]


def test_a_healthy_cluster_neither_claims_nor_needs_the_witness():
    world = cluster("1 hold 1 1 20 0", "15 witness_stop 50 0")
    (before,) = world.witness_server.records.values()
    healthy = status(world, 1)
    assert (healthy["reachable"], healthy["holder"], healthy["covers_files"]) == (True, None, True)
    assert 0 < healthy["round_trip_s"] < 1
    world.run_until(20)
    assert (status(world, 1)["reachable"], status(world, 1)["round_trip_s"]) == (False, None)
    assert [record.number for record in world.witness_server.records.values()] == [before.number]
    assert (quorate(world), status(world, 1)["state"]) == ([1, 2], "unreachable")


@pytest.mark.parametrize("wiped", [0, 1])
def test_the_holder_outlives_the_witness(wiped):
    world = cluster("4 off 2 0", f"7 witness_stop {50 - 49 * wiped} {wiped}", "9 start 2", "12 off 2 0", until=16)
    assert quorate(world) == [1]
    assert change(world, 1, str) == ""


def test_a_wiped_witness_votes_for_nobody():
    world = cluster("4 witness_stop 1 1", "7 off 2 0", until=12)
    assert (quorate(world), status(world, 1)["state"]) == ([], "unknown")
    assert "no record" in take_over(world, 1)


def test_a_stale_node_is_refused_until_a_takeover():
    world = cluster("4 split 1|2", "4 off 2 0", "7 start 2", "12 off 1 0", "25 heal", "25 start 1", until=10)
    assert "still in contact" in (take_over(world, 2) or "")
    world.run_until(18)
    assert (quorate(world), status(world, 2)["holder"]) == ([], 1)
    assert "totemctl cluster witness takeover" in status(world, 2)["message"]
    assert take_over(world, 2) is None
    assert quorate(world) == [2]
    world.run_until(32)
    assert [status(world, nodeid)["state"] for nodeid in (1, 2)] == ["ready", "ready"]
    assert "no takeover is needed" in take_over(world, 1)


@pytest.mark.parametrize("edit", [str, retire])
def test_a_node_restored_from_a_backup_is_refused(edit):
    world = cluster("8 off 1 0", "8 off 2 0", "9 start 2")
    backup = dict(world.hosts[2].changes)
    assert change(world, 1, edit) == ""
    world.run_until(8.5)
    world.hosts[2].changes = backup
    world.run_until(14)
    assert quorate(world) == []
    assert "version 1, but the witness has recorded version 2" in status(world, 2)["message"]


def test_two_restored_nodes_regain_failover():
    world = cluster("4 edit 1 1000 30", "7 off 1 0", "7 off 2 0", "8 start 1", "8 start 2", "12 off 1 0", until=7.5)
    for host in world.hosts.values():
        host.changes.clear()
    world.run_until(15)
    assert quorate(world) == [2]


@pytest.mark.slow
@pytest.mark.parametrize("votes", ["1 1", "1 1 0"])
def test_the_old_holder_adopts_the_configuration_of_a_takeover(votes):
    alone = "4 off 2 0", "7 edit 1 1100 30", "10 edit 1 1200 30", "12 off 1 0"
    world = cluster(*alone, "12 start 2", "25 start 1", votes=votes, until=18)
    assert world.lives[1].node.changes.current().version == 3
    assert take_over(world, 2) is None
    taken = world.lives[2].node.changes.current()
    world.run_until(30)
    assert {life.node.changes.current().ident for life in world.living} == {taken.ident}


def test_the_old_holder_learns_of_a_takeover_from_the_other_node():
    # The holder must first notice that the witness is unreachable, or it would stop holding by sending a release.
    alone = "4 leave 2", "6 witness_cut 1 90 0", "11 stall 1 7"
    world = cluster(*alone, "11 start 2", "25 split 1|2", until=15)
    assert take_over(world, 2) is None
    world.run_until(24)
    # A takeover from a suspended holder gives up this guarantee until the nodes meet.
    assert world.violations.pop().property == "one holder"
    world.run_until(30)
    assert quorate(world) == [2]


def test_a_replaced_identity_is_unknown_to_the_witness():
    def replace_node(text):
        return text.replace(f"quorum_votes: 1\n{key_line(2)}", f"quorum_votes: 0\n{key_line(9)}")

    world = cluster("5 off 2 0", "12 off 1 0", "12 start 2")
    assert "stop that node first" in change(world, 1, replace_node)
    world.run_until(8)
    assert change(world, 1, replace_node) == ""
    assert quorate(world) == [1]
    world.run_until(20)
    assert [record.nodes for record in world.witness_server.records.values()] == [(identity_of(1).public_key,)]
    assert "no record" in take_over(world, 2)


def test_a_new_voter_advises_removing_the_witness_only_if_it_stays_unknown():
    def set_votes(nodeid, old, new):
        line = f"quorum_votes: {{}}\n{key_line(nodeid)}"
        return change(world, 1, lambda text: text.replace(line.format(old), line.format(new)))

    world = cluster("4 off 2 0", "10 witness_cut 1 90 0", votes="1 1 0", until=8)
    assert set_votes(2, 1, 0) == ""
    world.run_until(15)
    assert set_votes(3, 0, 1) == ""
    world.run_until(world.now + 2)
    assert status(world, 3)["state"] == "enrolling"
    world.run_until(world.now + INTRODUCTION_S)
    assert status(world, 3)["state"] == "unknown"


@pytest.mark.slow
def test_a_member_without_a_vote_coordinates_changes_for_the_holder():
    world = cluster("4 off 3 0", "18 start 3", votes="0 1 1", until=8)
    assert quorate(world) == [1, 2]
    assert change(world, 2, str) == ""
    assert "needs both nodes" in change(world, 2, retire)
    world.run_until(23)
    assert change(world, 2, retire) == ""
    assert (quorate(world), status(world, 2)) == ([1, 2, 3], None)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        (f"  id: {1:032x}", f"  id: {2:032x}", "cannot change"),
        ("quorum_votes: 0", "quorum_votes: 1", "two voting nodes"),
        ("quorum_votes: 1", "quorum_votes: 2", "one vote per node"),
        (" provider", " two_node: 1\n provider", "together with a witness"),
        (" provider", " device {\n model: net\n votes: 1\n }\n provider", "a quorum device cannot"),
        (" version: 2", " version: 2\n silence: 0", "heartbeat failure detection"),
        ("address: witness", "address: a b", "host name"),
        ("address: witness", "", "missing"),
        ("fingerprint: 0", "fingerprint: ", "64 hex digits"),
        (key_line(1), "", "no public_key"),
    ],
)
def test_an_unsafe_configuration_is_rejected(old, new, reason):
    assert reason in change(cluster(votes="1 1 0", until=1), 1, lambda text: text.replace(old, new))


def test_a_superseded_removal_does_not_keep_the_witness_suspended():
    world = cluster("4 dislike 1 1", "4 witness_remove 2", "7 start 2", "12 off 1 0", until=3.9)
    # Node 2 loses power when its vote for the removal is on disk, and node 1 has stored the rejection.
    world.hosts[2].disk_delay_s = 0.3
    assert world.run_until(6, lambda: "state" in world.hosts[2].changes)
    crash(world, world.lives[2], 0)
    world.run_until(7.001)
    assert status(world, 2)["state"] == "retiring"
    world.run_until(16)
    assert quorate(world) == [2]


@pytest.mark.slow
@pytest.mark.parametrize("holder", [1, 2])
@pytest.mark.parametrize("delay_s", [0.15, 0.3, 0.9])
def test_a_change_that_separates_the_nodes_is_rolled_back(holder, delay_s):
    # With slow disks, the early cuts precede the commit.
    faults = f"4 witness_cut {3 - holder} 9 0", "4 slowdisk 1 0.3", "4 slowdisk 2 0.3", "4 edit 1 1500 5"
    world = cluster(*faults, f"{4 + delay_s} split 1|2", "17 heal", until=16)
    assert quorate(world) == [holder]
    assert world.lives[holder].node.changes.current().kind == "rollback"
    assert not any("token: 1500" in life.node.changes.active().text for life in world.living)
    world.run_until(25)
    assert (quorate(world), status(world, holder)["state"]) == ([1, 2], "ready")


def test_the_holder_confirms_a_change_that_it_made_alone():
    changes = cluster("4 off 2 0", "7 edit 1 1500 2", until=14).lives[1].node.changes
    assert (changes.current().kind, changes.confirmed) == ("edit", True)


# The simulator's checkers do not judge an operator's requests, so the tests above have to detect these faults.
PLANTED = [
    (
        Mutation("WIT-10: removal by one node", change_rules.witness_problem, "and absent and", "and False and", ()),
        test_a_member_without_a_vote_coordinates_changes_for_the_holder,
    ),
    (
        Mutation("WIT-10: a member loses its vote", change_rules.witness_problem, "present.items()", "()", ()),
        test_a_replaced_identity_is_unknown_to_the_witness,
    ),
    (
        Mutation(
            "WIT-10: no rollback",
            Confirmation.keep_or_roll_back,
            " and not self._witness_hides_split(members)",
            "",
            (),
        ),
        partial(test_a_change_that_separates_the_nodes_is_rolled_back, 1, 0.9),
    ),
    (
        Mutation("WIT-12: vote kept", ReplicatedConfiguration._discard_superseded_vote, "if complete", "if 0", ()),
        test_a_superseded_removal_does_not_keep_the_witness_suspended,
    ),
    (
        Mutation("WIT-13: takeover from a running holder", witness_rules._check, " and not holder_is_active", "", ()),
        test_a_stale_node_is_refused_until_a_takeover,
    ),
    (
        Mutation("WIT-13: no higher version", WitnessService._finish_takeover, " + TAKEOVER_VERSIONS", " - 1", ()),
        partial(test_the_old_holder_adopts_the_configuration_of_a_takeover, "1 1"),
    ),
    (
        Mutation("WIT-13: old holder keeps the vote", WitnessService.review, "self._peer in self._states", "0", ()),
        test_the_old_holder_learns_of_a_takeover_from_the_other_node,
    ),
]


@pytest.mark.slow
@pytest.mark.plain
@pytest.mark.parametrize(("fault", "scenario"), PLANTED, ids=[fault.name for fault, _ in PLANTED])
def test_a_planted_fault_fails_its_scenario(fault, scenario):
    with planted(fault), pytest.raises(AssertionError):
        scenario()
