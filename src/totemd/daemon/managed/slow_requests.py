"""Runs each long-running client request in its own task, and replies with the result or the error."""

from collections.abc import Awaitable, Callable, Mapping
from contextvars import ContextVar
from typing import Final

import trio

from totemd.errors import Code, MachineError, OperatorError, ServiceError
from totemd.host.shortage.failures import SHORTAGES, lacking
from totemd.ipc.native.cluster_requests import Answer, Done
from totemd.managed.removal import NodeRuns
from totemd.node import Node

type Work = Callable[[], Awaitable[Mapping[str, object]]]


class Client:
    """The connection state of a client that is waiting for the reply to a long-running request."""

    def __init__(self) -> None:
        self.gone = False
        self.when_gone: Callable[[], None] | None = None
        """Callback for when the client disconnects."""
        self.may_have_changed = False

    def leave(self) -> None:
        """Record that the client has disconnected before its request finished, and run the disconnect callback."""
        self.gone = True
        if self.when_gone is not None:
            self.when_gone()


CLIENT: Final[ContextVar[Client | None]] = ContextVar("client", default=None)
"""A context variable with the client whose request the current task is handling; None in the daemon's own tasks."""


def note_effect() -> None:
    """Record that the current request has changed something, or still may, even if it fails later."""
    if client := CLIENT.get():
        client.may_have_changed = True


async def answer(node: Node, pump: Callable[[], None], work: Work, done: Done) -> None:
    """Run the long-running client request `work`, and pass its result or error to the callback `done`.

    Then call `pump`, which flushes the daemon's pending output.
    """
    # An error that escaped from this task would stop the daemon.
    client = Client()
    CLIENT.set(client)
    if isinstance(done, Answer):
        done.when_gone(client.leave)
    try:
        result: Mapping[str, object] | ServiceError = await work()
    except ServiceError as error:
        result = error
    except NodeRuns as error:
        result = ServiceError(Code.EXIST, str(error))
    except (OperatorError, MachineError) as error:
        result = ServiceError(Code.FAILED_OPERATION, str(error))
    except Exception as error:
        if not SHORTAGES.explain(error):
            raise
        result = ServiceError(Code.FAILED_OPERATION, f"this node is short of {lacking(error)}")
    if isinstance(result, ServiceError):
        result.is_incomplete = client.may_have_changed
    node.set_time(trio.current_time())
    done(result)
    pump()
