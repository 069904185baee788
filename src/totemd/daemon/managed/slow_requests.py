"""Requests of clients that take time: carried out in a task of their own, and answered whatever becomes of them."""

from collections.abc import Awaitable, Callable, Mapping
from contextvars import ContextVar
from typing import Final, TypeAlias

import trio

from totemd.errors import Code, MachineError, OperatorError, ServiceError
from totemd.ipc.native.cluster_requests import Answer, Done
from totemd.managed.removal import NodeRuns
from totemd.node import Node

Work: TypeAlias = Callable[[], Awaitable[Mapping[str, object]]]


class Client:
    """Who waits for what a task does."""

    def __init__(self) -> None:
        self.gone = False
        self.when_gone: Callable[[], None] | None = None
        """Called once it is."""

    def leave(self) -> None:
        """It does not wait any more."""
        self.gone = True
        if self.when_gone is not None:
            self.when_gone()


CLIENT: Final[ContextVar[Client | None]] = ContextVar("client", default=None)
"""Of this task; None: it works for the node itself."""


async def answer(node: Node, pump: Callable[[], None], work: Work, done: Done) -> None:
    """Do `work`, and tell `done` what it gives, or why it failed: the daemon does not end because of it."""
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
    node.set_time(trio.current_time())
    done(result)
    pump()
