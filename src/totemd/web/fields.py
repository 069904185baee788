"""Describes the inputs of the web UI's dialogs. pages/fields.js builds them."""

from collections.abc import Mapping, Sequence
from inspect import Parameter
from types import NoneType, UnionType
from typing import Any, Final, Literal, NotRequired, TypedDict, Union, get_args, get_origin

from totemd.admin.operation import Argument
from totemd.durations import unit_of
from totemd.ha.core.model.definitions import Definition
from totemd.ha.settings import BY_KEY, DEFAULTS, SETTINGS, Kind, explained, settings_of, status_rows
from totemd.ha.status import Overview, ServiceStatus
from totemd.presentation.service_timers import timer_rows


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
        field["kind"] = "duration" if unit_of(argument.api_name) else _KINDS[get_origin(kind) or kind]
    return field


_NAME: Final = Field(name="name", kind="text", label="Name", help="Letters, digits, - and _.", required=True)

_ACKNOWLEDGE: Final = Field(
    name="acknowledge",
    kind="text",
    label="Acknowledge",
    help="The ids of the risks to accept, as a warning or a refusal names them, separated by commas.",
    location="query",
    group=BY_KEY["watchdog_s"].group,
)
_NODE_CONTROLS: Final = {Kind.RANKING: "ranking", Kind.NODES: "subset"}


def service_fields(definition: Definition | None, names: Mapping[int, str]) -> list[Field]:
    """Return the inputs that edit a service, or that add one if `definition` is None. `names` are the nodes'."""
    values = DEFAULTS if definition is None else settings_of(definition)
    fields = [_NAME] if definition is None else []
    for setting in (one for one in SETTINGS if not one.root_only):
        key, text = setting.key, explained(setting)
        kind = "duration" if unit_of(key) else _NODE_CONTROLS.get(setting.kind) or _KINDS[type(DEFAULTS[key])]
        label = setting.label + (" (s)" if key.endswith("_s") else "")
        if setting.kind is Kind.MEMORY:
            label += " (MiB)"
        if setting.unit:
            label += f" ({setting.unit})"
        field = Field(name=key, kind=kind, label=label, help=f"{text[0].upper()}{text[1:]}.", group=setting.group)
        # Which default applies is known only once the nodes have been asked.
        field["value"] = None if definition is None and setting.stateful else values[key]
        field["required"] = kind in ("number", "duration") and field["value"] is not None
        if setting.kind in _NODE_CONTROLS:
            # A removed node stays visible, so that it can be deselected.
            known = {nodeid: f"node {nodeid}" for nodeid in values[key]} | dict(names)
            field["choices"] = sorted(known.items())
        if key == "payloads":
            field["kind"] = "payloads"
        if setting.choices:
            field["kind"] = "choice"
            field["choices"] = [(choice, choice) for choice in setting.choices]
        fields.append(field)
    return [*fields, _ACKNOWLEDGE]


def unit_choice(units: Sequence[str]) -> Field:
    """Return the input that selects whose log to show. The unit that starts last is usually the application."""
    choices = [(unit, unit) for unit in units]
    return Field(name="unit", kind="choice", label="Unit", location="query", choices=choices, value=units[-1])


def service_rows(service: ServiceStatus, overview: Overview, names: Mapping[int, str]) -> list[tuple[str, str]]:
    """Return the settings, the last move and the timers that a service's panel lists."""
    services = [one.name for one in overview.services]

    def label(nodeid: int) -> str:
        return names.get(nodeid, f"node {nodeid}")

    rows = list(status_rows(service.definition, services, label)) if service.definition else []
    if service.migration and not service.migration.is_under_way:
        rows.append(("Last move", service.migration.describe(label)))
    return rows + timer_rows(service)
