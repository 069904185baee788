"""A slow request always gets a reply, whatever its outcome."""

from collections.abc import Callable
from typing import Any, cast

import pytest
import trio

from totemd.daemon.managed.proposals import Proposer
from totemd.daemon.managed.slow_requests import answer
from totemd.errors import Code, MachineError, OperatorError, ServiceError
from totemd.ipc.native.cluster_requests import Answer
from totemd.managed.change import Change
from totemd.managed.removal import NodeRuns
from totemd.services.changes.api import Outcome, OutcomeDone
from totemd.services.changes.proposals import CLIENT_DISCONNECTED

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
