"""The interfaces between a libqb client connection and the request handler of its service (cpg, cmap and so on).

A connection belongs to one service and one client. It validates the common request header, passes the request to the
handler, and carries responses and events to the client. The handler (called a front end) knows the service's messages,
and nothing of ring buffers, sockets or flow control.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from totemd.ipc.native.access import Level
from totemd.ipc.native.ports import Credentials
from totemd.ipc.native.services import Services
from totemd.record import record


class Port(Protocol):
    """One libqb client's connection as a service sees it: a means to send that client responses and events."""

    @property
    def credentials(self) -> Credentials:
        """The client's credentials, as the kernel reports them."""

    @property
    def level(self) -> Level:
        """The client's level of access."""

    @property
    def has_unread(self) -> bool:
        """Whether the client has yet to read an event."""

    def respond(self, message: bytes) -> None:
        """Send the delayed response to a request for which `Front.handle` returned None.

        Do nothing if the client has disconnected.
        """

    def send_event(self, message: bytes) -> None:
        """Send an event to the client, after all earlier ones. A client that leaves too much unread is disconnected."""

    def send_events(self, messages: list[bytes]) -> None:
        """Send several events to the client, in order. A client that leaves too much unread is disconnected."""


class Front(Protocol):
    """The front end of a service such as cpg or cmap. Each libqb connection has one, which handles its requests."""

    # If the service has events, this object receives them too, by implementing `services.base.Listener`.

    def handle(self, function: int, message: bytes) -> bytes | None:
        """Serve one libqb request and return the response. Return None if the response is sent later or none is needed.

        `function` is the request's type id. `message` is the whole request, whose header is already validated. A
        request that is too short for its fields gets INVALID_PARAM. If this method raises ServiceError, the client gets
        a response with only the error code.
        """

    def close(self) -> None:
        """Release all of a disconnected client's state. Called once."""


# A request handler may offer such a method for requests that need no response. Flow control still applies. The method
# stops at the first request that is invalid or cannot be batched, and the caller handles that request individually.
type HandleBatch = Callable[[Sequence[bytes], int], int]
"""The type of a function that serves several requests of a libqb client in one call.

The function takes a list of unvalidated requests and the index to start at, and returns how many it served.
"""


@record
class QbService:
    """The definition of a corosync service, such as cpg, for libqb clients.

    It gives the socket name, the request handler, and the flow control and access rules for each request type.
    """

    name: str
    """The service's name, such as "cpg", which is also the name of its abstract Unix socket."""
    service_id: int
    functions: int
    """The number of request types that the service has. Their ids start at 0."""
    flow_controlled: frozenset[int]
    """The ids of the request types that get TRY_AGAIN while the ring is synchronizing or the send queue is full."""
    unanswered: frozenset[int]
    """The ids of the request types to which the daemon sends no response, such as cpg multicasts."""
    make: Callable[[Services, Port], Front]
    for_readers: frozenset[int] = frozenset()
    """The ids of the request types that users with read-only access may send."""
    for_applications: frozenset[int] = frozenset()
    """The ids of the request types that applications may send, in addition to those for readers."""
