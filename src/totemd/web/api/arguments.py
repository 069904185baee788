"""Reads and validates the arguments of an API operation from an HTTP request."""

import re
from typing import Any, Final, get_args
from urllib.parse import unquote_to_bytes

import msgspec
import trio
from starlette.requests import ClientDisconnect, Request

from totemd.client.errors import Refused
from totemd.durations import parse_duration, unit_of
from totemd.web.api import limits
from totemd.web.api.operation import Body, Operation, Parameter
from totemd.web.api.plain_errors import explain

# JSON Schema counts 3.0 as an integer.
_JSON: Final = msgspec.json.Decoder(
    float_hook=lambda text: int(value) if (value := float(text)).is_integer() else value
)
_EMPTY: Final = (b"", b"{}", b"null")


async def read_arguments(operation: Operation, request: Request) -> dict[str, Any]:
    """Return the keyword arguments for the operation's handler. Raise Refused if the request is invalid."""
    _check_url(operation, request)
    locations = {"path": request.path_params, "query": request.query_params, "header": request.headers}
    arguments = {}
    for parameter in operation.parameters:
        try:
            if parameter.location == "body":
                arguments["body"] = await _decode_body(parameter, request)
            elif (text := locations[parameter.location].get(parameter.name)) is not None:
                arguments[parameter.argument] = _convert(text, parameter)
            elif parameter.required:
                raise Refused("bad_request", f"the {parameter.location} parameter {parameter.name} is required")
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            raise Refused("bad_request", explain(error, parameter.name, parameter.type)) from None
    if "body" not in arguments and b"".join((await _read_body(request, limits.JSON_BYTES_MAX)).split()) not in _EMPTY:
        raise Refused("bad_request", "this operation takes no request body")
    return arguments


def _check_url(operation: Operation, request: Request) -> None:
    try:
        unquote_to_bytes(request.scope["raw_path"] + b"?" + request.scope["query_string"]).decode()
    except UnicodeError:
        raise Refused("bad_request", "invalid URL: expected percent-encoded UTF-8") from None
    known = [parameter.name for parameter in operation.parameters if parameter.location == "query"]
    for name in request.query_params:
        if name not in known:
            raise Refused(
                "bad_request", f"unknown query parameter {name[:50]!r}: expected {', '.join(known) or 'none'}"
            )
        if len(request.query_params.getlist(name)) > 1:
            raise Refused("bad_request", f"the query parameter {name} is given more than once")


def with_units(name: str, value: object) -> object:
    """Convert a text such as "1m30s" to a number, if the field `name` is a duration. The result is checked later."""
    if not (isinstance(value, str) and (unit := unit_of(name))):
        return value
    number = parse_duration(value, unit, needs_unit=True)
    if number is None:
        return value
    return int(number) if number.is_integer() else number


def _takes_text(kind: Any) -> bool:
    return kind is str or any(map(_takes_text, get_args(kind)))


def _convert(text: str, parameter: Parameter) -> object:
    """Convert the text of a parameter to its type. Numbers and booleans are written as in JSON."""
    if _takes_text(parameter.type) or not re.fullmatch(r"true|false|[-+.eE0-9]+", text):
        return msgspec.convert(with_units(parameter.name, text), parameter.type)
    return msgspec.convert(_JSON.decode(text), parameter.type)


async def _decode_body(parameter: Parameter, request: Request) -> object:
    if parameter.type is bytes:
        return await _read_body(request, limits.FILE_BYTES_MAX)
    given = _JSON.decode(await _read_body(request, limits.JSON_BYTES_MAX) or b"{}")
    if isinstance(given, dict) and issubclass(parameter.type, Body):
        given = {name: with_units(name, value) for name, value in parameter.type.prepare(given).items()}
    return msgspec.convert(given, parameter.type)


async def _read_body(request: Request, bytes_max: int) -> bytes:
    body = bytearray()
    try:
        with trio.fail_after(limits.BODY_TIMEOUT_S):
            async for piece in request.stream():
                body += piece
                if len(body) > bytes_max:
                    raise Refused("too_big", f"the request body is too large: the limit is {bytes_max} bytes")
    except trio.TooSlowError, ClientDisconnect:
        raise Refused("bad_request", f"the request body did not arrive within {limits.BODY_TIMEOUT_S:g} s") from None
    return bytes(body)
