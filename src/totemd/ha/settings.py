"""The table of a service's settings. The options, the API's bodies, the console's form and the status derive from it.

A row describes the field of the same name in `Definition` or one of its parts, which gives its type and default.
"""

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import fields
from enum import Enum
from typing import Any, Final

from totemd.documents import InvalidDocument
from totemd.ha.core.model.definitions import FOLLOWS_COMMAND, Definition, Fencing, Resources
from totemd.ha.core.model.memory import format_mib
from totemd.ha.core.model.payload_names import FORMS
from totemd.record import record, replace
from totemd.releases import Feature, Release

Settings = Mapping[str, Any]
"""Some or all settings of a service, by key. None stands for the default that suits the service."""


class Kind(Enum):
    """How a value is typed and spelled out. A RANKING of nodes has an order, and NODES have none."""

    TEXT, FLAG, TIME, COUNT, LIST, UNITS, SERVICES, NODES, RANKING, MEMORY = range(10)


@record
class Setting:
    """One setting. `label` names it in the console, which folds it into `group`."""

    key: str
    option: str
    kind: Kind
    label: str
    help: str
    group: str = ""
    since: Release | None = None
    """The cluster version that a value other than the default needs, for a setting that the previous release lacks."""
    metavar: str = ""
    title: str | None = ""
    """Its row in the status, if that differs from `label`. None if a sentence there covers it."""
    bounds: tuple[int, int] = (0, 2**32 - 1)
    """For a COUNT, the numbers that are not a usage error."""
    stateful: float | None = None
    """The default for a service with a disk or a guest, if it has its own."""
    root_only: bool = False
    """Whether the API and the console leave it out. `ha.store.file_guard` must enforce that."""
    choices: tuple[str, ...] = ()
    """For a TEXT, its only values."""
    unit: str = ""
    """For a COUNT, what follows the number in the status."""


_PLACEMENT: Final = "Placement"
_ORDER: Final = "Order"
_CHECKS: Final = "Check timing"
_STOPS: Final = "Stopping and fencing"
_MIGRATION: Final = "Live migration"
_HOST: Final = "Interface, shared units and payloads"

