"""Stops spare quorum even if their clients give up, or a member steps out."""

from types import SimpleNamespace

import pytest

from markers import slow
from simulator.schedules.schedule import decode_schedule
from simulator.world import World
from totemd.ipc.native.cfg_requests import HISTORY_S
from totemd.record import replace
from totemd.services.token_table import sha256
from totemd.totem.capabilities import TOTEMD
from worlds.detector_world import announce_pause, formed, lost_quorum, power_off, went_on_without
from worlds.ipc_world import HELLO, Client


class Caller:
    def __init__(self, world, nodeid):
        self.world, self.life = world, world.lives[nodeid]
        self.client = Client(SimpleNamespace(services=self.life.node.api))
        self.client.send(HELLO)
        self.client.take()

    def ask(self, do, **given):
        self.life.call(lambda: self.client.ask(do, **given))
        return self

    def reply(self):
        frames = []
        assert self.world.run_until(self.world.now + 20, lambda: frames.extend(self.client.take()) or bool(frames))
        return frames[0].get("ok", frames[0])

    def may_stop(self, nodeid):
        return not self.ask("stop_intent", nodeid=nodeid).reply()["loses_quorum"]

    def give_up(self):
        self.life.call(self.client.session.closed)


def scheduled(*lines):
    starts = (f"at 0 start {nodeid}" for nodeid in (1, 2, 3))
    world = World(decode_schedule("\n".join(["seed 1", "nodes 3", "calm 200", "link delay_s 0.001", *starts, *lines])))
    world.run_until(4)
    return world


def living(world):
    return {life.nodeid for life in world.living}


@pytest.mark.parametrize("target", [2, *slow(3)])
@pytest.mark.parametrize("paused", [2, *slow(3)])
@pytest.mark.parametrize(("verb", "argument"), [("shutdown", "on"), ("kill", "nodeid")])
def test_an_abandoned_stop_in_a_held_ring_excludes_a_second(verb, argument, paused, target):
    """[SRV-22]"""
    world = formed(3)
    first = Caller(world, 1)
    assert first.may_stop(target)
    announce_pause(world, paused, 5)
    world.hosts[paused].stand(2, world.now)
    world.run(1)
    first.ask(verb, **{argument: target})
    first.give_up()
    is_granted = Caller(world, 1).may_stop(5 - target)
    world.run(8)
    assert is_granted == (target in living(world))
    assert len(world.lives[1].node.ring.records.client_entries) == is_granted


@pytest.mark.slow
def test_the_target_refuses_unless_forced():
    world = formed(3)
    assert Caller(world, 1).may_stop(3)
    assert "lose quorum" in Caller(world, 1).ask("shutdown", on=2).reply()["error"]["message"]
    assert not world.lives[2].node.ring.records.client_entries
    Caller(world, 1).ask("shutdown", on=2, force=True)
    assert world.run(5, lambda: living(world) == {1, 3})


def test_a_member_that_steps_out_does_not_count():
    world = formed(3)
    caller, began = Caller(world, 1), world.now
    announce_pause(world, 2, 9, hold=False)
    if caller.may_stop(3):
        caller.ask("kill", nodeid=3)
        assert world.run(1, lambda: 3 not in living(world))
    world.hosts[2].stand(7, world.now)
    world.run(11)
    assert 1 not in lost_quorum(world, began)
    assert caller.may_stop(3)
    caller.ask("shutdown", on=3)
    assert world.run(5, lambda: living(world) == {1, 2})


@pytest.mark.parametrize("asked", [1, *slow(2, 3)])
@pytest.mark.parametrize("cut_off", [2, *slow(1)])
def test_the_survivors_contact_with_the_witness_decides(cut_off, asked):
    managed = f"totem cluster_id {1:032x}", "totem config_version 1", "totem crypto_cipher none"
    world = scheduled("votes 1 1 0", "quorum witness 1", *managed, f"at 5 witness_cut {cut_off} 100 0")
    world.run_until(10)
    caller = Caller(world, asked)
    verdict = caller.ask("stop_intent", nodeid=1).reply()
    assert verdict["loses_quorum"] == (cut_off == 2)
    assert verdict["without_witness"] == [2] * (cut_off == 2)
    Caller(world, 2).ask("kill", nodeid=1)
    world.run_until(16)
    assert world.lives[2].node.status()["quorate"] != verdict["loses_quorum"]


