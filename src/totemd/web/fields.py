"""Describes the inputs of the web UI's dialogs. pages/fields.js builds them."""

from collections.abc import Mapping
from inspect import Parameter
from types import NoneType, UnionType
from typing import Any, Final, Literal, NotRequired, TypedDict, Union, get_args, get_origin

from totemd.admin.operation import Argument
from totemd.ha.admin.settings import DEFAULTS, settings_of
from totemd.ha.core.model import Definition


class Field(TypedDict):
    """One input. `kind` is a key of CONTROLS in fields.js, and `choices` are pairs of a value and its label."""

    name: str
    kind: str
    label: str
    help: NotRequired[str]
    value: NotRequired[Any]
    choices: NotRequired[list[tuple[Any, str]]]
    required: NotRequired[bool]
    location: NotRequired[str]
    group: NotRequired[str]


_KINDS: Final = {bool: "boolean", int: "number", float: "number", str: "text", tuple: "list", list: "list"}


def argument_field(argument: Argument, location: str) -> Field:
    """Return the input for an operation's argument. `location` is "query" or "body", unless the path names it."""
    kind = argument.type
    if get_origin(kind) in (Union, UnionType):
        kind = next(each for each in get_args(kind) if each is not NoneType)
    required = argument.default is Parameter.empty
    label = argument.field.label
    field = Field(name=argument.api_name, kind="choice", label=label, location=location, required=required)
    field["value"] = None if required else argument.default
    if get_origin(kind) is Literal:
        field["choices"] = [(None, "")] * (argument.default is None) + [(each, str(each)) for each in get_args(kind)]
    else:
        field["kind"] = _KINDS[get_origin(kind) or kind]
    return field


_NAME: Final = Field(name="name", kind="text", label="Name", help="Letters, digits, - and _.", required=True)

# By group: the name, kind, label and help of each setting. The check command is missing, because only root may set it.
_SERVICE_SETTINGS: Final = {
    "": (
        ("units", "list", "Units", "systemd units in start order, like nginx.service. Install them on all nodes."),
        ("addresses", "list", "Floating addresses", "Unused addresses with a prefix length, like 192.0.2.10/24."),
        ("check", "text", "Health check", "Optional: tcp://HOST:PORT or http[s]://HOST/PATH."),
        ("follow", "text", "Follow a check", "A URL that all nodes check. One that passes holds the addresses."),
    ),
    "Placement": (
        ("prefer", "ranking", "Preferred nodes", ""),
        ("allow", "subset", "Allowed nodes", "With none selected, all nodes may run the service."),
        ("failback", "boolean", "Fail back", "Move to a more preferred node when one becomes available."),
        ("apart_from", "list", "Apart from", "Services that should run on other nodes than this one."),
    ),
    "Check timing": (
        ("check_interval_s", "number", "Check interval (s)", ""),
        ("check_timeout_s", "number", "Check timeout (s)", ""),
        ("check_failures", "number", "Failed checks", "This many in a row fail the service."),
        ("startup_s", "number", "Startup time (s)", "How long the check may keep failing after a start."),
    ),
    "Stopping and fencing": (
        ("grace_s", "number", "Grace time (s)", "How long the service may run without quorum."),
        ("stop_s", "number", "Stop timeout (s)", "After the grace time, how long it may take to stop."),
        ("watchdog_s", "number", "Watchdog timeout (s)", "Resets the host if the service fails to stop. 0 is off."),
        ("stop_limit_s", "number", "Stop limit (s)", "For a unit without a stop timeout of its own."),
        ("restart_wait_s", "number", "Restart wait (s)", "How long a unit that someone has stopped may stay so."),
    ),
    "Interface and shared units": (
        ("interface", "text", "Network interface", "By default, the one on the address's subnet."),
        ("shared", "list", "Shared units", "Units that the service pulls in, but that may run on every node."),
    ),
}


def service_fields(definition: Definition | None, names: Mapping[int, str]) -> list[Field]:
    """Return the inputs that edit a service, or that add one if `definition` is None. `names` are the nodes'."""
    values = DEFAULTS if definition is None else settings_of(definition)
    fields = [_NAME] if definition is None else []
    for group, settings in _SERVICE_SETTINGS.items():
        for name, kind, label, text in settings:
            field = Field(name=name, kind=kind, label=label, help=text, value=values[name], group=group)
            if kind in ("ranking", "subset"):
                # A removed node stays visible, so that it can be deselected.
                known = {nodeid: f"node {nodeid}" for nodeid in values[name]} | dict(names)
                field["choices"] = sorted(known.items())
            field["required"] = kind == "number"
            fields.append(field)
    return fields
