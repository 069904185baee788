"""The cluster history: members that stay together have the same events, and hostile input is rejected."""

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from markers import examples
from totemd.errors import BadPacket
from totemd.limits import HISTORY_BYTES_PER_NODE_MAX, HISTORY_EVENT_BYTES_MAX
from totemd.services.history.event import EventKind, decode_event
from totemd.services.history.exchange import Function
from totemd.services.history.service import others_file, own_file
from worlds.histories import Histories

NODES = (1, 2, 3, 4)
HEADER = bytes(16)

STEPS = st.one_of(
    st.tuples(st.just("note"), st.sampled_from(NODES)),
    st.tuples(st.just("write"), st.sampled_from(NODES)),
    st.tuples(st.just("restart"), st.sampled_from(NODES)),
    st.tuples(st.just("deliver"), st.integers(1, 5)),
    st.tuples(st.just("form"), st.lists(st.integers(0, 2), min_size=4, max_size=4)),
)


@settings(max_examples=examples(150), deadline=None)
@given(st.lists(STEPS, max_size=30))
def test_members_that_stay_together_have_the_same_history(steps):
    cluster = Histories(NODES)
    cluster.form(NODES)
    for count, (step, what) in enumerate(steps):
        if step == "note":
            cluster.nodes[what].note("warning", f"event {count}")
        elif step == "write":
            cluster.disks[what].write()
        elif step == "restart":
            cluster.start(what)
        elif step == "deliver":
            for members in cluster.components:
                cluster.deliver(members, what)
        else:
            parts = [
                [nodeid for nodeid, part in zip(NODES, what, strict=True) if part == number] for number in range(3)
            ]
            cluster.form(*filter(None, parts))
    cluster.form(NODES)
    cluster.settle()
    assert cluster.known(1) == cluster.known(2) == cluster.known(3) == cluster.known(4)
    for nodeid in NODES:
        assert cluster.nodes[nodeid].own.last == cluster.nodes[1].lasts().get(nodeid, 0)


def test_every_node_serves_the_history_of_an_offline_node():
    cluster = Histories(NODES)
    cluster.form(NODES)
    cluster.nodes[3].note("warning", "before it went", (3,))
    cluster.settle()
    cluster.form((1, 2, 4), (3,))
    cluster.nodes[3].note("warning", "while it was alone")
    cluster.settle()
    assert cluster.texts(1) == ["before it went"]
    cluster.form(NODES)
    cluster.settle()
    assert cluster.texts(1) == cluster.texts(4) == ["before it went", "while it was alone"]


def test_a_node_that_lost_its_disk_recovers_its_events_and_continues():
    cluster = Histories(NODES)
    cluster.form(NODES)
    for number in range(3):
        cluster.nodes[2].note("warning", f"old {number}")
    cluster.settle()
    cluster.disks[2].files.clear()
    cluster.start(2)
    cluster.nodes[2].note("started", "new")
    cluster.form(NODES)
    cluster.settle()
    events = cluster.nodes[4].find(limit=10)
    assert [(event.number, event.text) for event in events] == [(1, "old 0"), (2, "old 1"), (3, "old 2"), (4, "new")]
    assert cluster.known(2) == cluster.known(4)


def test_events_are_shared_even_if_the_disk_is_full():
    cluster = Histories(NODES)
    cluster.form(NODES)
    cluster.nodes[1].note("disk_failed", "it is full")
    assert cluster.texts(1) == ["it is full"]
    assert not cluster.queues[1][1:], "it is told when the disk has answered"
    cluster.disks[1].write("no space left")
    cluster.deliver(NODES)
    assert cluster.texts(2) == ["it is full"]


def test_corosync_nodes_are_sent_no_history_messages():
    cluster = Histories((1, 2, 3), old=(2, 3))
    cluster.form((1, 2, 3))
    cluster.nodes[1].note("started", "alone among others")
    cluster.disks[1].write()
    assert cluster.queues[1] == []
    assert cluster.nodes[1].own.last == 1


def test_nodes_with_identical_history_send_only_one_state():
    cluster = Histories(range(1, 9))
    cluster.form(range(1, 8), (8,))
    cluster.settle()
    cluster.form(range(1, 9))
    assert {nodeid for nodeid, queue in cluster.queues.items() if queue} == {1, 8}
    cluster.settle()
    cluster.form(range(2, 9))
    assert not any(cluster.queues.values()), "nobody has come"


def test_waiting_for_a_state_times_out():
    cluster = Histories((1, 2, 3), old=(3,))
    cluster.old.clear()
    cluster.nodes[3].synchronized = cluster.nodes[3].retry_pending = lambda: None
    cluster.nodes[3].receive = lambda *message: None
    cluster.form((1, 2, 3))
    cluster.nodes[1].note("started", "hello")
    cluster.settle()
    assert cluster.texts(2) == []
    for nodeid in (1, 2):
        cluster.nodes[nodeid].host.timers["patience"]()
    cluster.settle()
    assert cluster.texts(2) == ["hello"]


def test_history_survives_a_restart():
    cluster = Histories((1, 2))
    cluster.form((1, 2))
    for nodeid in (1, 2):
        cluster.nodes[nodeid].note("started", f"node {nodeid}", (nodeid,), {"version": "1"})
    cluster.settle()
    cluster.nodes[1].store_others()
    cluster.disks[1].write()
    cluster.start(1)
    assert cluster.texts(1) == ["node 1", "node 2"]
    assert cluster.nodes[1].last_own().details == {"version": "1"}


