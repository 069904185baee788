"""How a management operation is declared. The command, the API endpoint and the web UI's action derive from this."""

from collections.abc import Callable
from functools import cached_property
from typing import Annotated, Any, Concatenate, Final, get_args, get_type_hints
lazy import inspect

from totemd.admin.session import Session
from totemd.record import record
from totemd.services.api_roles import RIGHTS


@record
class Field:
    """Describes an argument, as in `Annotated[int, Field("Votes", 0, 255)]`. The API checks the limits."""

    label: str
    least: int | None = None
    """The lowest number, or the shortest length of a text."""
    most: int | None = None
    pattern: str | None = None
    api_name: str = ""
    """The name in the API, if it differs from the parameter's."""
    local: bool = False
    """Whether only totemctl may pass the argument. The API uses the default."""
    in_query: bool = False
    """Whether the API takes the argument from the query even if there is a JSON body."""


Name = Annotated[str, Field("Name", 1, 255, r"^[^\x00]+$")]
_NODE: Final = Field("Name or id of the node", 1, 255, r"^[^\x00]+$", api_name="nodeid")
NodeName = Annotated[str, _NODE]
OnNode = Annotated[str | None, _NODE]
"""The node that an operation with a `node_route` acts on. None means the one that got the request."""
Stale = Annotated[bool, Field("Accept data that may be outdated", api_name="allow_stale")]
Timeout = Annotated[float, Field("Seconds to wait", local=True)]


@record
class Argument:
    """An argument of an operation. `default` is `inspect.Parameter.empty` if the argument is required."""

    name: str
    type: Any
    default: Any
    field: Field

    @property
    def api_name(self) -> str:
        """The name in the API's path, query or body."""
        return self.field.api_name or self.name


@record
class Declaration:
    """What users are told about an operation, and where they find it."""

    title: str
    command: str
    """The words after `totemctl`, with placeholders in capitals: "node readmit NODE"."""
    risk: str = ""
    route: str = ""
    """The API's method and path: "POST /nodes/{nodeid}/readmit"."""
    right: str = ""
    """The row of `RIGHTS` that has the role: usually the name of the request that makes the change."""
    audit: str = ""
    """The history's text after "API token NAME", in place of the row's. The arguments and `node` are filled in."""
    destructive: bool = False
    """Whether the web UI asks the user to type a name as confirmation."""
    no_content: bool = False
    """Whether the API answers 204 instead of sending the result."""
    local: str = ""
    """For an operation that only root can run on the host, the reason. It has no route and no role."""
    summary: str = ""
    """By default, the first paragraph of the function's docstring."""
    longest_s: float = 0.0
    """How long the operation may take, if that exceeds the API's usual limit."""
    node_route: str = ""
    """The route that names the node, if `route` acts on the one that gets the request."""
    needs_id: bool = True
    """False for a local operation that only reads, or that systemd runs."""

    @property
    def role(self) -> str:
        """The lowest role of an API token that may run the operation; empty if none may."""
        return "" if self.local else RIGHTS[self.right].role


class Operation[**P, R]:
    """A blocking function that takes a `Session` and typed arguments, and returns a record or raises CommandError."""

    def __init__(self, declared: Declaration, function: Callable[Concatenate[Session, P], R]) -> None:
        assert bool(declared.local) != bool(declared.route and declared.right in RIGHTS), declared.title
        self.declared = declared
        self.function = function
        self.name: str = function.__name__
        self.summary = declared.summary or " ".join((function.__doc__ or "").partition("\n\n")[0].split())

    def __call__(self, session: Session, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run the operation."""
        assert session.is_local or not self.declared.local
        if session.observer and self.declared.needs_id and not self.declared.route.startswith("GET "):
            session.observer.changing()
        if self.declared.audit and not session.is_local:
            given = inspect.signature(self.function).bind(session, *args, **kwargs)
            given.apply_defaults()
            if not given.arguments.get("dry_run"):
                values = given.arguments | {"node": session.label(given.arguments.get("node"))}
                session.announce(self.declared.right, self.declared.audit.format_map(values))
        return self.function(session, *args, **kwargs)

    @cached_property
    def arguments(self) -> tuple[Argument, ...]:
        """The function's parameters after the session."""
        types, found = get_type_hints(self.function, include_extras=True), []
        for name, parameter in list(inspect.signature(self.function).parameters.items())[1:]:
            kind, field = types[name], Field(name.replace("_", " ").capitalize())
            if isinstance(last := (None, *get_args(kind))[-1], Field):
                kind, field = get_args(kind)[0], last
            found.append(Argument(name, kind, parameter.default, field))
        return tuple(found)


def operation[**P, R](declared: Declaration) -> Callable[[Callable[Concatenate[Session, P], R]], Operation[P, R]]:
    """Decorate a function as an operation. Its module must be listed in `admin.catalogue`."""
    return lambda function: Operation(declared, function)
