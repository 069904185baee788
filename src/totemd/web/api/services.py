"""API operations that show, define, start, stop and move highly available services."""

import json
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import fields
from typing import Annotated, Any, Final

import msgspec
import trio
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import asdict

from totemd.admin import catalogue, service_files, services
from totemd.admin import operation as admin
from totemd.admin.services import RISKS_HELP, WAIT_S, ServiceChange
from totemd.admin.session import Session
from totemd.client.errors import Refused, TotemdClientError
from totemd.ha.admin.requests import find_service
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.settings import BLANK, DEFAULTS, PARTS, SETTINGS, Kind, Setting, explained
from totemd.ha.status import Overview, ServiceStatus, View
from totemd.presentation.render import jsonable
from totemd.web.api.arguments import with_units
from totemd.web.api.derived import by_hand, endpoint, perform
from totemd.web.api.operation import Body, Call, Name, NodeNumber, Number, Operation
from totemd.web.api.plain_errors import explain
from totemd.web.http.conditions import Conditions, Validator

_Wait = Annotated[
    float,
    Meta(
        ge=0, le=60, description="Seconds to wait for the change to the services to take effect. 0 means do not wait."
    ),
]
_Force = Annotated[bool, Meta(description="Go ahead although the nodes object, or none can run the service.")]
_DryRun = Annotated[bool, Meta(description="Only ask the nodes. `changed` then says whether anything would change.")]
_Acknowledge = Annotated[str | None, Meta(description=f"{RISKS_HELP}.")]

# The fields of a GET response that are not settings: the cluster's own, and those that other operations change.
_STATUS: Final = frozenset(field.name for field in fields(ServiceStatus)) - {"definition"}
_INTERNAL: Final = frozenset(
    {
        "revision",
        "request",
        "target",
        "adopt",
        "restart",
        "mode",
        "started_since",
        "disks_to_fence",
        "manner",
        "discarded_runs",
        "stopped_for_handover",
        "is_unchecked",
        "guards_since",
    }
)
_CHANGED_ELSEWHERE: Final = {
    "started": "use POST start or stop",
    "maintenance": "use PUT or DELETE maintenance",
    "acknowledged": "use POST acknowledge",
    **{one.key: "have root set it with totemctl service set" for one in SETTINGS if one.root_only},
}

_RESET_BY_PUT: Final = (
    "units",
    "addresses",
    "check",
    "prefer",
    "allow",
    "failback",
    "grace_s",
    "stop_s",
    "watchdog_s",
    "interface",
)
"""The settings that a PUT resets if they are omitted. The others stay, as docs/http-api.md says."""
_NODES: Final = tuple[NodeNumber | Name, ...]
_TYPES: Final[dict[Kind, Any]] = {
    Kind.TEXT: str,
    Kind.FLAG: bool,
    Kind.TIME: float,
    Kind.COUNT: Number,
    Kind.MEMORY: Number,
    **dict.fromkeys((Kind.LIST, Kind.UNITS, Kind.SERVICES), tuple[str, ...]),
    **dict.fromkeys((Kind.NODES, Kind.RANKING), _NODES),
}


def _body(reset: Collection[str]) -> Any:
    """Return a base class with a field for each setting. Those in `reset` have their default, if there is just one."""

    def field(setting: Setting) -> tuple[str, Any, Any]:
        key = setting.key
        # Where there are two, the schema names the plain one, and the description the other.
        schema = {"default": DEFAULTS[key]} if key in reset and setting.stateful else None
        kind: Any = Annotated[_TYPES[setting.kind], Meta(description=explained(setting), extra_json_schema=schema)]
        return (key, kind, DEFAULTS[key]) if key in reset and not setting.stateful else (key, kind | UnsetType, UNSET)

    return msgspec.defstruct("Settings", [field(one) for one in SETTINGS if not one.root_only], bases=(Body,))


class ServiceSettings(_body(_RESET_BY_PUT)):  # type: ignore[misc]
    """A service's settings, as in `totemctl service add`. Nodes are given by id or by name."""

    definition: Annotated[
        dict[str, Any], Meta(description="The settings as GET returns them. The fields beside it take precedence.")
    ] = msgspec.field(default_factory=dict)

    @classmethod
    def prepare(cls, given: dict[str, Any]) -> dict[str, Any]:
        """Accept a GET response. Only what other operations change stays in its `definition`."""
        if not isinstance(given.get("definition"), dict):
            return given
        flat = _flattened(given["definition"])
        settings = {
            key: with_units(key, value) for key, value in flat.items() if key not in (*_INTERNAL, *_CHANGED_ELSEWHERE)
        }
        try:
            msgspec.convert(settings, ChangedSettings)
        except msgspec.ValidationError as error:
            raise Refused("invalid", explain(error, "definition", ChangedSettings)) from None
        beside = {key: value for key, value in given.items() if key not in _STATUS}
        return settings | beside | {"definition": {key: flat[key] for key in _CHANGED_ELSEWHERE if key in flat}}


