"""The requests about the cluster's history."""

import pytest

from worlds.histories import Histories
from worlds.ipc_world import World


@pytest.fixture
def world():
    world = World()
    world.services.history = Histories((1,)).nodes[1]
    return world


def test_events_are_queried_and_tracked(world):
    client, history = world.client(), world.services.history
    history.note("started", "node 1 started", (1,), {"first": True})
    (event,) = client.ok("history")["events"]
    assert event == {
        "node": 1, "number": 1, "time": 0.0, "kind": "started", "nodes": [1], "text": "node 1 started",
        "details": {"first": True},
    }  # fmt: skip
    assert client.ok("history_track") == {}
    ident = client.last_ident
    history.note("warning", "look out", (2, 3))
    (told,) = client.take()
    assert (told["event"], told["of"], told["data"]["text"]) == ("history", ident, "look out")
    assert [event["number"] for event in client.ok("history", nodes="3, 4", kinds="warning,started")["events"]] == [2]
    assert client.ok("history", until=5, since=0.5)["events"] == []
    client.ok("untrack", id=ident)
    history.note("warning", "nobody hears it")
    assert client.take() == []


@pytest.mark.parametrize(
    "given",
    [{"nodes": "a"}, {"nodes": "0"}, {"since": -1}, {"since": "now"}, {"limit": 0}, {"limit": 1001}, {"kinds": 5}],
)
def test_wrong_arguments_are_named(world, given):
    code, text = world.client().refused("history", **given)
    assert code == "bad_request"
    assert next(iter(given)) in text


@pytest.mark.parametrize(
    "kind", ["file_rescued", *map("service_{}".format, ("started", "stopped", "failed", "blocked"))]
)
def test_a_client_may_not_record_the_daemons_kinds_of_event(world, kind):
    client = world.client()
    assert client.ok("history_note", kind=kind, text="could not commit /f") == {}
    assert client.refused("history_note", kind="quorum_lost", text="forged")[0] == "bad_request"
    (event,) = client.ok("history")["events"]
    assert (event["kind"], event["nodes"], event["text"]) == (kind, [1], "node 1 could not commit /f")
    client.ok("history_note", kind=kind, text="any words", service="web")
    assert [each["details"] for each in client.ok("history")["events"]] == [
        {"mentions": [[0, 6, 1]]},
        {"service": "web", "mentions": [[0, 6, 1]]},
    ]


def test_a_node_without_history_replies_not_supported():
    client = World().client()
    assert client.refused("history")[0] == client.refused("history_track")[0] == "not_supported"


def test_a_disconnected_client_is_unsubscribed(world):
    client = world.client()
    client.ok("history_track")
    client.session.closed()
    assert world.services.history._listeners == []