@pytest.mark.parametrize("name", [own_file(1), others_file(1)])
@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xc1",
        b"\x93\x01",
        *map(msgpack.packb, (7, [], {}, [[1, b"x"]], {2: b"\x91\x01"}, {"a": b""}, {2: [[1, b""]]})),
    ],
)
def test_a_damaged_file_does_not_prevent_startup(name, data):
    cluster = Histories((1, 2))
    cluster.disks[1].files[name] = data
    cluster.start(1)
    cluster.nodes[1].note("started", "in spite of it")
    assert "in spite of it" in cluster.texts(1)


def test_all_nodes_truncate_history_identically():
    cluster = Histories((1, 2))
    cluster.form((1,), (2,))
    for number in range(400):
        cluster.nodes[1].note("warning", f"event {number} " + "x" * 200)
    cluster.settle()
    cluster.form((1, 2))
    cluster.settle()
    assert cluster.known(1) == cluster.known(2)
    assert HISTORY_BYTES_PER_NODE_MAX * 0.9 < len(cluster.known(2)[1]) < HISTORY_BYTES_PER_NODE_MAX
    assert cluster.texts(2)[-1].startswith("event 399 ")


def test_an_oversized_event_is_truncated():
    cluster = Histories((1,))
    history = cluster.nodes[1]
    history.note("warning", "\udcff" + "x" * 5000, (), {"long": "y" * HISTORY_EVENT_BYTES_MAX, "ring": (1, 2)})
    (event,) = history.find(limit=5)
    assert (len(event.text), event.text[:6], event.details) == (1000, "\\udcff", {})


def test_events_are_found_by_time_node_and_kind():
    cluster = Histories((1, 2))
    cluster.form((1, 2))
    for number, kind in enumerate(["started", "warning", "started", "stopped"]):
        cluster.now = float(number)
        cluster.nodes[1 + number % 2].note(kind, str(number), (number + 1,))
    cluster.settle()
    history = cluster.nodes[1]

    def found(**given):
        return "".join(event.text for event in history.find(**{"limit": 9, **given}))

    assert found() == "0123"
    assert found(limit=2) == "23"
    assert (found(since=1.0), found(until=1.0), found(since=1.0, until=2.0)) == ("123", "01", "12")
    assert (found(kinds=["started"]), found(nodes=[2, 4]), found(kinds=["started"], nodes=[2])) == ("02", "13", "")


def test_clients_get_each_event_once():
    cluster = Histories((1, 2))

    class Listener:
        def __init__(self):
            self.texts = []

        def push(self, event):
            self.texts.append(event.text)

    listeners = {nodeid: Listener() for nodeid in (1, 2)}
    for nodeid, listener in listeners.items():
        cluster.nodes[nodeid].watch(listener)
    cluster.form((1, 2))
    cluster.nodes[1].note("started", "one")
    cluster.settle()
    cluster.nodes[2].forget(listeners[2])
    cluster.nodes[1].note("started", "two")
    cluster.settle()
    assert (listeners[1].texts, listeners[2].texts) == (["one", "two"], ["one"])


ANYTHING = st.recursive(
    st.none() | st.integers(-5, 2**64 - 1) | st.text(max_size=5) | st.binary(max_size=20) | st.floats(),
    lambda inner: st.lists(inner, max_size=5) | st.dictionaries(st.integers(0, 5) | st.text(max_size=3), inner),
    max_leaves=15,
)


@given(st.sampled_from([*Function, 7]), ANYTHING.map(msgpack.packb) | st.binary(max_size=40))
def test_invalid_messages_are_ignored(function, body):
    cluster = Histories((1, 2))
    cluster.form((1, 2))
    cluster.settle()
    _give(cluster, function, body)
    with_ring = msgpack.packb([1, cluster.rings])[1:] + body
    for length in range(2, 6):
        _give(cluster, function, bytes([0x90 + length]) + with_ring)
    cluster.nodes[1].note("started", "it goes on")
    cluster.settle()
    assert "it goes on" in cluster.texts(2)


def _give(cluster, function, body):
    for nodeid in (1, 2):
        try:
            cluster.nodes[nodeid].receive(function, 2, HEADER + body)
        except BadPacket:
            continue


@pytest.mark.parametrize(
    "fields",
    [
        [1.0, "a", [1], "text", {"a": {"b": {"c": {"d": {"e": {"f": {}}}}}}}],
        [float("nan"), "a", [1], "text", {}],
        [1.0, "a b", [1], "text", {}],
        [1.0, "a", [0], "text", {}],
        [1.0, "a", [1], "text", {"a": b"bytes"}],
        [1.0, "a", [1], "text", {"a": float("inf")}],
        [1.0, "a", [1], "x" * 1001, {}],
        [1.0, "a", [1], "text"],
    ],
)
def test_malformed_events_are_rejected(fields):
    with pytest.raises(BadPacket):
        decode_event(1, 1, msgpack.packb(fields))


def test_docs_list_all_event_kinds():
    from pathlib import Path

    chapter = (Path(__file__).parents[2] / "protocol" / "21-history.md").read_text()
    rows = [line.split("|")[1] for line in chapter.splitlines() if line.startswith("| ")]
    assert {kind.value for kind in EventKind} <= {word.strip() for row in rows for word in row.split(",")}
