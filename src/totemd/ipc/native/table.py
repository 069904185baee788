"""The row type of the request table. Rows are defined next to their handlers and collected in `requests`."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeAlias

from totemd.ipc.native.arguments import Argument, Arguments
from totemd.record import record

if TYPE_CHECKING:
    from totemd.ipc.native.session import Session

Handler: TypeAlias = "Callable[[Session, int, Arguments], object]"
"""Called with the request's id and its validated arguments; returns the reply's value, or LATER.

May raise ServiceError or BadRequest, which become the error reply.
"""


@record
class Request:
    """One request of protocol/, chapter "Native socket"."""

    name: str
    arguments: tuple[Argument, ...]
    handle: Handler
    administrative: bool = False
    """Whether only root and the daemon's own user may send it."""
    for_readers: bool = False
    """Whether read-only users may send it: it changes nothing, and its reply has no secrets."""


class _Later:
    """The type of LATER."""


LATER: Final = _Later()
"""Returned by a handler that defers its reply to `Session.answer_later` or `refuse_later`."""
