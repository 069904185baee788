"""The simulated administrator: each action has its effect, and the cluster keeps its guarantees through all of them."""

import pytest

from simulator.administrator.outsiders import Outsider
from simulator.administrator.world import AdministeredWorld
from simulator.checkers import check_all
from simulator.run import limits_of, settle_bound_s
from simulator.schedules.faults import preset
from simulator.schedules.generate import generate
from simulator.schedules.schedule import ADMIN_VERBS, decode_schedule, encode_schedule
from totemd.errors import ConfigError

pytestmark = [pytest.mark.gate, pytest.mark.slow, pytest.mark.long, pytest.mark.simulation]

TOTEM = f"cluster_id {1:032x}", "secauth on", "token 1000", "token_coefficient 0", "seqno_unchanged_const 2"
HEAD = "seed 1\n" + "".join(f"totem {setting}\n" for setting in TOTEM)


def played(nodes, founders, actions, witness=0):
    """Run a schedule with a write every second, check it, and return the world and its final configuration."""
    lines = [f"at {action}" for action in actions.split("; ")]
    calm_s = int(float(lines[-1].split()[1])) + 3
    lines += [f"at 0 start {nodeid}" for nodeid in range(1, founders + 1)]
    lines += [f"at {second}.5 work {1 + second % nodes} 1" for second in range(1, calm_s)]
    head = f"{HEAD}nodes {nodes}\nfounders {founders}\nquorum witness {witness}\ncalm {calm_s}\n"
    schedule = decode_schedule(head + "\n".join(lines))
    world = AdministeredWorld(schedule)
    world.play(settle_bound_s(schedule))
    assert [*world.violations, *check_all(world.history, limits_of(world))] == []
    assert world.settled_s is not None
    assert all(life.node.has_quorum for life in world.living)
    return world, world.living[0].node.configuration


@pytest.fixture
def outsiders(monkeypatch):
    """The clones and former hosts that boot during the test."""
    booted, start = [], Outsider.start
    monkeypatch.setattr(Outsider, "start", lambda daemon: (booted.append(daemon), start(daemon)))
    return booted


def replicas(world):
    return sorted(one.nodeid for one in world.living[0].store.replica.state.copies.values())


@pytest.mark.parametrize(
    ("nodes", "founders", "witness", "actions", "votes"),
    [
        (3, 1, 0, "3 add 2 1; 3 add 3 2", {1: 1, 2: 1, 3: 2}),
        (3, 2, 1, "6 add 3 1", {1: 1, 2: 1, 3: 1}),
        (2, 2, 0, "4 retire 1", {2: 1}),
        (2, 2, 1, "6 retire 2", {1: 1}),
        (4, 4, 0, "4 retire 1; 4.1 retire 2; 8 work 3 1", {3: 1, 4: 1}),
        (4, 4, 0, "4 remove 1 1; 6 remove 2 0; 12 return 2", {3: 1, 4: 1}),
        (3, 3, 0, "4 votes 1 4; 6 votes 3 0", {1: 4, 2: 1, 3: 0}),
    ],
)
def test_the_replicas_follow_the_votes(nodes, founders, witness, actions, votes):
    world, configuration = played(nodes, founders, actions, witness)
    assert configuration.votes == votes
    assert replicas(world) == [nodeid for nodeid in votes if votes[nodeid]]


def test_an_absent_node_learns_the_new_addresses():
    world, configuration = played(3, 3, "4 off 3 1; 6 move 1; 12 start 3")
    assert configuration.node(1).address != "10.0.0.1"
    assert world.hosts[1].addresses == (world.lives[3].node.configuration.node(1).address,)


def test_a_node_that_was_cut_off_finds_its_only_peer_at_the_new_address():
    world, _ = played(2, 2, "4 witness_cut 2 8 0; 4 split 1|2; 7 move 1; 12 heal", witness=1)
    assert world.lives[2].node.configuration.node(1).address != "10.0.0.1"


@pytest.mark.parametrize(("witness", "action"), [(0, "4 witness_add 1"), (1, "4 witness_remove 1")])
def test_a_witness_comes_and_goes(witness, action):
    _, configuration = played(2, 2, action, witness)
    assert (configuration.quorum.witness is None) == bool(witness)


def test_a_replaced_host_returns_in_vain(outsiders):
    world, configuration = played(3, 3, "4 replace 2; 12 return 2")
    assert configuration.node(2).uuid == world.hosts[2].identity.uuid.hex() != outsiders[0].host.identity.uuid.hex()
    assert outsiders[0].node.context.barred


@pytest.mark.parametrize(("nodes", "witness", "loses_witness"), [(3, 0, 0), (2, 1, 0), (2, 1, 1)])
def test_lost_nodes_return_after_a_recovery(outsiders, nodes, witness, loses_witness):
    world, configuration = played(nodes, nodes, f"6 recover 1 0 {loses_witness}", witness)
    assert (configuration.votes, configuration.quorum.witness, replicas(world)) == ({1: 1}, None, [1])
    assert [daemon.nodeid for daemon in outsiders if daemon.node.context.barred] == list(range(2, nodes + 1))


def test_quorum_is_forced_until_the_others_return():
    world, _ = played(3, 3, "4 override 1 0 2")
    assert any(getattr(event, "quorate", False) and event.members == (1,) for event in world.history)


@pytest.mark.parametrize(("nodes", "witness"), [(3, 0), (2, 1)])
def test_a_rolled_back_disk_catches_up(nodes, witness):
    world, _ = played(nodes, nodes, "4 snapshot 2; 5 move 1; 9 rollback 2; 14 work 1 1", witness)
    assert world.new_disks == {world.lives[2].number}


@pytest.mark.parametrize(("nodes", "witness", "place"), [(2, 1, 0), (2, 1, 1), (2, 1, 2), (3, 0, 0), (3, 0, 1)])
def test_a_clone_is_refused(outsiders, nodes, witness, place):
    world, _ = played(nodes, nodes, f"8 clone 1 {place} 8; 14 work 1 1", witness)
    assert outsiders[0].node.context.barred
    assert world.lives[1].number == 1


def test_the_generator_uses_every_action():
    schedules = [generate(seed, (2, 5), preset("admin,all,paths")) for seed in range(30)]
    assert {action.verb for schedule in schedules for action in schedule.actions} >= ADMIN_VERBS.keys()
    assert all(decode_schedule(encode_schedule(schedule)) == schedule for schedule in schedules)


@pytest.mark.parametrize("text", ["nodes 2\ncalm 1\nat 0 retire 1", "nodes 2\ncalm 1\nfounders 2"])
def test_an_administrator_needs_a_managed_cluster(text):
    with pytest.raises(ConfigError, match="founders"):
        decode_schedule(text)
