"""When a change id is free again, and what counts as the same request. The daemon is simulated."""

from contextlib import nullcontext, suppress
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from starlette.requests import Request as HttpRequest

from totemd.admin.background import BackgroundCall
from totemd.cli.ctl import build_parser
from totemd.client import blocking
from totemd.client.errors import Refused
from totemd.client.protocol import ClientProtocol
from totemd.client.requests import Request
from totemd.ipc.native.frames import encode_frame
from totemd.presentation.terminal.once import Once
from totemd.web.api.tasks import Tasks
from worlds.detector_world import formed
from worlds.ipc_world import HELLO, Client


class Connection:
    def __init__(self, world):
        self.world, self.protocol = world, ClientProtocol("test")
        self.client = Client(SimpleNamespace(services=world.lives[1].node.api))
        self.exchange(encode_frame(HELLO))

    def exchange(self, data):
        self.world.lives[1].call(lambda: self.client.send_bytes(data))
        self.world.run(1)
        self.protocol.append(b"".join(map(encode_frame, self.client.take())))
        return list(iter(self.protocol.take, None))

    def call(self, request, timeout_s=None):
        (reply,) = self.exchange(self.protocol.request(request)[1])
        if reply.error:
            raise reply.error
        return request.decode(reply.value)


@pytest.fixture
def world(monkeypatch):
    world = formed(1)
    monkeypatch.setattr(blocking, "connect", lambda *_, **__: nullcontext(Connection(world)))
    return world


def totemctl(command, *words):
    words = ["--change-id", "k", *words]
    arguments = build_parser(words).parse_args(words)
    arguments.first_word = words[2]
    return Once(arguments, words).run(command)


@pytest.mark.parametrize("way", ["http", "totemctl"])
@pytest.mark.parametrize(
    ("do", "given", "changes"),
    [
        ("status", {}, False),
        ("kill", {"nodeid": 9}, False),
        ("cmap_set", {"key": "a.b", "type": "u8", "value": 1}, True),
    ],
)
def test_an_id_is_freed_only_if_nothing_has_changed(world, way, do, given, changes):
    runs = []

    def act(*_):
        runs.append(do)
        with suppress(Refused):
            BackgroundCall(lambda: Connection(world).call(Request(do, given, repr))).result()
        raise Refused("no_quorum", "no quorum")

    for _ in range(2):
        if way == "http":
            operation = Mock(method="POST", path="/x", timeout_s=60)
            request = HttpRequest({"type": "http", "headers": [(b"idempotency-key", b"k")]})
            call = operation, Mock(secret=lambda: None), request, {}, None, lambda *_: trio.to_thread.run_sync(act)
            assert trio.run(Tasks(None).run_once, *call).status_code == (504 if changes else 503)
        else:
            with pytest.raises(Exception, match="no quorum"):
                totemctl(act, "reload")
    assert len(runs) == (1 if changes else 2)


@pytest.mark.parametrize("program", ["-- mysql", "mysql", "--wait 1 -- mysql"])
def test_a_repeat_may_change_our_socket_but_not_that_of_a_wrapped_program(world, program):
    command = Mock(return_value=0)
    for ours in ("/a", "/b"):
        assert totemctl(command, "lock", "--socket", ours, "db", *program.split(), "--socket", "/first") == 0
    with pytest.raises(Refused, match="different request"):
        totemctl(command, "lock", "db", *program.split(), "--socket", "/second")
    command.assert_called_once()


@pytest.mark.parametrize("words", ["files put /a", "files import", "cluster config apply"])
def test_a_repeat_with_other_content_is_refused(world, tmp_path, words):
    file, command = tmp_path / "input", Mock(return_value=0)
    file.write_text("1")
    assert [totemctl(command, *words.split(), str(file)) for _ in range(2)] == [0, 0]
    file.write_text("2")
    with pytest.raises(Refused, match="different request"):
        totemctl(command, *words.split(), str(file))
    command.assert_called_once()
