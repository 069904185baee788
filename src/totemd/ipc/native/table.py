"""The `Request` type, which describes one kind of client request. Instances are defined next to their handlers and
collected in `ipc.native.requests`."""

from collections.abc import Callable
from typing import Final

from totemd.ipc.native.access import Level
from totemd.ipc.native.arguments import Argument, Arguments
from totemd.ipc.native.client import Client
from totemd.ipc.native.services import Services
from totemd.record import record

type Handler = Callable[[Services, Client, int, Arguments], object]
"""A function that handles one kind of client request.

It receives the node's services, the client, the request's id and the validated arguments, and returns the reply's
value, or LATER to reply later. It may raise ServiceError or BadRequest, which become the error reply.
"""


@record
class Request:
    """The definition of one kind of client request: its name, arguments, handler and access rules (protocol/, chapter
    "Native socket")."""

    name: str
    arguments: tuple[Argument, ...]
    handle: Handler
    administrative: bool = False
    """Whether only root and the daemon's own user may send this request."""
    for_readers: bool = False
    """Whether read-only users may send this request, because it changes nothing and its reply has no secrets."""
    for_applications: bool = False
    """Whether applications may send it although readers may not. It must affect only the client's own groups."""

    def is_open_to(self, level: Level) -> bool:
        """Return whether a client of this level may send the request, unless it is `administrative`."""
        return level is Level.FULL or self.for_readers or (level is Level.APPLICATION and self.for_applications)


class _Later:
    """The type of the sentinel that a request handler returns to say that it will reply later."""


LATER: Final = _Later()
"""The sentinel that a request handler returns instead of a result, to say that it will reply later."""