class ChangedSettings(_body(())):  # type: ignore[misc]
    """The settings to change, as in `totemctl service set`. An empty list or text clears a setting."""


def _flattened(definition: dict[str, Any]) -> dict[str, Any]:
    flat: dict[str, Any] = {}
    for key, value in definition.items():
        flat |= value if key in PARTS and isinstance(value, dict) else {key: value}
    return flat


def _version(view: View, name: str) -> int:
    return view.snapshot.versions.get(f"{DEFINITIONS}/{name}", 0)


def _validator(view: View, name: str) -> Validator:
    return Validator(_version(view, name), content=json.dumps(jsonable(view.service(name))).encode())


async def _conditionally(
    call: Call,
    operation: admin.Operation[..., ServiceChange],
    conditions: Conditions,
    name: str,
    check: Callable[[View, str], object] = find_service,
    **arguments: object,
) -> tuple[ServiceChange, list[str]]:
    """Change one service if the preconditions hold for its definition. An error from `check` takes precedence."""
    call.caller.require_role(operation.declared.role)

    def run(session: Session) -> ServiceChange:
        version = 0

        def precondition(view: View) -> None:
            nonlocal version
            if operation not in (services.remove_service, service_files.rename_service):
                check(view, name)
            version = _version(view, name)
            # An operation may go on from its own write, as a removal does after the stop.
            if not version or version != session.services.written_version(name):
                conditions.check(Validator(version) if version else None)

        session.services.require(precondition)
        change = operation(session, name, **arguments)
        with suppress(TotemdClientError):
            view, version = session.services.view(), session.services.written_version(name) or version
            # With the tag of someone else's later change, the client could overwrite that unseen.
            if version and version == _version(view, name):
                call.set_validator(_validator(view, name))
        return change

    return await perform(call, run)


async def _view(call: Call) -> View:
    # The server asks this connection whether the response may be stale.
    await call.store()
    return (await perform(call, lambda session: session.services.view()))[0]


async def list_services(call: Call) -> Overview:
    """Get the state of all highly available services, whether maintenance mode is on, and which nodes are drained."""
    return await trio.to_thread.run_sync((await _view(call)).overview)


async def get_service(call: Call, name: Name) -> ServiceStatus:
    """Get a service's state and the reason for it, its settings, and the nodes that can run it.

    The ETag changes with all of these. A conditional change compares only the part that stands for the definition.
    """
    view = await _view(call)
    service = find_service(view, name)
    call.set_validator(_validator(view, name))
    return service


def _given(body: Body) -> dict[str, object]:
    return {key: value for key, value in asdict(body).items() if value is not UNSET and key != "definition"}


async def put_service(
    call: Call,
    name: Name,
    body: ServiceSettings,
    conditions: Conditions,
    wait_s: _Wait = WAIT_S,
    force: _Force = False,
    dry_run: _DryRun = False,
    acknowledge: _Acknowledge = None,
) -> ServiceChange:
    """Define and start a service, or replace its settings.

    The nodes are asked first, and nothing is changed if they object. A stopped service stays stopped. Omitted settings
    that have no `default` in the schema stay as they are. So does a check command,
    which only root on a node can set.

    The body may also be what GET returns, of which only `definition` counts.
    """

    def check(view: View, name: str) -> None:
        current = _flattened(jsonable(view.snapshot.definitions.get(name) or BLANK))
        for key, value in body.definition.items():
            if value != current[key]:
                # A failed precondition explains the difference better.
                conditions.check(Validator(_version(view, name)) if name in view.names else None)
                text = (
                    f"PUT cannot change {key} from {json.dumps(current[key])}: omit it, and {_CHANGED_ELSEWHERE[key]}"
                )
                raise Refused("conflict", text)

    settings = dict.fromkeys(_RESET_BY_PUT) | _given(body)
    arguments = {"settings": settings, "force": force, "dry_run": dry_run, "wait_s": wait_s, "acknowledge": acknowledge}
    return (await _conditionally(call, services.put_service, conditions, name, check, **arguments))[0]


async def set_service(
    call: Call,
    name: Name,
    body: ChangedSettings,
    conditions: Conditions,
    wait_s: _Wait = WAIT_S,
    force: _Force = False,
    dry_run: _DryRun = False,
    acknowledge: _Acknowledge = None,
) -> ServiceChange:
    """Change some settings of a service, and keep the others."""
    arguments = {
        "settings": _given(body),
        "force": force,
        "dry_run": dry_run,
        "wait_s": wait_s,
        "acknowledge": acknowledge,
    }
    return (await _conditionally(call, services.set_service, conditions, name, find_service, **arguments))[0]


OPERATIONS: Final = (
    Operation("GET", "/services", "files_get", list_services),
    Operation("GET", "/services/{name}", "files_get", get_service),
    by_hand(services.put_service, put_service),
    by_hand(services.set_service, set_service),
    *(
        endpoint(each, "services", _conditionally)
        for each in catalogue.operations("services")
        if "{name}" in each.declared.route and each not in (services.put_service, services.set_service)
    ),
)
