"""Derives API endpoints from the declarations of management operations, and runs operations for API callers."""

import inspect
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import MISSING, fields, is_dataclass
from functools import partial, reduce
from operator import or_
from types import NoneType, UnionType
from typing import Annotated, Any, Concatenate, get_args, get_type_hints

import msgspec
import trio

from totemd.admin import catalogue
from totemd.admin import operation as admin
from totemd.admin.errors import CommandError
from totemd.admin.session import Session, find_node
from totemd.client.errors import Refused
from totemd.diagnosis.names import names_of, node_label
from totemd.presentation.render import jsonable
from totemd.web.api import limits
from totemd.web.api.operation import HEADER_PARAMETERS, Body, Call, NodeNumber, Operation
from totemd.web.http.conditions import Conditions

_threads: trio.lowlevel.RunVar[trio.CapacityLimiter] = trio.lowlevel.RunVar("operation threads")


async def perform[**P, R](
    call: Call, operation: Callable[Concatenate[Session, P], R], /, *args: P.args, **kwargs: P.kwargs
) -> tuple[R, list[str]]:
    """Run an operation in a thread, with the rights of the caller's API token. Return its result and its warnings."""
    if isinstance(operation, admin.Operation):
        # The daemon and the store would refuse too, but possibly after the first steps.
        call.caller.require_role(operation.declared.role)
    session = Session(call.source.socket, token=call.caller.secret(), observer=call.observer)
    if call.prolong:
        session.is_patient = True
        session.on_progress = partial(_call_soon, trio.lowlevel.current_trio_token(), call.prolong)

    def run() -> R:
        with session:
            return operation(session, *args, **kwargs)

    # An operation runs to its end even if the request times out, and counts towards this limit until then.
    threads = _threads.get(trio.CapacityLimiter(limits.REQUESTS_MAX))
    _threads.set(threads)
    try:
        result = await trio.to_thread.run_sync(run, abandon_on_cancel=True, limiter=threads)
    except CommandError as error:
        raise Refused("invalid" if error.code == "usage" else error.code, error.message) from None
    return result, session.warnings


def _call_soon(loop: trio.lowlevel.TrioToken, function: Callable[[], None], _progress: str) -> None:
    with suppress(trio.RunFinishedError):
        loop.run_sync_soon(function)


def by_hand(
    operation: admin.Operation[..., Any],
    handle: Callable[..., Awaitable[object]],
    timeout_s: float = limits.REQUEST_TIMEOUT_S,
) -> Operation:
    """Return the endpoint of an operation that needs a handler of its own, as for an ETag or a download."""
    method, path = operation.declared.route.split()
    return Operation(method, path, operation.declared.right, handle, timeout_s=timeout_s)


def endpoints(written: Sequence[Operation]) -> Iterator[Operation]:
    """Yield an endpoint for each operation of the catalogue whose route is not among the hand-`written` ones."""
    taken = {f"{each.method} {each.path}" for each in written}
    for area in catalogue.AREAS:
        for operation in catalogue.operations(area):
            if operation.declared.route and operation.declared.route not in taken:
                yield endpoint(operation, area)
            if operation.declared.node_route:
                yield endpoint(operation, area, names_node=True)


def _require_node(session: Session, node: str) -> None:
    known = session.daemon.nodes()
    if not find_node(known, node).local:
        here = node_label(session.daemon.welcome.nodeid, names_of(known))
        raise CommandError(
            f"nothing was done: this request is for {node}, but has reached {here}", "precondition_failed"
        )


