"""The daemon confirms a store or a contender only while no other node can count it as absent."""

import pytest

from simulator.schedules.schedule import decode_schedule
from simulator.world import World
from totemd.client import requests
from totemd.ipc.native.access import FILES, LOCKS
from totemd.ipc.native.frames import REPLY_BOUNDS, FrameDecoder, encode_frame
from totemd.ipc.native.ports import Credentials
from worlds.detector_world import cut_off, formed, power_off, stall

PID = 7


class Client:
    """A connection to the native socket."""

    def __init__(self, world, nodeid, pid=PID):
        self.life = life = world.lives[nodeid]
        self.session = life.node.open_session(Credentials(pid, 0, 0), life.node.now)
        self._ident = 0
        self._send({"hello": {"protocol": 1}})

    def _send(self, frame):
        node = self.life.node
        self.life.call(lambda: node.session_receive(self.session, encode_frame(frame), node.now))

    def ask(self, request, **arguments):
        self._ident += 1
        self._send({"id": self._ident, "do": request, "with": arguments})
        decoder = FrameDecoder(REPLY_BOUNDS)
        decoder.append(b"".join(self.session.take_output()))
        reply = next(frame for frame in iter(decoder.take, None) if frame.get("id") == self._ident)
        return reply["ok"] if "ok" in reply else reply["error"]["code"]

    def confirm(self, timeout_s=60):
        answer = self.ask("presence_confirm", timeout_ms=1000 * timeout_s)
        return answer["term"], answer["nodes"]

    def close(self):
        self.life.call(lambda: self.life.node.session_closed(self.session, self.life.node.now))


def store(world, nodeid=1):
    client = Client(world, nodeid)
    assert client.ask("presence_watch", timeout_ms=60_000) == {}
    for group in (LOCKS, FILES):
        client.ask("cpg_join", group=group)
    world.run(0.5)
    return client


def test_a_term_outlasts_the_failure_of_a_bystander_but_not_a_lapse_of_the_lease():
    world = formed(3)
    client = store(world)
    term, nodes = client.confirm()
    assert term
    assert nodes == [1, 2, 3]
    power_off(world, 3)
    for _ in range(40):
        world.run(0.1)
        assert client.confirm()[0] == term
    cut_off(world, 1)
    world.run(2)
    assert client.confirm() == (0, [])
    world.network.heal()
    world.run(10)
    assert client.confirm()[0] not in (0, term)


def test_a_daemon_resuming_from_a_stall_confirms_nothing():
    world = formed(3)
    client = store(world)
    stall(world, 1, 5)
    world.run(4.9)
    assert client.confirm() == (0, [])


def test_nothing_is_confirmed_without_a_lease():
    assert store(formed(3, silence_ms=0)).confirm() == (0, [])


def test_nothing_is_confirmed_to_a_store_outside_the_group_of_stores():
    world = formed(3)
    client = Client(world, 1)
    assert client.ask("presence_watch", timeout_ms=60_000) == {}
    client.ask("cpg_join", group=LOCKS)
    # Neither a store on another node with the same pid counts, nor another local process.
    store(world, 2)
    Client(world, 1, PID + 1).ask("cpg_join", group=FILES)
    world.run(0.5)
    assert client.confirm() == (0, [])
    client.ask("cpg_join", group=FILES)
    world.run(0.5)
    assert client.confirm()[1] == [1, 2, 3]


def test_a_term_ends_with_the_connection():
    world = formed(3)
    client, second = store(world), Client(world, 1)
    term = second.confirm()[0]
    assert second.ask("presence_watch", timeout_ms=1000) == "exist"
    assert Client(world, 1, PID + 1).confirm() == (0, [])
    client.close()
    assert second.confirm() == (0, [])
    world.run(0.5)
    store(world)
    assert second.confirm()[0] not in (0, term)


@pytest.mark.parametrize("daemon_stalls_s", [0, 5])
def test_a_frozen_store_is_disconnected_but_not_for_a_stall_of_the_daemon(daemon_stalls_s):
    world = formed(3)
    client = store(world)
    client.confirm(timeout_s=2)
    stall(world, 1, daemon_stalls_s)
    world.run(daemon_stalls_s + 1.4)
    assert client.session.closing is None
    world.run(0.7)
    assert client.session.closing == "the client is presumed hung because it missed its heartbeat deadline"
    assert Client(world, 1).confirm() == (0, [])


