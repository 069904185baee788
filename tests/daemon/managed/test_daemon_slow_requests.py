"""A slow request always gets a reply, whatever its outcome."""

from collections.abc import Callable
from itertools import product
from typing import Any, cast
from unittest.mock import Mock

import pytest
import trio

from totemd.admin.errors import CommandError
from totemd.admin.session import Session
from totemd.client import NotApplied, requests
from totemd.client.protocol import ClientProtocol
from totemd.daemon.managed.proposals import Proposer
from totemd.daemon.managed.slow_requests import answer
from totemd.errors import Code, MachineError, OperatorError, ServiceError
from totemd.ipc.native.cluster_requests import Answer
from totemd.ipc.native.frames import encode_frame
from totemd.managed.change import Change
from totemd.managed.removal import NodeRuns
from totemd.services.changes.api import Outcome, OutcomeDone
from totemd.services.changes.proposals import CLIENT_DISCONNECTED
from worlds.ipc_world import HELLO, Client, World

pytestmark = [pytest.mark.trio, pytest.mark.realtime]


class Node:
    def set_time(self, now: float) -> None:
        self.now = now


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (ServiceError(Code.NO_RESOURCES, "no quorum"), Code.NO_RESOURCES),
        (NodeRuns("it runs"), Code.EXIST),
        (OperatorError("wrong"), Code.FAILED_OPERATION),
        (MachineError("the disk is full"), Code.FAILED_OPERATION),
    ],
)
async def test_a_failure_is_returned_as_an_error_reply(error: Exception, code: Code) -> None:
    answers: list[Any] = []

    async def work() -> dict[str, object]:
        raise error

    await answer(cast("Any", Node()), lambda: answers.append("pumped"), work, answers.append)
    assert answers[1:] == ["pumped"]
    assert isinstance(answers[0], ServiceError)
    assert (answers[0].code, str(answers[0])) == (code, str(error))


async def test_success() -> None:
    answers: list[Any] = []

    async def work() -> dict[str, object]:
        return {"version": 3}

    await answer(cast("Any", Node()), lambda: None, work, answers.append)
    assert answers == [{"version": 3}]


async def test_a_queued_change_is_dropped_when_its_client_disconnects() -> None:
    """The request stops there and proposes no further change."""
    answers: list[Any] = []
    gone: list[Any] = []

    class Changes:
        proposed = 0

        def current(self) -> Change:
            return Change(bytes(16), "create", 1, 1, "text")

        def propose(self, change: Change, done: OutcomeDone) -> None:
            self.proposed += 1
            self.done = done
            trio.lowlevel.current_trio_token().run_sync_soon(lambda: gone[0]())

        def drop(self, ident: bytes) -> None:
            self.done(Outcome(False, why=CLIENT_DISCONNECTED))

    class Waiting(Answer):
        def __init__(self) -> None:
            pass

        def __call__(self, result: object) -> None:
            answers.append(result)

        def when_gone(self, end: Callable[[], None]) -> None:
            gone.append(end)

    changes = Changes()
    node = cast("Any", Node())
    node.nodeid = 1
    proposer = Proposer(node, cast("Any", changes), lambda: None, None)

    async def work() -> dict[str, object]:
        outcomes = [await proposer.propose("leave", lambda base: base.text, who="me", what="leave") for _ in range(2)]
        return {"why": [outcome.why for outcome in outcomes]}

    with trio.fail_after(5):
        await answer(node, lambda: None, work, Waiting())
    assert answers == [{"why": [CLIENT_DISCONNECTED, CLIENT_DISCONNECTED]}]
    assert changes.proposed == 1


REJECTED = Outcome(False)
STEPS = [Outcome(True, 2), Outcome(False, undecided=True), REJECTED]


@pytest.mark.parametrize("steps", [steps for count in range(3) for steps in product(STEPS, repeat=count)])
async def test_a_failed_request_is_not_applied_only_if_all_its_changes_were_rejected(steps):
    outcomes, node = iter(steps), Mock(nodeid=1)
    base = Change(bytes(16), "create", 1, 1, "text")
    proposer = Proposer(node, Mock(current=lambda: base, propose=lambda _, done: done(next(outcomes))), Mock(), None)

    async def work():
        for _ in steps:
            await proposer.propose("leave", lambda base: base.text, who="me", what="leave")
        raise ServiceError(Code.NO_RESOURCES, "no quorum")

    client, protocol = Client(World()), ClientProtocol("test")
    client.send_bytes(encode_frame(HELLO))
    await answer(node, Mock(), work, Answer(client.session, 1))
    protocol.append(b"".join(map(encode_frame, client.take())))
    *_, reply = iter(protocol.take, None)
    is_void = all(step is REJECTED for step in steps)
    assert (reply.error.code, isinstance(reply.error, NotApplied)) == ("no_resources", is_void)

    session = Session(token=None)
    session.daemon = Mock(call=Mock(side_effect=reply.error))
    with pytest.raises(CommandError, match="no quorum") as raised:
        session.ask(requests.cluster_leave())
    assert (raised.value.code, raised.value.exit_status) == ("no_resources" if is_void else "open", 2)
