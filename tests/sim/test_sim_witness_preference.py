"""Real daemons, stores and runners in the simulator: the witness's vote goes where the services can run (WIT-14)."""

import pytest

from simulator.schedules.schedule import decode_schedule
from simulator.witness import server
from simulator.world import World
from totemd.ownership.states import State
from totemd.record import replace
from totemd.wire.witness import Stake

pytestmark = [pytest.mark.long, pytest.mark.simulation]
OWNERS = [1, pytest.param(2, marks=pytest.mark.slow)]


def cluster(owner, *actions, timeout_s=1, latency_s=0.001):
    """Return a cluster at time 10, with a service on `owner`."""
    lines = ["seed 0", "nodes 2", "quorum witness 1", "locks 1", "calm 100", "link delay_s 0.001"]
    lines += [f"totem cluster_id {1:032x}", "totem config_version 1", "totem crypto_cipher none"]
    lines += [f"totem silence {1000 * timeout_s}", f"totem token {1000 * max(3, timeout_s)}"]
    lines += [f"at {action}" for action in ("0 start 1", "0 start 2", f"2 service_add 0 4 1 0 {owner} 0", *actions)]
    world = World(decode_schedule("\n".join(lines)))
    world.witness_server.latency_s = latency_s
    world.run_until(10)
    return world


def holders(world, at):
    world.run_until(at)
    assert world.violations == []
    return [life.nodeid for life in world.living if life.node.witness.exchange.holds]


def with_stuck_store(owner):
    standby = 3 - owner
    actions = f"4 service_policy 0 {standby}", "10 service_steady 12", "10 split 1|2", f"10.1 write {standby} 80"
    return cluster(owner, *actions, timeout_s=8)


@pytest.mark.parametrize("owner", OWNERS)
def test_a_standby_that_writes_does_not_take_the_vote(owner):
    world = with_stuck_store(owner)
    assert holders(world, 23) == [owner]
    assert "cluster recover" not in world.lives[3 - owner].node.status()["witness"]["message"]


@pytest.mark.slow
@pytest.mark.plain
@pytest.mark.parametrize("owner", [1, 2])
def test_nor_does_it_with_a_witness_that_knows_no_stakes(owner, monkeypatch):
    class OldDaemons(server.Daemons):
        def answer(self, before, sender, request, *rest):
            return replace(super().answer(before, sender, replace(request, stake=0), *rest), sees_peer=False)

    monkeypatch.setattr(server, "Daemons", OldDaemons)
    assert holders(with_stuck_store(owner), 23) == [owner]


@pytest.mark.slow
@pytest.mark.parametrize("owner", [1, 2])
def test_the_owner_wins_although_it_claims_seconds_later(owner):
    assert holders(cluster(owner, "10 split 1|2", f"16 stall {owner} 5", timeout_s=8), 24) == [owner]


@pytest.mark.parametrize("owner", OWNERS)
@pytest.mark.parametrize("latency_s", [0.001, pytest.param(0.2, marks=pytest.mark.slow)])
def test_the_owner_comes_before_a_lock_holder(owner, latency_s):
    actions = f"6 hold {3 - owner} 1 20 0", "10 service_steady 3", "10 split 1|2"
    assert holders(cluster(owner, *actions, latency_s=latency_s), 14) == [owner]


@pytest.mark.parametrize("owner", OWNERS)
def test_the_only_able_node_comes_before_an_owner_whose_runner_has_just_died(owner):
    assert holders(cluster(owner, f"10 runner_kill {owner} 50", "11 split 1|2"), 14) == [3 - owner]


def test_the_stake_of_a_dead_runner_expires():
    actions = "4 service_policy 0 2", "6 hold 2 1 20 20", "7 runner_kill 1 50", "11 split 1|2"
    assert holders(cluster(1, *actions), 14) == [2]


def test_the_standby_writes_on_if_only_the_owners_store_hangs():
    assert holders(cluster(1, "10 freeze 1 20", "10.1 write 2 4", timeout_s=8), 15) == [2]


@pytest.mark.slow
@pytest.mark.parametrize("at", [10.0, 10.08, 10.16])
@pytest.mark.parametrize("fault", ["off 1 0", "will 1 0 0 0", "leave 1"])
def test_a_standby_keeps_quorum_when_the_owner_dies(fault, at):
    assert holders(cluster(1, f"{at} survivor 2", f"{at} {fault}", latency_s=0.02), 13) == [2]


@pytest.mark.slow
@pytest.mark.parametrize("timeout_s", [1, 8])
@pytest.mark.parametrize("latency_s", [0.001, 0.2])
def test_a_dead_owner_costs_at_most_two_seconds(timeout_s, latency_s):
    def seconds_until_vote(*actions):
        world = cluster(1, *actions, "10 off 1 0", timeout_s=timeout_s, latency_s=latency_s)
        assert world.run_until(30, lambda: world.lives[2].node.witness.exchange.holds)
        return world.now - 10

    idle_s = seconds_until_vote("4 service_stop 0")
    owner_s = seconds_until_vote()
    indispensable_s = seconds_until_vote("4 service_policy 0 2")
    print(f"vote after {idle_s:.2f} s; of an owner {owner_s:.2f} s; of the only able node {indispensable_s:.2f} s")
    assert max(owner_s, indispensable_s) <= idle_s + 2


@pytest.mark.slow
@pytest.mark.parametrize("at", [10.01, 10.2, 10.4])
@pytest.mark.parametrize("latency_s", [0.001, 0.2])
def test_the_survivors_service_outlasts_the_wait_for_a_dead_indispensable_node(at, latency_s):
    world = cluster(1, "2 service_add 1 3 2 0 2 0", "5 service_fencing 0", f"{at} off 1 0", latency_s=latency_s)
    assert [life.node.witness._stake() for life in world.living] == [Stake.INDISPENSABLE, Stake.OWNER]
    service = world.services._runners[2]._core.services["s1"]
    assert not world.run_until(16, lambda: service.state is not State.RUNNING)
    assert holders(world, 16) == [2]