def endpoint(
    operation: admin.Operation[..., Any],
    area: str,
    conditionally: Callable[..., Awaitable[Any]] | None = None,
    *,
    names_node: bool = False,
) -> Operation:
    """Arguments that the path does not name go into the query for GET and DELETE, and otherwise into a JSON body.

    `conditionally` replaces `perform`, and also gets the request's `conditions`. `names_node` selects the
    `node_route`. The other route of such an operation takes the node in its query, as a precondition.
    """
    declared = operation.declared
    method, path = (declared.node_route if names_node else declared.route).split()
    precondition = "nodeid" if declared.node_route and not names_node else ""
    arguments = {each.api_name: each for each in operation.arguments if not each.field.local}
    has_json = method not in ("GET", "DELETE") and "body" not in arguments
    in_body = [name for name in arguments if has_json and f"{{{name}" not in path and name not in HEADER_PARAMETERS]
    in_body = [name for name in in_body if not arguments[name].field.in_query and name != precondition]

    async def handle(call: Call, **given: Any) -> object:
        if in_body:
            given |= msgspec.structs.asdict(given.pop("body"))
        if isinstance(given.get("nodeid"), int) and arguments["nodeid"].type in (str, str | None):
            given["nodeid"] = str(given["nodeid"])
        if (expected := given.pop(precondition, None)) is not None:
            call.caller.require_role(declared.role)
            await perform(call, _require_node, expected)
        given = {arguments[name].name if name in arguments else name: it for name, it in given.items()}
        result, warnings = await (conditionally or perform)(call, operation, **given)
        call.set_warnings(warnings)
        if declared.no_content:
            return None
        return {**jsonable(result), "warnings": warnings} if is_dataclass(result) else result

    empty = inspect.Parameter.empty
    parameters = {
        name: (_type(each, in_path=name == precondition or f"{{{name}" in path), each.default)
        for name, each in arguments.items()
    }
    if names_node:
        parameters["nodeid"] = parameters["nodeid"][0], empty
    if in_body:
        body: list[Any] = [(name, *(part for part in parameters.pop(name) if part is not empty)) for name in in_body]
        title = operation.name.title().replace("_", "")
        parameters["body"] = msgspec.defstruct(title, body, bases=(Body,), kw_only=True), empty
    parameters = {"call": (Call, empty), **parameters} | ({"conditions": (Conditions, empty)} if conditionally else {})
    handle.__signature__ = inspect.Signature(  # type: ignore[attr-defined]
        [inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=it) for name, (_, it) in parameters.items()]
    )
    result = NoneType if declared.no_content else _with_warnings(get_type_hints(operation.function)["return"])
    handle.__annotations__ = {name: kind for name, (kind, _) in parameters.items()} | {"return": result}
    handle.__name__, handle.__module__ = operation.name + "_on_node" * names_node, area
    handle.__doc__ = f"{inspect.getdoc(operation.function)}\n\n{declared.risk}"
    return Operation(method, path, declared.right, handle, timeout_s=declared.longest_s or limits.REQUEST_TIMEOUT_S)


def _type(argument: admin.Argument, *, in_path: bool) -> Any:
    """Return the argument's type with the limits of its `Field`, as msgspec checks them. A node may be a number."""
    field = argument.field

    def limited(kind: Any) -> Any:
        if kind is str:
            return Annotated[str, msgspec.Meta(min_length=field.least, max_length=field.most, pattern=field.pattern)]
        return Annotated[kind, msgspec.Meta(ge=field.least, le=field.most)] if kind in (int, float) else kind

    kinds = get_args(argument.type) if isinstance(argument.type, UnionType) else (argument.type,)
    kinds = tuple(kind for kind in kinds if not (in_path and kind is NoneType))
    return reduce(or_, [*([NodeNumber] if field.api_name == "nodeid" and str in kinds else []), *map(limited, kinds)])


_RESULTS: dict[Any, Any] = {}


def _with_warnings(result: Any) -> Any:
    """Return the type that describes a result record with its warnings in the OpenAPI document."""
    if is_dataclass(result) and result not in _RESULTS and "warnings" not in get_type_hints(result):
        types = get_type_hints(result)
        members: list[Any] = [
            (field.name, types[field.name], *(() if field.default is MISSING else (field.default,)))
            for field in fields(result)
        ]
        name, doc = result.__name__, {"__doc__": result.__doc__}  # type: ignore[union-attr]
        _RESULTS[result] = msgspec.defstruct(name, [*members, ("warnings", list[str])], namespace=doc, kw_only=True)
    return _RESULTS.get(result, result)
