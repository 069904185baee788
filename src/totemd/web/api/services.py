"""API operations that show, define, start, stop and move highly available services."""

import json
from collections.abc import Callable
from contextlib import closing
from dataclasses import fields
from typing import Annotated, Any, Final, TypeVar

import msgspec
import trio
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import asdict

from totemd.client.errors import Refused, TotemdClientError
from totemd.ha.admin import Admin, Proposal, find_service
from totemd.ha.admin import Operation as Change
from totemd.ha.admin.preview import Preview
from totemd.ha.core.model import DEFINITIONS, Definition, Resources
from totemd.ha.core.ownership import Terms
from totemd.ha.status import Overview, ServiceStatus, View
from totemd.presentation.render import jsonable
from totemd.record import record
from totemd.web.api.operation import Body, Call, Name, NodeNumber, Number, Operation
from totemd.web.api.plain_errors import explain
from totemd.web.callers import blocking_daemon_as, blocking_store_as
from totemd.web.http.conditions import Conditions, Validator

T = TypeVar("T")

WAIT_S: Final = 30.0
_Wait = Annotated[
    float,
    Meta(
        ge=0, le=60, description="Seconds to wait for the change to the services to take effect. 0 means do not wait."
    ),
]
_Force = Annotated[bool, Meta(description="Go ahead although the nodes object, or none can run the service.")]
_DryRun = Annotated[bool, Meta(description="Only ask the nodes. `changed` then says whether anything would change.")]
_DEFAULTS: Final = Terms()

# The fields of a GET response that are not settings: the cluster's own, and those that other operations change.
_STATUS: Final = frozenset(field.name for field in fields(ServiceStatus)) - {"definition"}
_INTERNAL: Final = frozenset({"revision", "request", "target", "adopt", "restart", "mode"})
_CHANGED_ELSEWHERE: Final = {
    "started": "use POST start or stop",
    "maintenance": "use PUT or DELETE maintenance",
    "acknowledged": "use POST acknowledge",
    "check_command": "have root set it with totemctl service set",
}


class _KeptSettings(Body):
    """The settings that stay if they are omitted, even in a PUT, because clients of release 0.2.0 do not know them."""

    shared: tuple[str, ...] | UnsetType = UNSET
    check_interval_s: float | UnsetType = UNSET
    check_timeout_s: float | UnsetType = UNSET
    check_failures: Number | UnsetType = UNSET
    startup_s: float | UnsetType = UNSET
    restart_wait_s: float | UnsetType = UNSET
    stop_limit_s: float | UnsetType = UNSET


class ServiceSettings(_KeptSettings):
    """A service's settings, as in `totemctl service add`. Give systemd unit names in full: "nginx.service"."""

    units: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    interface: str = ""
    check: str = ""
    prefer: tuple[NodeNumber, ...] = ()
    allow: tuple[NodeNumber, ...] = ()
    failback: bool = False
    grace_s: float = _DEFAULTS.grace_s
    stop_s: float = _DEFAULTS.stop_s
    watchdog_s: Number = 0
    definition: Annotated[
        dict[str, Any], Meta(description="The settings as GET returns them. The fields beside it take precedence.")
    ] = msgspec.field(default_factory=dict)

    @classmethod
    def prepare(cls, given: dict[str, Any]) -> dict[str, Any]:
        """Accept a GET response. Only what other operations change stays in its `definition`."""
        if not isinstance(given.get("definition"), dict):
            return given
        flat = _flattened(given["definition"])
        settings = {key: value for key, value in flat.items() if key not in (*_INTERNAL, *_CHANGED_ELSEWHERE)}
        try:
            msgspec.convert(settings, ChangedSettings)
        except msgspec.ValidationError as error:
            raise Refused("invalid", explain(error, "definition", ChangedSettings)) from None
        beside = {key: value for key, value in given.items() if key not in _STATUS}
        return settings | beside | {"definition": {key: flat[key] for key in _CHANGED_ELSEWHERE if key in flat}}


class ChangedSettings(_KeptSettings):
    """The settings to change, as in `totemctl service set`. An empty list or text clears a setting."""

    units: tuple[str, ...] | UnsetType = UNSET
    addresses: tuple[str, ...] | UnsetType = UNSET
    interface: str | UnsetType = UNSET
    check: str | UnsetType = UNSET
    prefer: tuple[NodeNumber, ...] | UnsetType = UNSET
    allow: tuple[NodeNumber, ...] | UnsetType = UNSET
    failback: bool | UnsetType = UNSET
    grace_s: float | UnsetType = UNSET
    stop_s: float | UnsetType = UNSET
    watchdog_s: Number | UnsetType = UNSET


class Acknowledgement(Body):
    """The ids of the warnings to accept, by default all current ones. `undo` takes the acknowledgement back."""

    ids: tuple[str, ...] = ()
    undo: bool = False


