"""The building blocks of API operations: their definition, their context, and special parameter and result types."""

import inspect
import json
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Annotated, Any, BinaryIO, Final, get_type_hints

from msgspec import Meta, Struct

from totemd.admin.session import Observer
from totemd.client import AsyncFiles, Client
from totemd.record import record
from totemd.services.api_roles import RIGHTS
from totemd.web.api.limits import REQUEST_TIMEOUT_S, STREAM_S
from totemd.web.callers import Caller, daemon_as, store_as
from totemd.web.http.conditions import Conditions, Validator
from totemd.web.source import Source

PREFIX: Final = "/api/v1"

HEADER_PARAMETERS: Final = {"last_event_id": "Last-Event-ID"}

Number = Annotated[int, Meta(ge=0, le=2**63 - 1)]
NodeNumber = Annotated[int, Meta(ge=1, le=2**32 - 1)]
Name = Annotated[str, Meta(min_length=1, max_length=255, pattern=r"^[^\x00]+$")]
AllowStale = Annotated[
    bool,
    Meta(
        description="Accept this node's data even if it may be outdated. The header Totemd-Stale then says so. "
        "A node without quorum still refuses API tokens, because it may have missed a revocation."
    ),
]
RequiredConditions = Annotated[Conditions, "If-Match"]
"""The type of a handler's parameter `conditions` if the request must have If-Match."""


class Body(Struct, forbid_unknown_fields=True):
    """The base class of the HTTP API's JSON request bodies. Unknown fields are rejected."""

    @classmethod
    def prepare(cls, given: dict[str, Any]) -> dict[str, Any]:
        """Return the fields to validate. A subclass can accept another form of its JSON object here."""
        return given


@record
class Download:
    """An HTTP API response whose body is raw bytes instead of JSON. An open file is streamed, and then closed."""

    data: bytes | BinaryIO


@record
class EventStream:
    """An HTTP API response that streams server-sent events to the client."""

    first_id: str
    """The stream's initial event id. A client that disconnects before the first event resumes from this id."""
    next_event: Callable[[], Awaitable[tuple[str, object]]]
    """Waits for the next event, and returns its id and data. Cancelling it loses no event."""


class Call:
    """The context of one API request: the caller, and connections to totemd and totemd-files made on its behalf.

    The connections stay open until the response has been sent.
    """

    def __init__(
        self, caller: Caller, source: Source, resources: AsyncExitStack, observer: Observer | None = None
    ) -> None:
        self.observer = observer
        self.caller = caller
        self.source = source
        self.resources = resources
        self.headers: dict[str, str] = {}
        """Additional headers for a successful response."""
        self.prolong: Callable[[], None] | None = None
        """Begins the request's time limit again. None if a client waits for the response, or has set a limit."""
        self.connected_store: AsyncFiles | None = None

    async def daemon(self) -> Client:
        """Connect to the daemon with the rights of the HTTP request's API token."""
        return await self.resources.enter_async_context(daemon_as(self.caller, self.source.socket))

    async def store(self) -> AsyncFiles:
        """Connect to totemd-files with the rights of the HTTP request's API token."""
        if self.connected_store is None:
            self.connected_store = await self.resources.enter_async_context(store_as(self.caller))
        return self.connected_store

    def set_filename(self, name: str) -> None:
        """Tell the client under which name to save a download."""
        self.headers["Content-Disposition"] = f'attachment; filename="{name}"'

    def set_warnings(self, warnings: list[str]) -> None:
        """Send the warnings in a header, because some responses have no JSON body."""
        if warnings:
            self.headers["Totemd-Warnings"] = json.dumps(warnings)

    def set_etag(self, version: int) -> None:
        """Send `version` as the response's ETag header."""
        self.set_validator(Validator(version))

    def set_validator(self, validator: Validator) -> None:
        """Send the response's ETag and Last-Modified headers."""
        self.headers |= validator.headers()


@record
class Parameter:
    """A parameter of an HTTP API endpoint. `location` is "path", "query", "header" or "body"."""

    argument: str
    name: str
    location: str
    type: Any
    required: bool


class Operation:
    """One endpoint of the HTTP API: its method, path and handler.

    `right` names the row of `RIGHTS` that has the lowest role for the endpoint. Roles are enforced by totemd and
    totemd-files, not by this class.

    A request for a change is refused if it has a precondition, unless the handler has a parameter `conditions`. Such a
    handler calls `conditions.check`, and makes its change depend on the version that it has checked.
    """

    def __init__(
        self,
        method: str,
        path: str,
        right: str,
        handle: Callable[..., Awaitable[object]],
        *,
        waits: bool = False,
        timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> None:
        assert timeout_s <= STREAM_S
        self.timeout_s = timeout_s
        self.method = method
        self.path = path
        self.role = RIGHTS[right].role
        self.handle = handle
        types = get_type_hints(handle, include_extras=True)
        self.result: Any = types["return"]
        self.waits = waits or self.result is EventStream
        """Whether requests to this endpoint may block for long. If so, they are cancelled when the client disconnects.
        """
        self.parameters = tuple(
            Parameter(
                name, HEADER_PARAMETERS.get(name, name), self._location(name), types[name], it.default is it.empty
            )
            for name, it in list(inspect.signature(handle).parameters.items())[1:]
            if name != "conditions"
        )
        self.is_conditional = "conditions" in types
        self.needs_if_match = types.get("conditions") == RequiredConditions

    def _location(self, name: str) -> str:
        if name in HEADER_PARAMETERS:
            return "header"
        return "body" if name == "body" else "path" if f"{{{name}" in self.path else "query"
