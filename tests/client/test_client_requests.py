"""Native requests agree across the daemon's table, the protocol chapter and both clients.

Their result types can be imported.
"""

import inspect
import pydoc
import re
import subprocess
import sys
import typing
from collections.abc import Callable, Iterator
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import Any

import pytest

import totemd.client
from totemd.client import Client, Group, blocking, records
from totemd.client.blocking import BlockingClient, BlockingGroup
from totemd.client.requests import Request, config_rotate_key
from totemd.ipc.native.requests import REQUESTS
from worlds.node_world import World

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]

CHAPTER = (Path(__file__).parents[2] / "protocol" / "08-native-socket.md").read_text()

OTHER_NAMES = {
    "votes": "set_votes",  # "votes" alone would read as a getter
    "cpg_join": "join",  # returns a group object, which has the other operations
}
NO_METHOD = {
    **dict.fromkeys(
        ("ask", "stop_intent", "task_begin", "task_update", "task_get"), "only the management operations send it"
    ),
    "question_take": "only the service runner sends it",
    "question_answer": "only the service runner sends it",
    "authenticate": "it holds for one connection only, and clients may reconnect",
    "cpg_leave": "the end of a group's `with`",
    "cpg_multicast": "Group.multicast and Group.post",
    "cluster_revoke_later": "only the operation that revokes tickets sends it",
    "config_renew_keys": "config_rotate_key sends it by default",
    "cluster_shutdown": "only `totemctl cluster shutdown` sends it",
    "history_note": "only the file store and the service runner send it",
    "lease_poll": "only the service runner and leader elections send it",
    "presence_watch": "only the file store sends it",
    "presence_confirm": "only the file store sends it",
    "quorum_lease": "only the file store sends it",
    "replicas_report": "only the file store sends it",
    "token_announce": "only the HTTP API's operations send it",
    "token_export": "only `totemctl cluster backup` sends it",
    "witness_report": "only the file store sends it",
    "untrack": "the end of a subscription's `with`",
}
SUBSCRIBING = ("track", "join", "cmap_track", "history_track")
"""Methods whose events each client delivers, and documents, differently."""

METHODS = [OTHER_NAMES.get(name, name) for name in REQUESTS if name not in NO_METHOD]
EVENTS_FOR_OTHERS = {
    "ready": "the clients ask again by themselves",
    "closing": "it becomes the exception CutOff",
    "keepalive": "its absence becomes an inquorate QuorumStatus",
    "fragment": "only programs on corosync's library send in parts",
}


def rows(title: str) -> dict[str, list[str]]:
    """Return the rows, keyed by first cell, of the chapter's table whose first column is headed `title`."""
    (table,) = re.findall(rf"^\| {title} \|.*\n\|[-|]+\n((?:\|.*\n)+)", CHAPTER, re.MULTILINE)
    cells = [[cell.strip() for cell in line.strip("|").split("|")] for line in table.splitlines()]
    return {first: others for first, *others in cells}


def test_docs_list_all_requests_with_their_arguments() -> None:
    written = {name: re.findall(r"(\w+)(\??)(?: \((.*?)\))?", cells[0]) for name, cells in rows("request").items()}
    assert list(written) == list(REQUESTS), "the chapter's table has a row for each request, in the order of the code's"
    for name, request in REQUESTS.items():
        assert [(word, not mark) for word, mark, _ in written[name]] == [
            (argument.name, argument.required) for argument in request.arguments
        ], name
        for argument, (_, _, said) in zip(request.arguments, written[name], strict=True):
            if said and argument.default is not None:
                assert said.startswith(str(argument.default).lower()), (name, argument.name)


def test_docs_list_the_administrative_requests() -> None:
    (said,) = re.findall(r"this: the requests (.*?); and\s+changes", CHAPTER, re.DOTALL)
    patterns = [word.replace("*", r"\w+") for word in re.findall(r"`([\w*]+)`", said)]
    assert [name for name, request in REQUESTS.items() if request.administrative] == [
        name for name in REQUESTS if any(re.fullmatch(pattern, name) for pattern in patterns)
    ]


def test_docs_list_the_read_only_requests() -> None:
    (said,) = re.findall(r"They may\s+send (.*?), and by\s+corosync's", CHAPTER, re.DOTALL)
    assert {name for name, request in REQUESTS.items() if request.for_readers} == set(re.findall(r"`(\w+)`", said))


def test_clients_know_all_documented_events() -> None:
    assert set(rows("event")) - set(EVENTS_FOR_OTHERS) == set(records._EVENTS)


def keys_in(answer: object) -> set[str]:
    """Return the keys of all maps in `answer`, recursively."""
    if isinstance(answer, dict):
        return set(answer).union(*map(keys_in, answer.values()))
    return set().union(*map(keys_in, answer)) if isinstance(answer, list) else set()


def test_docs_list_all_status_keys() -> None:
    world = World(1)
    world.start(1)
    world.run(2.0)
    node = world.lives[1].node
    for name, answer in (("status", node.status()), ("nodes", node.nodes())):
        assert keys_in(answer) <= set(re.findall(r"\w+", rows("request")[name][1])), name


