"""The interface between a libqb connection and the front end of its service.

A connection belongs to one service and one client. It validates the common request header, passes the request to the
front end, and carries responses and events to the client. The front end knows the service's messages, and nothing of
ring buffers, sockets or flow control.
"""

from collections.abc import Callable, Sequence
from typing import Protocol, TypeAlias

from totemd.ipc.native.ports import Credentials
from totemd.ipc.native.services import Services
from totemd.record import record


class Port(Protocol):
    """The interface through which a service's request handler (`Front`) sends responses and events to one libqb
    client."""

    @property
    def credentials(self) -> Credentials:
        """The client's credentials, as the kernel reports them."""

    @property
    def reads_only(self) -> bool:
        """Whether the client has read-only access."""

    def respond(self, message: bytes) -> None:
        """Send the response to a request for which `Front.handle` returned None. Do nothing if the client has
        disconnected."""

    def send_event(self, message: bytes) -> None:
        """Send an event to the client, after all earlier ones. A client that leaves too much unread is disconnected."""

    def send_events(self, messages: Sequence[bytes]) -> None:
        """Send several events to the client, in order. A client that leaves too much unread is disconnected."""


class Front(Protocol):
    """The interface of the object that handles one libqb connection's requests to a service, such as cpg or cmap.

    If the service has events, the object is also a `services.base.Listener`.
    """

    def handle(self, function: int, message: bytes) -> bytes | None:
        """Serve a request and return the response; None if there is none, or it is deferred to `Port.respond`.

        `message` includes the header, whose size field and id (`function`) are already validated. A request that is too
        short for its fields gets INVALID_PARAM. The connection turns a ServiceError into a header-only response.
        """

    def close(self) -> None:
        """Release all of a disconnected client's state. Called once."""


HandleBatch: TypeAlias = Callable[[Sequence[bytes], int], int]
"""The type of a front end's optional `handle_batch` method, which serves several consecutive requests in one call.

It takes a list of complete but unvalidated requests and the index to start at, and returns how many it served. It stops
at the first request that is invalid or cannot be batched, which then takes the normal path. Batched requests have no
response, and none is served while flow control rejects them.
"""


@record
class QbService:
    """A service with its own libqb socket."""

    name: str
    """The name of the abstract socket."""
    service_id: int
    functions: int
    """The number of request types that the service has. Their ids start at 0."""
    flow_controlled: frozenset[int]
    """Requests that are rejected with TRY_AGAIN while the ring synchronizes or its queue is full."""
    unanswered: frozenset[int]
    """Requests that never have a response."""
    make: Callable[[Services, Port], Front]
    for_readers: frozenset[int] = frozenset()
    """Requests that read-only users may send."""
