"""The file store's socket: requests, invalid input, clients that do not read, and permissions."""

import os
import re
import socket
import threading
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from fake_daemon import NODES, SILENCE, STATUS
from lonely_files import LonelyFiles, sealed_by
from totemd.client import files as file_requests
from totemd.client import open_files
from totemd.client._blocking_connection import connected
from totemd.client.blocking import BlockingConnection
from totemd.client.errors import CutOff, ProtocolError, Refused, TotemdClientError
from totemd.client.files import TOTEMD_FILES
from totemd.client.protocol import ClientProtocol
from totemd.client.requests import Request
from totemd.files.core import state
from totemd.files.core.errors import ERRNOS
from totemd.files.core.operation_bytes import checked_operation, decode_operation
from totemd.files.core.operations import Acquire, Change, Withdraw
from totemd.files.core.rights import Caller
from totemd.files.store import interface, outbox, server, store, watching
from totemd.files.store.arguments import STEP_ARGUMENTS, step_from
from totemd.files.store.interface import REQUESTS
from totemd.files.store.locks import requests as lock_requests
from totemd.files.store.reads import requests as read_requests
from totemd.ipc.native.arguments import BadRequest
from totemd.node.reporting.status import _protection
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.gate, pytest.mark.slow, pytest.mark.realtime]

CHAPTER = (Path(__file__).parents[3] / "protocol" / "20-files.md").read_text()

USER = Caller("alice", ("alice", "web"))


@pytest.fixture
def lonely(tmp_path):
    with LonelyFiles(tmp_path) as lonely:
        yield lonely


@pytest.fixture
def files(lonely):
    with open_files(lonely.socket) as files:
        yield files


@pytest.fixture
def as_user(lonely, monkeypatch):
    """Access the files as an unprivileged user."""
    monkeypatch.setattr(server, "peer_credentials", lambda _: (1000, 1000))
    monkeypatch.setattr(server, "caller_with", lambda uid, gid: USER)
    with open_files(lonely.socket) as files:
        yield files
        monkeypatch.undo()


def connect(lonely):
    return connected(BlockingConnection, lonely.socket, ClientProtocol("test", TOTEMD_FILES), 30.0)


def ask(client, name, /, **arguments):
    return client.call(Request(name, arguments, lambda value: value))


def refused(client, name, /, **arguments):
    with pytest.raises(Refused) as caught:
        ask(client, name, **arguments)
    return caught.value


# Invalid requests


def rows(title):
    """Return the protocol chapter's table whose first column is headed `title`."""
    (table,) = re.findall(rf"^\| {title} \|.*\n\|[-|]+\n((?:\|.*\n)+)", CHAPTER, re.MULTILINE)
    return dict(re.findall(r"^\| (\w+) \|(.*)\|$", table, re.MULTILINE))


def arguments_of(words):
    return [(name, not mark) for name, mark in re.findall(r"(\w+)(\??)", words)]


def test_docs_list_all_requests_and_steps():
    table = {name: request.arguments for name, request in REQUESTS.items()}
    for written, known in ((rows("request"), table), (rows("do"), STEP_ARGUMENTS)):
        assert {name: arguments_of(words) for name, words in written.items()} == {
            name: [(argument.name, argument.required) for argument in arguments] for name, arguments in known.items()
        }


@pytest.mark.parametrize("name", REQUESTS)
def test_an_argument_that_is_not_known_is_refused(name, files):
    found = refused(files, name, patth="/a")
    assert found.code == "bad_request"
    assert "patth" in found.message or "is missing" in found.message


def test_a_typing_mistake_never_passes_silently(files):
    step = {"do": "put", "path": "/a", "data": b"", "if_versoin": 3}
    assert 'did you mean "if_version"?' in refused(files, "files_change", steps=[step]).message
    assert 'did you mean "remove"?' in refused(files, "files_change", steps=[{"do": "remov", "path": "/a"}]).message
    assert 'did you mean "files_list"?' in refused(files, "files_lst").message
    assert files.list() == ()


values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats()
    | st.text(max_size=5)
    | st.binary(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=5,
)
words = st.sampled_from(sorted({argument.name for request in REQUESTS.values() for argument in request.arguments}))
usual = st.sampled_from(["/", "/a", "/a/b", "", ".", "/\0", "x" * 300, 0, 1, 10**12, 0.1, [], [{"do": "put"}], True])


