"""The error responses of the HTTP API, and the HTTP status of each error code."""

from typing import Final

from starlette.responses import JSONResponse, Response

from totemd.admin.errors import NOT_APPLIED
from totemd.client.errors import NotCurrent, Refused, TotemdClientError
from totemd.record import record

STATUSES: Final = {
    400: ("The request is malformed.", ("bad_request",)),
    401: ("The API token is missing, unknown, expired or revoked.", ("security",)),
    403: ("The API token's role does not permit this request.", ("access",)),
    404: ("The requested resource does not exist.", ("not_found", "not_exist")),
    405: ("The method is not allowed for this path.", ("method_not_allowed",)),
    409: ("The cluster rejected the request in its current state.", ()),
    412: ("A precondition does not hold, or this operation cannot evaluate it.", ("precondition_failed",)),
    413: ("The request is too large.", ("too_big",)),
    415: ("The request's body has a Content-Encoding.", ("unsupported_encoding",)),
    416: ("The Range is invalid, or lies outside the content.", ("range_not_satisfiable",)),
    417: ("The Expect header is not 100-continue.", ("expectation_failed",)),
    422: (
        "The request contains an invalid path, name or configuration.",
        ("invalid", "invalid_param", "name_too_long"),
    ),
    429: ("Too many requests: retry after a second.", ("rate_limited",)),
    503: (
        "This node cannot serve the request now, for example without quorum. Nothing was changed.",
        NOT_APPLIED,
    ),
    504: ("The outcome is unknown: the change may still take effect.", ("open", "timeout")),
}
"""The description and the error codes of each HTTP status. All other codes get 409."""

_HEADERS: Final = {401: {"WWW-Authenticate": "Bearer"}, 415: {"Accept-Encoding": "identity"}, 429: {"Retry-After": "1"}}


@record
class Failure:
    """An error response, with a stable code for programs and a message for people."""

    code: str
    error: str


def error_response(error: TotemdClientError) -> Response:
    """Convert an error of the daemon, the file store or the API itself into an HTTP response."""
    code, text = (error.code, error.message) if isinstance(error, Refused) else ("unavailable", str(error))
    if isinstance(error, NotCurrent):
        text += "; ask another node, or add ?allow_stale=true to get this node's data, which may be outdated"
    status = next((status for status, (_, codes) in STATUSES.items() if code in codes), 409)
    return JSONResponse({"code": code, "error": text}, status, _HEADERS.get(status))
