"""A fake corosync library client that calls a service front end directly, without ring buffers or sockets."""

from collections.abc import Sequence
from struct import Struct

from totemd.errors import Code, ServiceError
from totemd.ipc.libqb.api import QbService
from totemd.ipc.native.ports import Credentials
from totemd.ipc.native.services import Services
from worlds.ipc_world import ROOT

REQUEST = Struct("=i4xi4x")
RESPONSE = Struct("=i4xi4xi4x")


class LibraryClient:
    """Both ends of a connection: acts as the front end's port, and sends it requests as libqb would."""

    def __init__(self, services: Services, service: QbService, credentials: Credentials = ROOT) -> None:
        self.credentials = credentials
        self.level = services.access.level(credentials)
        self.later: list[bytes] = []
        """Deferred responses, sent after the request handler returned."""
        self._events: list[bytes] = []
        self._service = service
        self.front = service.make(services, self)

    def respond(self, message: bytes) -> None:
        self.later.append(message)

    def send_event(self, message: bytes) -> None:
        ident, size, _ = RESPONSE.unpack_from(message)
        assert size == len(message), (ident, size, len(message))
        self._events.append(message)

    def send_events(self, messages: Sequence[bytes]) -> None:
        for message in messages:
            self.send_event(message)

    @property
    def has_unread(self) -> bool:
        return bool(self._events)

    def take(self) -> list[bytes]:
        """Return the events received since the last call."""
        events, self._events = self._events, []
        return events

    def ask(self, function: int, fields: bytes = b"", *, header: int = REQUEST.size) -> bytes | None:
        """Send a request with a generated header, padded to `header` bytes. Return the response."""
        size = header + len(fields)
        message = REQUEST.pack(function, size).ljust(header, b"\0") + fields
        try:
            response = self.front.handle(function, message)
        except ServiceError as error:
            response = RESPONSE.pack(0, RESPONSE.size, error.code)
        if response is not None:
            assert RESPONSE.unpack_from(response)[1] == len(response)
        return None if function in self._service.unanswered else response

    def result(self, function: int, fields: bytes = b"", *, header: int = REQUEST.size) -> tuple[int, Code]:
        """The response's id and code."""
        response = self.ask(function, fields, header=header)
        assert response is not None
        ident, _, code = RESPONSE.unpack_from(response)
        return ident, Code(code)