class Contender(Client):
    def __init__(self, world, nodeid=1, instance="a"):
        super().__init__(world, nodeid)
        self.instance = instance
        self.ask("cpg_join", group=f"x/{instance}")

    def poll(self, timeout_s=60):
        request = requests.lease_poll(b"x/", self.instance, timeout_s)
        return request.decode(self.ask(request.do, **request.arguments))


@pytest.mark.parametrize("nodes", [1, 2, 3])
def test_contenders_of_one_process_see_each_other_and_have_their_own_terms(nodes):
    world = formed(nodes)
    first, second = Contender(world), Contender(world, nodes, "b")
    first.ask("cpg_join", group="other")
    world.run(0.5)
    state = first.poll()
    assert (state.quorate, state.overlap, state.present) == (True, "", {"a": 1, "b": nodes})
    assert "" != state.term != second.poll().term
    assert first.ask("lease_poll", prefix="x/", instance="b", timeout_ms=1) == "not_exist"
    first.ask("cpg_leave", group="x/a")
    world.run(0.5)
    assert second.poll().present == {"b": nodes}
    first.ask("cpg_join", group="x/a")
    world.run(0.5)
    assert first.poll().term not in ("", state.term)


def test_a_contender_has_no_term_before_its_join_is_delivered():
    assert Contender(formed(3), 2).poll().term == ""


def test_a_lease_term_outlasts_a_bystander_but_not_a_lapse_between_two_polls():
    world = formed(3)
    client = Contender(world)
    world.run(0.5)
    term = client.poll().term
    power_off(world, 3)
    for _ in range(40):
        world.run(0.1)
        assert client.poll().term == term
    cut_off(world, 1)
    world.run(2)
    world.network.heal()
    world.run(10)
    assert client.poll().term not in ("", term)
    stall(world, 1, 5)
    world.run(4.9)
    state = client.poll()
    assert (state.term, state.quorate, state.present) == ("", False, None)


@pytest.mark.parametrize("leaves", [False, True])
def test_a_contender_that_stops_polling_is_disconnected_unless_it_has_left(leaves):
    world = formed(3)
    client = Contender(world)
    client.poll(timeout_s=2)
    if leaves:
        client.ask("cpg_leave", group="x/a")
    world.run(1.9)
    assert client.session.closing is None
    world.run(0.2)
    assert (client.session.closing is None) == leaves


@pytest.mark.parametrize("option", ["two_node", "last_man_standing", "allow_downscale", "auto_tie_breaker"])
def test_status_names_an_option_that_lets_quorum_overlap(option):
    world = World(decode_schedule(f"nodes 2\nquorum {option} 1\nat 0 start 1\ncalm 1"))
    world.run_until(1)
    assert Client(world, 1).ask("status")["quorum_overlap"] == f"{option} is set"


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        ("totem silence 0", "totem.silence set to 0"),
        ("at 1 force 1 1 60 1", "expected votes"),
        ("at 1 expect 1 1", "expected votes"),
        ("at 1 vote 1 1 3", "more votes"),
        ("at 1 list 1 1,2 2", "nodelists"),
    ],
)
def test_a_minority_that_may_gain_quorum_has_a_reason_and_no_term(lines, reason):
    world = World(decode_schedule(f"nodes 3\nat 0 start 1\n{lines}\ncalm 3"))
    world.run_until(2)
    client = Contender(world)
    world.run_until(3)
    assert client.poll().term == ""
    assert reason in client.poll().overlap


def test_a_managed_change_that_a_node_has_missed_does_not_count_as_overlap():
    lines = ["nodes 5", f"totem cluster_id {1:032x}", "totem crypto_cipher none", "at 3 unlist 1 5", "calm 6"]
    world = World(decode_schedule("\n".join([*lines, *(f"at 0 start {nodeid}" for nodeid in (1, 2, 3))])))
    world.run_until(6)
    status = Client(world, 1).ask("status")
    assert (status["votes"]["expected"], status["quorum_overlap"]) == (4, "")


@pytest.mark.parametrize("way", ["both", "to it", "from it"])
def test_the_promised_rest_of_the_quorum_lease_never_outlasts_quorum(way):
    world = formed(3)
    client = Client(world, 1)
    node = client.life.node
    assert client.ask("quorum_lease", timeout_ms=100) == {"left_s": 0.1}
    cut_off(world, 1, way)
    promised_until = 0.0
    for _ in range(200):
        left_s = client.ask("quorum_lease", timeout_ms=60_000)["left_s"]
        if not node.has_quorum:
            break
        promised_until = max(promised_until, node.now + left_s)
        world.run(0.05)
    assert (node.has_quorum, left_s) == (False, 0)
    assert 0 < promised_until <= node.now