class Destination(Body):
    """The node to move a service to. If omitted, the most suitable node other than the current one is chosen."""

    nodeid: NodeNumber | None = None


@record
class ServiceChange:
    """Whether a request changed anything, and the state of all services afterwards."""

    changed: bool
    overview: Overview
    preview: Preview | None = None


def _flattened(definition: dict[str, Any]) -> dict[str, Any]:
    flat: dict[str, Any] = {}
    for key, value in definition.items():
        flat |= value if key in ("resources", "terms", "supervision") and isinstance(value, dict) else {key: value}
    return flat


def _version(view: View, name: str) -> int:
    return view.snapshot.versions.get(f"{DEFINITIONS}/{name}", 0)


def _validator(view: View, name: str) -> Validator:
    return Validator(_version(view, name), content=json.dumps(jsonable(view.service(name))).encode())


async def _with_admin(call: Call, work: Callable[[Admin], T]) -> T:
    """Call `work` in a thread, passing it a client for managing the highly available services.

    The client has the rights of the HTTP request's API token.
    """

    def run() -> T:
        with (
            blocking_daemon_as(call.caller, call.source.socket) as daemon,
            closing(blocking_store_as(call.caller)) as files,
        ):
            return work(Admin(daemon, files, logs=True))

    return await trio.to_thread.run_sync(run, abandon_on_cancel=True)


async def _change(
    call: Call, begin: Callable[[Admin], Change], wait_s: float = 0.0, see: Callable[[View], None] = lambda _: None
) -> ServiceChange:
    """Make a change to the highly available services, and wait up to `wait_s` seconds for the nodes to carry it out.

    `begin` is the function that submits the change, and `see` gets the state afterwards.
    """
    # The store enforces this too, but only if there is something to write.
    call.caller.require_role("admin")

    def work(admin: Admin) -> ServiceChange:
        change = begin(admin)
        try:
            view = admin.wait(change, wait_s) if wait_s else admin.view()
            see(view)
            return ServiceChange(change.changed, view.overview(), change.preview)
        except TotemdClientError as error:
            if isinstance(error, Refused) and error.code in ("failed", "timeout"):
                raise
            # Other errors would tell the client that nothing was changed.
            text = f"the change was saved, but it is not known whether the nodes have carried it out: {error}"
            raise Refused("open", text) from None

    return await _with_admin(call, work)


async def _change_service(
    call: Call,
    name: str,
    conditions: Conditions,
    begin: Callable[[Admin], Change],
    wait_s: float = 0.0,
    *,
    check: Callable[[View, str], object] = find_service,
) -> ServiceChange:
    """Change one service if the preconditions hold for its definition. An error from `check` takes precedence."""
    version = 0

    def precondition(view: View) -> None:
        nonlocal version
        check(view, name)
        version = _version(view, name)
        conditions.check(Validator(version) if version else None)

    def begin_if(admin: Admin) -> Change:
        nonlocal version
        admin.require(precondition)
        change = begin(admin)
        version = admin.written_version(name) or version
        return change

    def tag(view: View) -> None:
        # With the tag of someone else's later change, the client could overwrite that unseen.
        if version and version == _version(view, name):
            call.set_validator(_validator(view, name))

    return await _change(call, begin_if, wait_s, tag)


async def _view(call: Call) -> View:
    # The server asks this connection whether the response may be stale.
    await call.store()
    return await _with_admin(call, Admin.view)


async def list_services(call: Call) -> Overview:
    """Get the state of all highly available services, whether maintenance mode is on, and which nodes are drained."""
    return (await _view(call)).overview()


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
) -> ServiceChange:
    """Define and start a service, or replace its settings.

    The nodes are asked first, and nothing is changed if they object. A stopped service stays stopped. Omitted settings
    that have no default here stay as they are. So does a check command, which only root on a node can set.

    The body may also be what GET returns, of which only `definition` counts.
    """

    def check(view: View, name: str) -> None:
        current = _flattened(jsonable(view.snapshot.definitions.get(name) or Definition(Resources())))
        for key, value in body.definition.items():
            if value != current[key]:
                # A failed precondition explains the difference better.
                conditions.check(Validator(_version(view, name)) if name in view.names else None)
                text = (
                    f"PUT cannot change {key} from {json.dumps(current[key])}: omit it, and {_CHANGED_ELSEWHERE[key]}"
                )
                raise Refused("conflict", text)

    proposal = Proposal(name, _given(body), replaces=True, force=force, dry_run=dry_run)
    return await _change_service(call, name, conditions, lambda admin: admin.define(proposal), wait_s, check=check)


async def set_service(
    call: Call,
    name: Name,
    body: ChangedSettings,
    conditions: Conditions,
    wait_s: _Wait = WAIT_S,
    force: _Force = False,
    dry_run: _DryRun = False,
) -> ServiceChange:
    """Change some settings of a service, and keep the others."""
    proposal = Proposal(name, _given(body), creates=False, replaces=True, force=force, dry_run=dry_run)
    return await _change_service(call, name, conditions, lambda admin: admin.define(proposal), wait_s)