def test_a_survivor_that_cannot_be_asked_counts_as_without_the_witness():
    managed = f"totem cluster_id {1:032x}", "totem config_version 1", "totem crypto_cipher none"
    world = scheduled("votes 1 1 0", "quorum witness 1", *managed)
    world.run_until(10)
    members = world.lives[1].node.ring.records.members
    members[2] = replace(members[2], capabilities=members[2].capabilities - {TOTEMD})
    verdict = Caller(world, 1).ask("stop_intent", nodeid=1).reply()
    assert (verdict["loses_quorum"], verdict["without_witness"]) == (True, [2])


@pytest.mark.parametrize("force", [False, *slow(True)])
def test_a_kill_counts_the_votes_again(force):
    world = formed(3)
    caller = Caller(world, 1)
    assert not caller.ask("stop_intent", nodeid=2, force=force).reply()["loses_quorum"]
    power_off(world, 3)
    assert world.run(10, lambda: went_on_without(world, 3))
    reply = caller.ask("kill", nodeid=2).reply()
    caller.give_up()
    world.run(3)
    assert living(world) == ({1} if force else {1, 2})
    assert force or reply["error"]["code"] == "busy"
    assert not world.lives[1].node.ring.records.client_entries


@pytest.mark.slow
@pytest.mark.parametrize("asked", [(1, 2), (2, 1), (3, 1), (3, 3)])
def test_of_two_concurrent_kills_one_happens(asked):
    world = formed(3)
    callers = {target: Caller(world, via).ask("stop_intent", nodeid=target) for target, via in enumerate(asked, 1)}
    (winner,) = (target for target, caller in callers.items() if not caller.reply()["loses_quorum"])
    for target, caller in callers.items():
        caller.ask("kill", nodeid=target)
    world.run(5)
    assert living(world) == {1, 2, 3} - {winner}


@pytest.mark.parametrize("disk_s", [3, *slow(0, 100)])
def test_a_node_shares_the_entry_about_its_own_kill_unless_its_disk_hangs(disk_s):
    world = scheduled("history 1", "totem secauth off")
    caller = Caller(world, 1)
    assert caller.ask("token_create", name="ops", role="admin", digest=sha256(b"secret")).reply() == {}
    assert caller.ask("authenticate", secret="secret").reply()["name"] == "ops"
    assert caller.may_stop(1)
    world.run_until(5)
    world.hosts[1].disk_delay_s = disk_s
    caller.ask("kill", nodeid=1)
    assert world.run_until(6 + min(disk_s, HISTORY_S), lambda: 1 not in living(world))
    events = world.lives[2].node.api.history.find(limit=100)
    assert sum(each.details.get("request") == "kill" for each in events) == (disk_s < HISTORY_S)


@pytest.mark.parametrize("force", [True, *slow(False)])
def test_a_stop_that_the_survivor_announces_before_its_answer_counts_if_it_goes_ahead(force):
    managed = f"totem cluster_id {1:032x}", "totem config_version 1", "totem crypto_cipher none"
    world = scheduled("votes 1 1 0", "quorum witness 1", *managed)
    world.run_until(10)
    first = Caller(world, 1).ask("stop_intent", nodeid=1)
    Caller(world, 1).ask("stop_intent", nodeid=2, force=force)
    assert first.reply()["loses_quorum"] == force


@pytest.mark.parametrize("via", [1, 3])
@pytest.mark.parametrize("removal", [False, True])
def test_the_verdict_says_whether_the_stop_in_the_way_is_a_removal(removal, via):
    world = scheduled()
    assert not Caller(world, via).ask("stop_intent", nodeid=1, removal=removal).reply()["loses_quorum"]
    verdict = Caller(world, 2).ask("stop_intent", nodeid=2, removal=True).reply()
    assert (verdict["loses_quorum"], verdict["stopping"], verdict["only_removals"]) == (True, [1], removal)