@pytest.mark.parametrize("name", METHODS)
def test_both_clients_have_a_method_for_each_request(name: str) -> None:
    awaited, answered = getattr(Client, name), getattr(BlockingClient, name)
    ours, theirs = inspect.signature(awaited), inspect.signature(answered)
    # A trio program has cancel scopes instead.
    parameters = [parameter for parameter in theirs.parameters.values() if parameter.name != "timeout_s"]
    assert list(ours.parameters.values()) == parameters
    assert inspect.getdoc(awaited)
    if name not in SUBSCRIBING:
        assert ours.return_annotation == theirs.return_annotation
        assert inspect.getdoc(awaited) == inspect.getdoc(answered)
        assert inspect.iscoroutinefunction(awaited)


class Sent(Exception):
    """Raised in place of sending."""

    def __init__(self, request: Request[Any]) -> None:
        self.request = request


class Mute(BlockingClient):
    """A blocking client without a connection, which raises `Sent` for each request."""

    def __init__(self) -> None:
        pass

    def call(self, request: Request[Any], *_: object, **__: object) -> Any:
        raise Sent(request)


class MuteTrio(Client):
    """The async equivalent of `Mute`."""

    def __init__(self) -> None:
        pass

    async def call(self, request: Request[Any]) -> Any:
        raise Sent(request)


def sent_by(method: Callable[..., Any]) -> Request[Any]:
    """Return the request that a client method builds when given all its arguments."""
    given = inspect.signature(method).parameters.values()
    places = [1 for parameter in given if parameter.kind is not parameter.KEYWORD_ONLY]
    named = {parameter.name: 1 for parameter in given if parameter.kind is parameter.KEYWORD_ONLY}
    with pytest.raises(Sent) as sent:
        method(*places, **named).send(None)
    return sent.value.request


@pytest.mark.parametrize("name", [name for name in METHODS if name not in (*SUBSCRIBING, "config_rotate_key")])
def test_methods_send_the_arguments_in_the_request_table(name: str, monkeypatch) -> None:
    monkeypatch.setattr("os.urandom", bytes)
    request = sent_by(getattr(Mute(), name))
    assert repr(sent_by(getattr(MuteTrio(), name))) == repr(request)
    assert OTHER_NAMES.get(request.do, request.do) == name
    known = {argument.name: argument.required for argument in REQUESTS[request.do].arguments}
    assert {word for word, required in known.items() if required} <= set(request.arguments) <= set(known)


@pytest.mark.parametrize(("cluster_key_only", "name"), [(False, "config_renew_keys"), (True, "config_rotate_key")])
def test_a_rotation_sends_one_of_two_requests(cluster_key_only: bool, name: str) -> None:
    request = config_rotate_key(cluster_key_only=cluster_key_only)
    assert request.do == name
    assert set(request.arguments) == {argument.name for argument in REQUESTS[name].arguments}


def classes_in(kind: Any) -> Iterator[type]:
    """Return the totemd classes that an annotation refers to, including those in record fields."""
    if typing.get_origin(kind) is not None:
        for part in (typing.get_origin(kind), *typing.get_args(kind)):
            yield from classes_in(part)
    if isinstance(kind, type) and kind.__module__.startswith("totemd."):
        yield kind
        if is_dataclass(kind):
            for hint in typing.get_type_hints(kind).values():
                yield from classes_in(hint)


def told() -> set[type]:
    """Return the classes used in return values and events."""
    returned = [
        inspect.signature(function).return_annotation
        for owner in (Client, Group, BlockingClient, BlockingGroup)
        for name, function in inspect.getmembers(owner, inspect.isfunction)
        if not name.startswith("_")
    ]
    events = [
        records.GroupEvent,
        records.TrackEvent,
        records.CmapEvent,
        records.WatchEvent,
        records.Event,
        records.Welcome,
    ]
    return {kind for annotation in [*returned, *events] for kind in classes_in(annotation)}


def test_result_types_are_exported() -> None:
    names = {kind.__name__ for kind in told()}
    assert {"Status", "NodeState", "RingId", "NodeReason", "BlockingGroup"} <= names
    assert names <= {*totemd.client.__all__, *blocking.__all__}


def test_docs_list_the_fields_of_all_result_types() -> None:
    words = set(re.findall(r"\w+", CHAPTER))
    sent = [kind for kind in told() if is_dataclass(kind) and kind is not records.DaemonRestarted]
    assert {(kind.__name__, field.name) for kind in sent for field in fields(kind) if field.name not in words} == set()


def test_every_exported_name_is_there() -> None:
    for module in (totemd.client, blocking):
        assert len(set(module.__all__)) == len(module.__all__)
        assert all(getattr(module, name) is not None for name in module.__all__)


@pytest.mark.slow
def test_help_shows_lazily_imported_names() -> None:
    """Runs in a fresh process, where no lazy import has happened yet."""
    script = "import totemd.client; help(totemd.client)"
    shown = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=True, timeout=60
    ).stdout
    assert "class Status(" in shown
    assert "async status(self) -> totemd.client.records.Status" in shown
    assert "Return the ring, its members, the votes and the quorum state, as this node sees them." in shown
    assert "the ring, its members, the votes" in pydoc.render_doc(BlockingClient.status)
