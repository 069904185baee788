"""Stops spare quorum even if their clients give up, or a member steps out."""

from types import SimpleNamespace

import pytest

from markers import slow
from worlds.detector_world import announce_pause, formed, lost_quorum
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
        assert self.world.run(20, lambda: frames.extend(self.client.take()) or bool(frames))
        return frames[0].get("ok", frames[0])

    def may_stop(self, nodeid):
        return not self.ask("stop_intent", nodeid=nodeid).reply()["loses_quorum"]

    def give_up(self):
        self.life.call(self.client.session.closed)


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
