"""Questions among complete nodes: each gets one true result, whatever happens to the ring."""

from collections import Counter
from contextlib import suppress
from dataclasses import astuple
from random import Random

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from markers import slow
from totemd.errors import BadPacket, ServiceError
from totemd.services.questions import messages
from totemd.services.questions.service import OPEN_MAX
from totemd.services.questions.topics import DATA_BYTES_MAX, UNIT_LOG, Caller
from totemd.wire.service import SERVICE_HEADER_SIZE
from worlds.node_world import lose


def ask(world, nodeid, data=b"", nodes=None, topic="echo", caller=None):
    life, results = world.lives[nodeid], []
    life.call(lambda: life.node.questions.ask(topic, data, nodes, 3, results.append, caller))
    return results


def failures(world, results):
    assert world.run(4, lambda: bool(results))
    return [answer.failure for answer in results[0].values()]


@pytest.mark.parametrize("seed", [0, *slow(*range(1, 40))])
def test_a_question_runs_at_most_once_and_only_in_the_daemons_that_were_asked(formed_world, seed):
    """[SRV-11] [SRV-12]"""
    world, random, runs, asked = formed_world(3, seed=seed), Random(seed), Counter(), []
    healthy = world.network.arrivals

    def serve(nodeid):
        number = world.lives[nodeid].number

        def echo(question):
            runs[question.data, nodeid, number] += 1
            question.reply(question.data + bytes([nodeid, question.caller.nodeid]))

        world.lives[nodeid].node.questions.serve("echo", echo)

    for nodeid in world.hosts:
        serve(nodeid)
    assert failures(world, ask(world, 1)) == [""] * 3
    for step in range(30):
        asker, victim, nodes = random.randint(1, 3), random.randint(1, 3), random.sample((1, 2, 3), 2)
        lives = {nodeid: life.number for nodeid, life in world.lives.items()}
        asked.append((bytes([step]), asker, nodes, lives, ask(world, asker, bytes([step]), nodes)))
        match random.randrange(6):
            case 0:
                world.crash(victim)
                world.start(victim)
                serve(victim)
            case 1:
                lose(world, victim, 1)
            case 2 | 3:
                world.network.arrivals = healthy
        world.run(random.choice([0, 0.002, 0.05, 0.7]))
    world.network.arrivals = healthy
    world.run(3.5)
    assert set(runs.values()) == {1}
    for data, asker, nodes, lives, results in asked:
        assert {run[1:] for run in runs if run[0] == data} <= {(nodeid, lives[nodeid]) for nodeid in nodes}
        if results or lives[asker] == world.lives[asker].number:
            (answers,) = results
            assert list(answers) == sorted(nodes)
            for nodeid, answer in answers.items():
                assert answer.failure or answer.data == data + bytes([nodeid, asker])
                if answer.failure not in ("left", "timeout"):
                    assert runs[data, nodeid, lives[nodeid]] == (not answer.failure)


def test_failures_are_named_and_work_is_bounded(formed_world):
    world = formed_world(3)
    world.lives[1].node.questions.serve("echo", lambda question: question.reply(bytes(DATA_BYTES_MAX + 1)))
    world.lives[2].node.questions.serve("echo", lambda question: None)
    assert failures(world, ask(world, 1, nodes=(1, 2, 3, 4))) == ["too_big", "timeout", "unsupported", "absent"]
    world.run(0.1)
    waiting = [ask(world, 1, nodes=[2]) for _ in range(OPEN_MAX)]
    for data, error in ((b"", "too many"), (bytes(DATA_BYTES_MAX + 1), "too large")):
        with pytest.raises(ServiceError, match=error):
            world.lives[1].node.questions.ask("echo", data, None, 1, print)
    world.run(0.1)
    assert failures(world, ask(world, 3, nodes=[2])) == ["busy"]
    world.crash(2)
    assert [failures(world, each) for each in waiting] == [["left"]] * OPEN_MAX


def test_the_answering_node_checks_the_role_and_the_ring(formed_world):
    """[SRV-13]"""
    world = formed_world(2)
    world.lives[2].node.api.programs.on_demand = (demands := []).append
    for caller, reason in ((Caller(1, "ann", "viewer"), "'ann' has the role viewer"), (None, "unencrypted ring")):
        results = ask(world, 1, nodes=[2], topic=UNIT_LOG, caller=caller)
        assert failures(world, results) == ["access"]
        assert reason in results[0][2].text
    assert not demands


@given(st.integers(0, 1), st.integers(0, 7), st.sampled_from([None, -1, 2**40, 1.5, "x" * 2000, b"", [], [[]], {}]))
def test_a_damaged_message_is_dropped_or_valid(function, index, value):
    sound = messages.Ask((1, 2), "a", (3,), 4, "b", "c", b"d"), messages.Reply((1, 2), "a", 3, b"b", "c", "d")
    fields = list(astuple(sound[function]))
    fields[index : index + 1] = [value]
    with suppress(BadPacket):
        found = messages.decode(function, bytes(SERVICE_HEADER_SIZE) + msgpack.packb(fields))
        assert list(map(type, astuple(found))) == list(map(type, astuple(sound[function])))
        assert len(messages.encode(found)) < 100