# fmt: off
SETTINGS: Final = (
    Setting("units", "unit", Kind.UNITS, "Units",
            "the systemd units in start order, like nginx.service, installed on all nodes"),
    Setting("addresses", "address", Kind.LIST, "Floating addresses",
            "unused IPv4 or IPv6 addresses with a prefix length, like 192.0.2.10/24",
            metavar="IP/PREFIX", title="Addresses"),
    Setting("check", "check", Kind.TEXT, "Health check",
            "a health check: tcp://HOST:PORT or http[s]://HOST[:PORT]/PATH", metavar="URL", title="Check"),
    Setting("check_command", "check-command", Kind.TEXT, "Check command",
            "a health check that runs as root in a shell on the owner, or everywhere with --follow; "
            "exit status 0 passes", metavar="COMMAND", root_only=True),
    Setting("follow", "follow", Kind.TEXT, "Follow a check",
            "a check that all allowed nodes run: a URL or, from root's totemctl, a command; "
            "the service runs on a node on which it passes",
            metavar="CHECK", title="Follows"),
    Setting("prefer", "prefer", Kind.RANKING, "Preferred nodes",
            "the preferred nodes, best first", _PLACEMENT, title=None),
    Setting("allow", "allow", Kind.NODES, "Allowed nodes",
            "the only nodes that may run the service (default: all)", _PLACEMENT, title="Allowed"),
    Setting("failback", "failback", Kind.FLAG, "Fail back",
            "move the service to a more preferred node when one becomes available", _PLACEMENT, title=None),
    Setting("apart_from", "apart-from", Kind.SERVICES, "Apart from",
            "services that should run on other nodes than this one, even against the preferred nodes",
            _PLACEMENT),
    Setting("memory_mib", "memory", Kind.MEMORY, "Memory",
            "the memory that the service needs, in MiB; it prefers a node with that much room, but is not limited "
            "to it (default: 0, for the memory of its guests)", _PLACEMENT),
    Setting("after", "after", Kind.SERVICES, "Starts after",
            "services that must run, on any node, before this one starts", _ORDER),
    Setting("address_last", "address-last", Kind.FLAG, "Address last",
            "add the addresses after the units have started, and remove them before the units stop",
            _ORDER),
    Setting("check_interval_s", "check-interval", Kind.TIME, "Check interval",
            "the time between checks", _CHECKS, title=None),
    Setting("check_timeout_s", "check-timeout", Kind.TIME, "Check timeout",
            "how long one check may take", _CHECKS, title=None),
    Setting("check_failures", "check-failures", Kind.COUNT, "Failed checks",
            "how many failed checks in a row fail the service",
            _CHECKS, title=None, bounds=(1, 1000)),
    Setting("startup_s", "startup-time", Kind.TIME, "Startup time",
            "how long the check may keep failing after a start; unless it is given, a restart after a failed check "
            "gets less, and a recovery more", _CHECKS, title=None),
    Setting("fixed_startup", "fixed-startup", Kind.FLAG, "Fixed startup time",
            "give every start exactly the startup time, even if that is the default; --startup-time implies this",
            _CHECKS, title=None),
    Setting("grace_s", "grace", Kind.TIME, "Grace time",
            "how long the service may run without quorum", _STOPS, title=None, stateful=10.0),
    Setting("stop_s", "stop-timeout", Kind.TIME, "Stop timeout",
            "how long the service may take to stop after the grace time, before it is killed",
            _STOPS, title=None, stateful=10.0),
    Setting("watchdog_s", "watchdog", Kind.COUNT, "Watchdog timeout",
            "reset the host if the service fails to stop, using a watchdog with this timeout, or 0 for none; "
            "use this for services that write to shared disks, unless the host is a virtual machine, "
            "which needs a fence device for them",
            _STOPS, metavar="SECONDS", title=None, bounds=(0, 3600)),
    Setting("fencing", "fencing", Kind.TEXT, "Power fencing",
            "whether a takeover waits until a fence device has powered the owner off: always (power), never (none), "
            "or if the owner has a device, and the service needs fencing that no watchdog gives it "
            "(auto, the default)",
            _STOPS, choices=tuple(level.value for level in Fencing)),
    Setting("stop_limit_s", "stop-limit", Kind.TIME, "Stop limit",
            "the limit for stopping a unit that has no stop timeout", _STOPS, title=None),
    Setting("restart_wait_s", "restart-wait", Kind.TIME, "Restart wait",
            "how long to wait for the start of a unit that someone has stopped, before the service moves",
            _STOPS, title=None),
    Setting("stall_timeout_s", "stall-timeout", Kind.TIME, "Stall timeout",
            "how long the owner's DRBD disk may complete no request before the service fails over to a current "
            "standby, or 0 to only report it", _STOPS),
    Setting("migration_network", "migration-network", Kind.TEXT, "Migration network",
            "the subnet over which a virtual machine's memory is copied, like 198.51.100.0/24 (default: the ring's)",
            _MIGRATION, metavar="SUBNET"),
    Setting("migration_bandwidth_mbit", "migration-bandwidth", Kind.COUNT, "Migration bandwidth",
            "the highest rate of that copy, in Mbit/s (default: 0, for as much as the link carries without "
            "delaying the ring)", _MIGRATION, metavar="MBIT", bounds=(0, 1_000_000), unit="Mbit/s"),
    Setting("migration_timeout_s", "migration-timeout", Kind.TIME, "Migration timeout",
            "how long that copy may take before the move is given up", _MIGRATION),
    Setting("interface", "interface", Kind.TEXT, "Network interface",
            "network interface for the floating addresses (default: the interface on the same subnet)",
            _HOST, metavar="NAME", title="Interface"),
    Setting("shared", "shared", Kind.UNITS, "Shared units",
            "units that the service pulls in, but that may run on every node",
            _HOST, title="Shared"),
    Setting("payloads", "payload", Kind.LIST, "Payloads",
            f"the containers and guests that the units start, which totemd stops on every other node: {FORMS} "
            "(needed if a unit uses docker, podman or libvirt)",
            _HOST, metavar="KIND:NAME"),
)
# fmt: on
BY_KEY: Final = {setting.key: setting for setting in SETTINGS}