async def restart_service(call: Call, name: Name, conditions: Conditions, wait_s: _Wait = WAIT_S) -> ServiceChange:
    """Stop a service, and start it again on the same node."""
    return await _change_service(call, name, conditions, lambda admin: admin.restart(name), wait_s)


async def acknowledge_warnings(call: Call, name: Name, body: Acknowledgement, conditions: Conditions) -> ServiceChange:
    """Accept a service's warnings, so that they no longer affect the cluster's health."""
    return await _change_service(
        call, name, conditions, lambda admin: admin.acknowledge(name, body.ids, undo=body.undo)
    )


async def begin_service_maintenance(
    call: Call, name: Name, conditions: Conditions, wait_s: _Wait = WAIT_S
) -> ServiceChange:
    """Turn on maintenance for one service."""
    return await _change_service(call, name, conditions, lambda admin: admin.maintenance(name, on=True), wait_s)


async def end_service_maintenance(
    call: Call, name: Name, conditions: Conditions, wait_s: _Wait = WAIT_S
) -> ServiceChange:
    """Turn off maintenance for one service."""
    return await _change_service(call, name, conditions, lambda admin: admin.maintenance(name, on=False), wait_s)


async def remove_service(call: Call, name: Name, conditions: Conditions) -> ServiceChange:
    """Remove a service, which must not be running."""
    return await _change_service(call, name, conditions, lambda admin: admin.remove(name), check=lambda *_: None)


async def start_service(call: Call, name: Name, conditions: Conditions, wait_s: _Wait = WAIT_S) -> ServiceChange:
    """Start a service, and reset its failure counts."""
    return await _change_service(call, name, conditions, lambda admin: admin.start(name), wait_s)


async def stop_service(call: Call, name: Name, conditions: Conditions, wait_s: _Wait = WAIT_S) -> ServiceChange:
    """Stop a service until it is started again."""
    return await _change_service(call, name, conditions, lambda admin: admin.stop(name), wait_s)


async def move_service(
    call: Call, name: Name, body: Destination, conditions: Conditions, wait_s: _Wait = WAIT_S
) -> ServiceChange:
    """Stop a service, and start it on another node."""
    return await _change_service(call, name, conditions, lambda admin: admin.move(name, body.nodeid or 0), wait_s)


async def drain_node(call: Call, nodeid: NodeNumber, wait_s: _Wait = WAIT_S) -> ServiceChange:
    """Move all services off a node, and keep them off."""

    def drain(admin: Admin) -> Change:
        if all(node.nodeid != nodeid for node in admin.view().nodes):
            raise Refused("not_found", f"node {nodeid} is not in this cluster")
        return admin.drain(nodeid)

    return await _change(call, drain, wait_s)


async def undrain_node(call: Call, nodeid: NodeNumber) -> ServiceChange:
    """Let a drained node run services again."""
    return await _change(call, lambda admin: admin.undrain(nodeid))


async def begin_maintenance(call: Call, wait_s: _Wait = WAIT_S) -> ServiceChange:
    """Turn on maintenance mode: highly available services stay where they are, even if quorum is lost."""
    return await _change(call, lambda admin: admin.maintenance(on=True), wait_s)


async def end_maintenance(call: Call, wait_s: _Wait = WAIT_S) -> ServiceChange:
    """Turn off maintenance mode, so that highly available services are restarted and moved again."""
    return await _change(call, lambda admin: admin.maintenance(on=False), wait_s)


OPERATIONS: Final = (
    Operation("GET", "/services", "viewer", list_services),
    Operation("GET", "/services/{name}", "viewer", get_service),
    Operation("PUT", "/services/{name}", "admin", put_service),
    Operation("PATCH", "/services/{name}", "admin", set_service),
    Operation("DELETE", "/services/{name}", "admin", remove_service),
    Operation("POST", "/services/{name}/start", "admin", start_service),
    Operation("POST", "/services/{name}/stop", "admin", stop_service),
    Operation("POST", "/services/{name}/move", "admin", move_service),
    Operation("POST", "/services/{name}/restart", "admin", restart_service),
    Operation("POST", "/services/{name}/acknowledge", "admin", acknowledge_warnings),
    Operation("PUT", "/services/{name}/maintenance", "admin", begin_service_maintenance),
    Operation("DELETE", "/services/{name}/maintenance", "admin", end_service_maintenance),
    Operation("POST", "/nodes/{nodeid}/drain", "admin", drain_node),
    Operation("POST", "/nodes/{nodeid}/undrain", "admin", undrain_node),
    Operation("PUT", "/maintenance", "admin", begin_maintenance),
    Operation("DELETE", "/maintenance", "admin", end_maintenance),
)