def answer_to(client, name, arguments):
    """Send a request; return its error code, or "" on success."""
    try:
        ask(client, name, **arguments)
    except Refused as error:
        return error.code
    return ""


@settings(max_examples=200, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(name=st.sampled_from(sorted(REQUESTS)), arguments=st.dictionaries(words, values | usual, max_size=4))
@example(name="files_barrier", arguments={"timeout_s": -10})
def test_garbage_gets_an_error_reply_and_does_no_harm(files, name, arguments):
    arguments.pop("wait_s", None)
    assert answer_to(files, name, arguments) in ("", "bad_request", *ERRNOS)
    assert files.status()["writable"]


@pytest.mark.parametrize(
    "frame",
    [{"id": "x", "do": "files_status"}, {"id": 1, "do": "files_status", "with": 5}, {"id": 1}, {"do": 5, "id": 1}, {}],
)
def test_a_frame_that_is_no_request_is_answered(lonely, frame):
    client = connect(lonely)
    client._send(server.encode_frame(frame))
    client._awaited.update((0, 1))
    assert client._wait(lambda: client._replies, 30.0)
    (reply,) = client._replies.values()
    assert reply.error.code == "bad_request"


def test_another_protocol_is_rejected_and_disconnected(lonely, files):
    with socket.socket(socket.AF_UNIX) as stranger:
        stranger.connect(str(lonely.socket))
        stranger.sendall(b"GET / HTTP/1.1\r\n\r\n")
        assert b"bad_frame" in stranger.recv(1000)
        assert stranger.recv(1000) == b""
    with socket.socket(socket.AF_UNIX) as stranger:
        stranger.connect(str(lonely.socket))
        stranger.sendall(server.encode_frame({"do": "files_status", "id": 1}))
        assert b"the first frame must be a hello" in stranger.recv(1000)
    assert files.status()["writable"]


steps = st.one_of(
    *(
        st.fixed_dictionaries(
            {"do": st.just(what)},
            optional={argument.name: values | usual for argument in arguments},
        )
        for what, arguments in STEP_ARGUMENTS.items()
    )
)


@settings(max_examples=500)
@given(steps, st.sampled_from([USER, Caller("root", ("root",))]))
def test_accepted_changes_decode_on_all_replicas(given, caller):
    try:
        change = Change((step_from(given, 1),), caller)
    except BadRequest:
        return
    assert decode_operation(checked_operation(change)[0]) == change


def test_an_internal_error_closes_one_connection_and_is_logged(lonely, files, monkeypatch):
    monkeypatch.setattr(read_requests, "entry_map", lambda *_: 1 / 0)
    files.put("/a", b"")
    with pytest.raises(TotemdClientError):
        files.stat("/a")
    monkeypatch.undo()
    assert files.stat("/a").size == 0
    assert [severity for severity, text in lonely.said if "ZeroDivisionError" in text] == ["error"]


def test_an_error_in_a_watcher_does_not_stop_the_store(lonely, files):
    lonely.store.followers.append(lambda _: 1 / 0)
    files.put("/a", b"")
    assert files.stat("/a").size == 0
    assert [severity for severity, text in lonely.said if "ZeroDivisionError" in text] == ["error"]


# Clients that do not read


def test_a_slow_reader_gets_all_replies_and_blocks_nobody(lonely, files):
    content = bytes(1024 * 1024)
    files.put("/large", content)
    idle = connect(lonely)
    asked = [idle._protocol.request(Request("files_get", {"path": "/large"}, None)) for _ in range(200)]
    idle._awaited.update(ident for ident, _ in asked)
    idle._send(b"".join(frame for _, frame in asked))
    for number in range(10):
        files.put("/small", b"%d" % number)
    assert idle._wait(lambda: len(idle._replies) == len(asked), 30.0)
    assert all(reply.value["data"] == content for reply in idle._replies.values())


def test_trailing_garbage_does_not_corrupt_earlier_replies(lonely, files):
    files.put("/large", bytes(1024 * 1024))
    client = connect(lonely)
    frames = [client._protocol.request(Request("files_get", {"path": "/large"}, None))[1] for _ in range(10)]
    client._awaited.update(range(1, 11))
    client._send(b"".join(frames) + b"nonsense")
    with pytest.raises(TotemdClientError, match=r"bad_frame|closed the connection"):
        client._wait(lambda: len(client._replies) > 10, 30.0)
    assert not [text for severity, text in lonely.said if severity == "error"]


def test_a_watcher_that_falls_behind_is_told_to_reread(lonely, files, monkeypatch):
    monkeypatch.setattr(outbox, "EVENTS_BYTES_MAX", 2000)
    waiting = outbox.Outbox()
    versions = count(1)
    lost = outbox.Subscription(7, lambda: {"what": "all", "version": next(versions)})
    for _ in range(100):
        waiting.tell(lost, {"what": "put"}, 10)
    waiting.answer(b"an answer")

    async def read():
        return [await waiting.take(), await waiting.take()]

    told, answer = trio.run(read)
    assert b"all" in told[0]
    assert answer == (b"an answer", True)


def begin(client, name, /, **arguments):
    """Send a request without waiting for the reply; return its id."""
    ident, frame = client._protocol.request(Request(name, arguments, None))
    client._awaited.add(ident)
    client._send(frame)
    return ident


def test_pending_requests_of_an_ordinary_user_are_bounded(lonely, files, as_user):
    files.put("/a", b"", mode=0o666)
    files.set_rights("/a", owner="alice")
    client = connect(lonely)
    steps = [{"do": "put", "path": "/a", "data": bytes(server.LARGE_BYTES)}]
    asked = [begin(client, "files_change", steps=steps), begin(client, "files_status")]
    assert client._wait(lambda: len(client._replies) == 2, 30.0)
    assert list(client._replies) == asked


def test_a_hung_daemon_is_sent_no_more_changes(lonely, files):
    content, taken, has_all = b"content" * 300, [], threading.Event()

    def hang(_connection, _ident, arguments):
        taken.append(arguments["data"])
        if b"the last word" in arguments["data"]:
            has_all.set()
        return SILENCE

    lonely.daemon.handlers["cpg_multicast"] = hang
    change = {"steps": [{"do": "put", "path": "/a", "data": content}], "timeout_s": 0}
    # The first change is in flight; the others wait in the store until they time out.
    assert [answer_to(files, "files_change", change) for _ in range(3)] == ["open", "busy", "busy"]
    files.call(file_requests.say("the last word"))
    assert has_all.wait(30)
    # Besides changes, the store multicasts its disk progress whenever a write completes.
    assert sum(message.count(content) for message in taken) == 1


# Data larger than a frame


names = st.text("ab-.0é", min_size=1, max_size=3).filter(lambda name: name.strip("."))


@settings(max_examples=30, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(paths=st.sets(st.lists(names, min_size=1, max_size=4).map(tuple), max_size=12), size=st.integers(1, 5))
def test_a_paginated_list_is_complete(files, paths, size):
    directories = sorted({path[:depth] for path in paths for depth in range(1, len(path) + 1)})
    wanted = ["/" + "/".join(path) for path in directories]
    if wanted:
        files.change([{"do": "directory", "path": path} for path in wanted])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(read_requests, "PART_ENTRIES", size)
        assert [entry.path for entry in files.list(whole=True)] == wanted
        assert [entry.path for entry in files.list()] == [path for path in wanted if path.count("/") == 1]
    for entry in files.list():
        files.remove(entry.path, whole=True)


def test_export_is_a_consistent_snapshot(files, monkeypatch):
    monkeypatch.setattr(read_requests, "PART_BYTES", 1)
    files.change(
        [
            {"do": "put", "path": "/x", "data": b"old"},
            {"do": "directory", "path": "/b"},
            {"do": "directory", "path": "/b/c"},
            {"do": "link", "path": "/b/l", "to": "c"},
            {"do": "rename", "path": "/x", "to": "/b/c/x"},
            {"do": "directory", "path": "/a"},
            {"do": "rename", "path": "/b", "to": "/a/b"},
        ]
    )
    found = files.copy()
    first = next(found)
    assert (first.path, first.kind) == ("/", "directory")
    files.put("/a/b/c/x", b"new")
    files.remove("/a", whole=True)
    assert [(entry.path, entry.to, entry.data) for entry in found] == [
        ("/a", None, None),
        ("/a/b", None, None),
        ("/a/b/c", None, None),
        ("/a/b/l", "c", None),
        ("/a/b/c/x", None, b"old"),
    ]


# Permissions


def test_ordinary_users_do_not_learn_what_they_may_not_see(files, as_user):
    files.change(
        [
            {"do": "directory", "path": "/secret", "mode": 0o700},
            {"do": "put", "path": "/secret/there", "data": b"x"},
            {"do": "directory", "path": "/drop", "mode": 0o711},
            {"do": "put", "path": "/drop/named", "data": b"x"},
            {"do": "put", "path": "/own", "data": b"x", "mode": 0o600},
        ]
    )
    calls = [
        as_user.stat,
        as_user.get,
        as_user.list,
        as_user.remove,
        lambda path: as_user.put(path, b""),
        lambda path: as_user.rename(path, "/x"),
        lambda path: as_user.rename("/own", path),
        lambda path: as_user.set_rights(path, mode=0),
        lambda path: as_user.make_directory(path, may_exist=True),
        lambda path: as_user.make_link(path, "x"),
    ]
    for call in calls:
        for path in ("/secret/there", "/secret/not"):
            with pytest.raises(Refused) as caught:
                call(path)
            assert (caught.value.code, caught.value.message) == ("access", "alice may not enter /secret")
    assert as_user.get("/drop/named").data == b"x"
    # Idents are versions, which anybody can guess.
    ident = files.stat("/drop/named").ident
    for call in (as_user.stat, as_user.get, partial(as_user.set_rights, mode=0)):
        with pytest.raises(Refused, match="may not read and enter /drop"):
            call(ident)
    assert as_user.stat(files.stat("/own").ident).path == "/own"
    assert [entry.path for entry in as_user.list(whole=True)] == ["/drop", "/own", "/secret"]
    with pytest.raises(Refused, match="may not read"):
        as_user.get("/own")
    for name in ("files_copy", "files_old", "files_limits", "files_forget"):
        needed = {
            argument.name: 1 if argument.name == "nodeid" else "/"
            for argument in REQUESTS[name].arguments
            if argument.required
        }
        assert refused(as_user, name, **needed).code == "access"


def test_only_root_may_act_for_other_users(files, as_user):
    files.make_directory("/shared", mode=0o777)
    files.put("/secret", b"")
    for_bob = {"caller": ["bob", "staff", "web"]}
    ask(files, "files_change", steps=[{"do": "directory", "path": "/shared/bobs"}], **for_bob)
    found = files.stat("/shared/bobs")
    assert (found.owner, found.group) == ("bob", "staff")
    taken = [{"do": "rename", "path": "/secret", "to": "/shared/bobs/secret"}]
    assert refused(files, "files_change", steps=taken, **for_bob).code == "access"
    assert refused(as_user, "files_change", steps=taken, caller=["root", "root"]).code == "access"


def test_ordinary_users_get_events_only_for_visible_paths(files, as_user):
    files.make_directory("/secret", mode=0o700)
    files.make_directory("/open")
    with as_user.watch("/") as all_, as_user.watch("/secret/x") as secret:
        files.put("/secret/x", b"")
        files.put("/open/a", b"")
        files.rename("/secret/x", "/open/x")
        files.rename("/open/a", "/secret/a")
        files.set_rights("/secret", mode=0o711)
        files.remove("/secret/a")
        files.remove("/secret", whole=True)
        told = [(change.what, change.path, change.to) for change in (all_.next_change(30) for _ in range(5))]
        assert told == [
            ("put", "/open/a", None),
            ("all", "/open/x", None),
            ("removed", "/open/a", None),
            ("rights", "/secret", None),
            ("removed", "/secret", None),
        ]
        assert [(change.what, change.path) for change in (secret.next_change(30) for _ in range(2))] == [
            ("all", "/secret/x"),
            ("removed", "/secret/x"),
        ]


def test_ordinary_users_have_locks_of_their_own(files, as_user):
    token = ask(files, "lock_acquire", name="web", lease_ms=3600000)["token"]
    with as_user.lock("alice/web") as own:
        assert [lock.name for lock in as_user.locks()] == ["alice/web"]
        assert [lock.name for lock in files.locks()] == ["alice/web", "web"]
        for name, arguments in (
            ("acquire", {"lease_ms": 5000}),
            ("renew", {"token": token}),
            ("release", {"token": token}),
        ):
            assert refused(as_user, f"lock_{name}", name="web", **arguments).code == "access"
        own.check()


def test_one_user_cannot_take_all_locks(files, as_user, monkeypatch):
    monkeypatch.setattr(lock_requests, "USER_LOCKS_MAX", 2)
    for name in ("alice/1", "alice/2"):
        assert ask(as_user, "lock_acquire", name=name, lease_ms=3600000)["token"]
    assert refused(as_user, "lock_acquire", name="alice/3", lease_ms=3600000).code == "full"
    assert refused(as_user, "lock_acquire", name="alice/2", lease_ms=3600000).code == "locked"
    assert ask(files, "lock_acquire", name="alice/3", lease_ms=3600000)["token"]


def test_a_client_can_watch_a_thousand_paths(lonely, as_user):
    for number in range(1000):
        ask(as_user, "files_watch", path=f"/tenants/{number}")
    assert refused(as_user, "files_watch").code == "busy"


def test_a_watch_through_deep_links_takes_little_of_the_index(lonely, files):
    deep = "/d" * 40
    files.change([{"do": "directory", "path": deep[:end]} for end in range(2, len(deep) + 1, 2)])
    files.make_link("/short", deep[1:])
    with files.watch("/short") as through_link, files.watch(deep) as direct:
        for watcher in lonely.store.commit_followers[0].__self__.watchers.values():
            assert sum(map(len, watcher.paths)) <= 32
        files.put("/elsewhere", b"")
        files.put("/d" * 35 + "/beside", b"")
        version = files.put(f"{deep}/file", b"")
        assert through_link.next_change(5).version == direct.next_change(5).version == version


@pytest.mark.parametrize("limit", ["USER_SUBSCRIPTIONS_MAX", "USERS_SUBSCRIPTIONS_MAX"])
def test_users_cannot_take_all_watches(lonely, as_user, monkeypatch, limit):
    monkeypatch.setattr(interface, limit, 2)
    others = [connect(lonely), connect(lonely)]
    for client in others:
        ask(client, "files_watch")
    assert refused(as_user, "files_watch").code == "busy"
    others[0].close()
    wait_for("a watch to end", lambda: len(lonely.store.commit_followers[0].__self__.watchers) == 1)
    assert ask(as_user, "files_watch")["version"]


def test_one_user_cannot_take_all_connections(lonely, files, as_user, monkeypatch):
    monkeypatch.setattr(server, "USER_CONNECTIONS_MAX", 3)
    others = [connect(lonely), connect(lonely)]
    with pytest.raises(Refused, match="too many connections to totemd-files: refused a new one from uid 1000"):
        connect(lonely)
    usage = lonely.store.connection_usage()
    assert (usage.open, usage.limit, usage.users) == (3, 3, "uid 1000")
    others.pop().close()
    assert ask(others[0], "files_status")["writable"]


def test_a_leak_is_named_and_leaves_room_for_other_processes(tmp_path, monkeypatch):
    monkeypatch.setattr(server, "_room_for_connections", lambda: 20)
    with LonelyFiles(tmp_path) as lonely, ExitStack() as stack:

        def leak():
            for _ in range(21):
                stack.enter_context(open_files(lonely.socket, name="leak"))

        with pytest.raises(Refused, match=rf"the limit is 20; process {os.getpid()} \(.+\) holds 20"):
            leak()
        pids = count(2**30)
        monkeypatch.setattr(server, "peer_pid", lambda _: next(pids))
        with pytest.raises(Refused, match="36 connections are open"):
            leak()
        usage = lonely.store.connection_usage()
        assert (usage.open, usage.limit, usage.pid, usage.held) == (36, 20, os.getpid(), 20)
        monkeypatch.setattr("totemd.host.connection_holders._program", lambda _: "")
        assert lonely.store.connection_usage().program == "leak"
        stack.close()
        wait_for("the connections to close", lambda: not lonely.store.connection_usage().open, 30)


def test_secrets_require_an_encrypted_ring(files, tmp_path):
    with pytest.raises(Refused, match=r"turn on totem\.secauth"):
        files.make_directory("/private")
    (tmp_path / "sealed").mkdir()
    with LonelyFiles(tmp_path / "sealed", sealed=True) as lonely, open_files(lonely.socket) as sealed:
        sealed.make_directory("/private", may_exist=True)
        sealed.put("/private/key", b"x")
        assert sealed.stat("/private/key").mode == 0o600


def test_changes_over_the_limits_get_a_clear_error(files):
    with pytest.raises(Refused, match="at most 1000 steps, not 1001"):
        files.change([{"do": "directory", "path": f"/d{number}"} for number in range(1001)])
    with pytest.raises(Refused, match=r"too large: the limit is 1114112 bytes"):
        files.change([{"do": "put", "path": path, "data": bytes(600_000)} for path in "ab"])
    assert files.list() == ()


def test_a_hash_alone_does_not_count_as_encryption(tmp_path):
    lonely = LonelyFiles(tmp_path)
    lonely.daemon.on("status", {**STATUS, "configuration": sealed_by("sha256 alone")})
    with lonely, open_files(lonely.socket) as files, pytest.raises(Refused, match="crypto_cipher"):
        files.make_directory("/private")


def test_formerly_seen_nodes_are_not_listed(tmp_path):
    lonely = LonelyFiles(tmp_path)
    seen = {**NODES["nodes"][1], "name": None, "address": None}
    lonely.daemon.on("nodes", {"nodes": [NODES["nodes"][0], seen]})
    with lonely:
        assert lonely.store.replica._listed == {1}


# Watching


def test_a_watch_reports_only_matching_paths(files):
    files.make_directory("/web")
    with files.watch("/web/conf") as changes:
        files.put("/other", b"")
        files.put("/web/new", b"1")
        files.rename("/web/new", "/web/conf")
        files.rename("/web", "/away")
        files.rename("/away", "/web")
        files.remove("/web", whole=True)
        told = [changes.next_change(30).what for _ in range(4)]
    assert told == ["all", "removed", "all", "removed"]


def test_a_watch_from_a_version_on_misses_nothing(files, lonely):
    first = files.put("/a", b"")
    files.put("/b", b"")
    with files.watch(since=first) as changes:
        assert changes.next_change(30).path == "/b"
        lonely.stop()
        lonely.start()
        with open_files(lonely.socket) as again:
            again.put("/c", b"")
        assert changes.next_change(30).path == "/c"
    with files.watch("/x", since=1) as changes:
        assert changes.next_change(30).what == "all"


def test_a_large_change_is_reported_as_one_event(files, monkeypatch):
    monkeypatch.setattr(watching, "NOTIFICATIONS_MAX", 2)
    with files.watch() as changes:
        files.change([{"do": "put", "path": path, "data": b""} for path in ("/a", "/b")])
        files.change([{"do": "put", "path": path, "data": b""} for path in ("/a", "/b", "/c")])
        files.put("/d", b"")
        told = [(change.what, change.path) for change in (changes.next_change(30) for _ in range(4))]
    assert told == [("put", "/a"), ("put", "/b"), ("all", "/"), ("put", "/d")]


def test_a_subscription_can_end(lonely, files):
    client = connect(lonely)
    ask(client, "files_watch", path="/")
    ask(client, "untrack", id=1)
    files.put("/a", b"")
    assert refused(client, "files_stat", path="/no").code == "not_found"
    assert not lonely.store.commit_followers[0].__self__.watchers


# Disconnection and shutdown


def test_a_lock_is_not_granted_to_a_disconnected_waiter(lonely, files):
    with files.lock("web", lease_s=3600):
        gone = connect(lonely)
        _, frame = gone._protocol.request(
            Request("lock_acquire", {"name": "web", "lease_ms": 3600000, "wait_s": 60}, None)
        )
        gone._send(frame)
        while not files.locks()[0].waiting:
            pass
        gone.close()
        while files.locks()[0].waiting:
            pass
    with files.lock("web"):
        pass


def test_a_waiter_gets_the_lock_once_the_replicas_agree(lonely, files):
    token = ask(files, "lock_acquire", name="web", lease_ms=3600000)["token"]
    waits = connect(lonely)
    ident = begin(waits, "lock_acquire", name="web", lease_ms=3600000, wait_s=60)
    while not files.locks()[0].waiting:
        pass
    ask(files, "lock_release", name="web", token=token)
    assert waits._wait(lambda: ident in waits._replies, 30.0)
    lock = lonely.store.state.locks.get("web")
    assert (lock.token, lock.renewals) == (waits._replies[ident].value["token"], 1)


def test_a_lock_with_an_unknown_outcome_is_released(lonely, files, monkeypatch):
    do = lonely.store.do

    async def unsure(operation, *rest):
        done = await do(operation, *rest)
        if isinstance(operation, Acquire):
            raise store.OutcomeUnknown("no answer", "x")
        return done

    monkeypatch.setattr(lonely.store, "do", unsure)
    assert refused(files, "lock_acquire", name="web", lease_ms=3600000).code == "open"
    assert files.locks() == ()


def test_cleanup_of_an_earlier_attempt_does_not_release_the_lock(lonely, files, monkeypatch):
    monkeypatch.setattr(lock_requests, "GIVE_UP_AGAIN_S", 0.01)
    do, asked = lonely.store.do, []

    async def unsure(operation, *rest):
        asked.append(type(operation))
        if asked.count(type(operation)) < {Acquire: 2, Withdraw: 20}.get(type(operation), 0):
            raise store.OutcomeUnknown("no answer", "x")
        return await do(operation, *rest)

    monkeypatch.setattr(lonely.store, "do", unsure)
    assert refused(files, "lock_acquire", name="web", lease_ms=3600000).code == "open"
    token = ask(files, "lock_acquire", name="web", lease_ms=3600000)["token"]
    while asked.count(Withdraw) < 20:
        pass
    files.barrier()
    assert [lock.token for lock in files.locks()] == [token]


def test_a_change_completes_after_its_client_disconnects(lonely, files):
    gone = connect(lonely)
    steps = [{"do": "put", "path": "/a", "data": b""}]
    with files.watch() as changes:
        gone._send(gone._protocol.request(Request("files_change", {"steps": steps}, None))[1])
        gone.close()
        assert changes.next_change(30).path == "/a"


def test_clients_are_notified_when_the_store_stops(lonely):
    client = connect(lonely)
    lonely.stop()
    with pytest.raises(CutOff, match="totemd-files is stopping"):
        ask(client, "files_status")


def test_without_quorum_changes_are_refused_and_only_stale_reads_work(lonely, files):
    files.put("/a", b"x")
    lonely.set_quorate(False)
    while files.status()["writable"]:
        pass
    for call in (partial(files.put, "/a", b"y"), files.barrier, partial(files.outcome, "00" * 8 + "-1"), files.list):
        with pytest.raises(Refused) as caught:
            call()
        assert caught.value.code == "no_quorum"
    assert files.get("/a", stale=True).data == b"x"


def test_outcome_of_a_change_can_be_queried(files, lonely):
    answer = ask(files, "files_change", steps=[{"do": "put", "path": "/a", "data": b""}])
    assert files.outcome(answer["name"]).state == "done"
    assert files.outcome(answer["name"]).version == answer["version"]
    life, _, number = answer["name"].partition("-")
    with pytest.raises(Refused):
        files.remove("/nothing")
    assert files.outcome(f"{life}-{int(number) + 3}").code == "not_found"
    assert files.outcome(f"{life}-{int(number) + 1000}").state == "unknown"
    assert refused(files, "files_outcome", name="x").code == "bad_request"


def test_outcome_of_the_first_change_expires_too(files, monkeypatch):
    monkeypatch.setattr(state, "OUTCOMES_MAX", 3)
    steps = [{"do": "put", "path": "/a", "data": b""}]
    names = [ask(files, "files_change", steps=steps)["name"] for _ in range(3)]
    assert names[0].endswith("-1")
    assert files.outcome(names[0]).state == "unknown"
    assert files.outcome(names[2]).state == "done"


def test_connection_errors_name_totemd_files(tmp_path):
    with pytest.raises(TotemdClientError, match=r"no totemd-files at .*: there is no such socket\. Start totemd-files"):
        open_files(tmp_path / "none")
    assert issubclass(ProtocolError, TotemdClientError)


def test_a_ring_with_a_hash_but_no_cipher_has_no_secrets(tmp_path):
    knet = SimpleNamespace(hash="sha256", cipher="none")
    suite = _protection(SimpleNamespace(seal=None, transport=SimpleNamespace(knet=knet)))
    assert suite == "sha256 alone", "released stores match this text"
    lonely = LonelyFiles(tmp_path / "hash")
    lonely.daemon.on("status", {**STATUS, "configuration": sealed_by(suite)})
    with lonely:
        assert not lonely.store.sealed