BLANK: Final = Definition(Resources())
PARTS: Final = ("resources", "terms", "supervision")
_PART_OF: Final = {field.name: part for part in PARTS for field in fields(getattr(BLANK, part))}


def settings_of(definition: Definition) -> dict[str, Any]:
    """Return all settings of a definition."""
    return {key: getattr(getattr(definition, _PART_OF[key]) if key in _PART_OF else definition, key) for key in BY_KEY}


def with_values(definition: Definition, values: Mapping[str, Any]) -> Definition:
    """Return `definition` with other values for fields of its own or of its parts."""
    for key, value in values.items():
        part = _PART_OF.get(key)
        change = {part: replace(getattr(definition, part), **{key: value})} if part else {key: value}
        definition = replace(definition, **change)
    return definition


DEFAULTS: Final = settings_of(BLANK)

_MEANT_AS_URL: Final = re.compile(r"\s*([\w.-]*:|\[[\da-fA-F]*:|\w[\w.-]*/|//|(localhost|https?|tcp|\d[\d.]*)?$)")
"""How a URL begins, even a mistyped one, and no command does."""


def with_implied(settings: Settings) -> Settings:
    """Add the settings that --startup-time and --follow COMMAND stand for. Raise InvalidDocument if they conflict."""
    complete = dict(settings)
    if "startup_s" in settings and settings.get("fixed_startup") is None:
        complete["fixed_startup"] = settings["startup_s"] == DEFAULTS["startup_s"]
    follow = settings.get("follow")
    if follow and follow != FOLLOWS_COMMAND and not _MEANT_AS_URL.match(follow):
        if settings.get("check_command"):
            raise InvalidDocument("a service has only one command: join those of --follow and --check-command with &&")
        complete["follow"] = FOLLOWS_COMMAND
        complete["check_command"] = follow
    return complete


def canonical(key: str, value: Any) -> Any:
    """Return a value as it is stored: with full unit names, and with sets in order. Nodes must be given by id."""
    match BY_KEY[key].kind:
        case Kind.UNITS:
            return tuple(unit if "." in unit else f"{unit}.service" for unit in value)
        case Kind.NODES | Kind.SERVICES:
            return tuple(sorted(set(value)))
        case Kind.RANKING:
            return tuple(dict.fromkeys(value))
        case Kind.LIST:
            return tuple(value)
    return value


def explained(setting: Setting) -> str:
    """Return a setting's help, with its default if that is a number."""
    default, unit = DEFAULTS[setting.key], "s" if setting.kind is Kind.TIME else ""
    if not default or setting.kind not in (Kind.TIME, Kind.COUNT):
        return setting.help
    other = f", or {setting.stateful:g}{unit} with a disk or a guest" if setting.stateful else ""
    return f"{setting.help} (default: {default:g}{unit}{other})"


def status_rows(
    definition: Definition, services: Collection[str], node_name: Callable[[int], str]
) -> Iterator[tuple[str, str]]:
    """Yield the title and text of each setting that has a row of its own, unless it has its default."""
    for key, value in settings_of(definition).items():
        setting = BY_KEY[key]
        if setting.title is None or value == DEFAULTS[key]:
            continue
        match setting.kind:
            case Kind.FLAG:
                text = "yes"
            case Kind.TIME:
                text = f"{value:g} s"
            case Kind.COUNT if setting.unit:
                text = f"{value} {setting.unit}"
            case Kind.MEMORY:
                text = format_mib(value)
            case Kind.NODES | Kind.RANKING:
                text = ", ".join(map(node_name, value))
            case Kind.SERVICES:
                text = ", ".join(one if one in services else f"{one} (removed)" for one in value)
            case _:
                text = ", ".join(value) if isinstance(value, tuple) else str(value)
        yield setting.title or setting.label, text


def new_features(old: Definition | None, new: Definition) -> Iterator[Feature]:
    """Yield the settings of the change that need a cluster version."""
    before = settings_of(old or BLANK)
    for key, value in settings_of(new).items():
        setting = BY_KEY[key]
        if setting.since and value not in (before[key], DEFAULTS[key]):
            yield Feature(f"--{setting.option}", setting.since)
