"""What an administrator writes: the services' definitions, the policy and the fence devices."""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from enum import StrEnum
from ipaddress import ip_address, ip_interface, ip_network
from itertools import combinations
from typing import Final
from urllib.parse import urlsplit
from zlib import crc32

from totemd.documents import InvalidDocument
from totemd.ha.core.model.memory import MEMORY_MAX_MIB
from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.core.model.urls import public_url
from totemd.ids import NodeId
from totemd.limits import SERVICE_ACKNOWLEDGED_MAX, SERVICE_COMMAND_MAX, SERVICE_PARTS_MAX, SERVICE_RELATIONS_MAX
from totemd.ownership.migration import MIGRATION_TIMEOUT_S, Manner
from totemd.ownership.rules import Terms
from totemd.record import record, replace

QEMU_UNIT: Final = re.compile(r"ha-qemu@(.+)\.service")

FOLLOWS_COMMAND: Final = "check-command"
"""As `Definition.follow`, this follows only the check command. The stores keep tokens from that."""
STARTUP_S: Final = 120.0

ASKS_ITSELF: Final = (
    "the followed check asks the floating address {address}, which says nothing about the node that runs the check: "
    "name the node itself, as in 127.0.0.1"
)

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}")
_UNIT: Final = re.compile(r"\w[\w:.\\-]*(@[\w:.\\-]+(?!\.mount$))?\.(service|mount|socket|timer|path)", re.ASCII)
_SHARED_UNIT: Final = re.compile(
    r"[\w\\][\w:.\\@-]*\.(service|mount|automount|swap|socket|timer|path|target)", re.ASCII
)
_UNIT_TYPE: Final = re.compile(r".*\.(service|mount|automount|swap|socket|timer|path|target|slice|scope|device)")
_UNIT_LENGTH_MAX: Final = 250
_CLUSTER_UNIT: Final = re.compile(r"(totemd|corosync)[.@-]")
_INTERFACE: Final = re.compile(r"(\w[\w.-]{0,14})?", re.ASCII)
_URL: Final = re.compile(r"[!-~]{1,1000}")


def validate_name(name: str) -> None:
    """Raise InvalidDocument unless `name` is allowed for a service or an election."""
    if not _NAME.fullmatch(name):
        raise InvalidDocument(
            f"invalid name {name!r}: expected 1 to 63 letters, digits, '-' or '_', starting with a letter or digit"
        )


@record
class Resources:
    """The parts of a service: systemd units in start order, floating addresses, and the URL of a health check."""

    units: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    interface: str = ""
    """The network interface for the service's floating IP addresses; "" lets each node choose it by subnet."""
    check: str = ""
    shared: tuple[str, ...] = ()
    """Units that the service's units pull in, but that belong to the host and may be active on every node."""

    def validate(self) -> None:
        """Validate a service's systemd units, IP addresses, network interface and health check URL.

        Raise InvalidDocument if any of them is malformed.
        """
        if not 1 <= len(self.units) + len(self.addresses) <= SERVICE_PARTS_MAX:
            raise InvalidDocument(f"a service needs 1 to {SERVICE_PARTS_MAX} systemd units and addresses in total")
        for unit in self.units:
            if len(unit) > _UNIT_LENGTH_MAX or not _UNIT.fullmatch(unit):
                raise InvalidDocument(f"invalid unit {unit!r}: {unit_advice(unit)}")
            if is_cluster_unit(unit):
                raise InvalidDocument(
                    f"invalid unit {unit!r}: totemd and corosync units must run on every node, so they cannot fail over"
                )
        if len(self.shared) > SERVICE_PARTS_MAX:
            raise InvalidDocument(f"a service can have at most {SERVICE_PARTS_MAX} shared units")
        for unit in self.shared:
            if not is_unit_name(unit):
                raise InvalidDocument(f"invalid shared unit {unit!r}: {unit_advice(unit)}")
            if unit in self.units:
                raise InvalidDocument(f"{unit} cannot be both a unit of the service and shared with the host")
        for address in self.addresses:
            if not _is_floating_address(address):
                raise InvalidDocument(
                    f"invalid address {address!r}: expected a host address with its prefix length, like 192.0.2.10/24"
                )
        if len(self.exclusive) < len(self.units) + len(self.addresses):
            raise InvalidDocument("a systemd unit or IP address is listed twice in the service's definition")
        if not _INTERFACE.fullmatch(self.interface):
            raise InvalidDocument(f"invalid network interface {self.interface!r}: expected a name like eth0")
        if self.check:
            _validate_check(self.check)

    @property
    def exclusive(self) -> set[str]:
        """The unit names and IP addresses, none of which may belong to a second service."""
        return {*self.units, *(str(ip_interface(address).ip) for address in self.addresses)}

    @property
    def checksum(self) -> int:
        """Identifies the units and addresses in an owner record."""
        return crc32(" ".join((*self.units, *self.addresses)).encode())


def same_resources(old: Resources, new: Resources) -> bool:
    """Return whether at most the check differs."""
    return old is new or replace(old, check=new.check) == new


def needs_no_restart(old: Resources, new: Resources, managed: Iterable[str]) -> bool:
    """Return whether addresses are at most added, removed or reordered. `managed` names the service's units.

    If one replaces another, the units may have to bind anew. A guest's claim on its disks has the old `checksum`.
    """
    if same_resources(old, new):
        return True
    before = set(old.addresses)
    after = set(new.addresses)
    if not (before <= after or after <= before) or any(map(QEMU_UNIT.fullmatch, (*old.units, *managed))):
        return False
    return same_resources(replace(old, addresses=new.addresses), new)


def is_unit_name(unit: str) -> bool:
    """Return whether `unit` names one unit, of any type that a service may share with the host."""
    return len(unit) <= _UNIT_LENGTH_MAX and bool(_SHARED_UNIT.fullmatch(unit))


def is_cluster_unit(unit: str) -> bool:
    return bool(_CLUSTER_UNIT.match(unit))


def unit_advice(unit: str) -> str:
    """Say how to correct the invalid name `unit`."""
    if "@." in unit or unit.endswith("@"):
        return "a template cannot run; name an instance, like postgresql@15-main.service"
    if unit.startswith("/"):
        return "expected a unit's name; for a mount point, `systemd-escape --path --suffix=mount PATH` prints it"
    if len(unit) > _UNIT_LENGTH_MAX:
        return f"a name can have at most {_UNIT_LENGTH_MAX} characters"
    expected = "expected NAME.service, .mount, .socket, .timer or .path"
    lacks_type = not _UNIT_TYPE.fullmatch(unit) and _UNIT.fullmatch(f"{unit}.service")
    return f"{expected}; did you mean {unit}.service?" if lacks_type else expected


def _is_floating_address(text: str) -> bool:
    try:
        address = ip_interface(text)
    except ValueError:
        return False
    ip, network = address.ip, address.network
    reserved = network.num_addresses > 2 and ip in (network.network_address, network.broadcast_address)
    special = ip.is_multicast or ip.is_unspecified or ip.is_loopback or not network.prefixlen
    return "/" in text and "%" not in text and not (reserved or special)


def _is_subnet(text: str) -> bool:
    try:
        ip_network(text)
    except ValueError:
        return False
    return "/" in text and "%" not in text


def _validate_check(url: str) -> None:
    if not _is_check(url):
        # All users can read why a stored definition is invalid.
        shown = public_url(url)
        raise InvalidDocument(f"invalid check {shown!r}: expected tcp://HOST:PORT or http[s]://HOST[:PORT]/PATH")


def _is_check(url: str) -> bool:
    try:
        parts = urlsplit(url)
        has_port = bool(parts.port)
    except ValueError:
        return False
    known = parts.scheme in ("http", "https") or (parts.scheme == "tcp" and has_port)
    return known and bool(parts.hostname and _URL.fullmatch(url)) and parts.username is None


@record
class Supervision:
    """How the owner checks a service, and how long it waits for it. A change takes effect without a restart."""

    check_command: str = ""
    """A shell command that runs as root, and passes with exit status 0. It runs where the URL check runs."""
    check_interval_s: float = 1.0
    check_timeout_s: float = 3.0
    check_failures: int = 3
    """The number of consecutive failed checks that fail the service."""
    startup_s: float = STARTUP_S
    """How long the check may keep failing after a unit has started or restarted."""
    restart_wait_s: float = 120.0
    """How long to wait for the start of a unit that someone has stopped, before the service moves."""
    stop_limit_s: float = 120.0
    """The limit for a planned stop of a unit that has no stop timeout of its own."""
    fixed_startup: bool = False
    """Tells a written `startup_s` from the default, if they are equal."""
    stall_timeout_s: float = 60.0
    """How long the owner's DRBD disk may complete no request before the service fails over; 0 for no limit."""

    @property
    def has_written_startup(self) -> bool:
        """Whether every start gets exactly `startup_s`."""
        return self.fixed_startup or self.startup_s != STARTUP_S

    def validate(self) -> None:
        """Raise InvalidDocument if a value is out of range."""
        command = self.check_command
        if len(command) > SERVICE_COMMAND_MAX or not command.isprintable() or command.isspace():
            raise InvalidDocument(
                f"invalid check command: expected one line of at most {SERVICE_COMMAND_MAX} printable characters"
            )
        for name, value, least, most, unit in (
            ("check interval", self.check_interval_s, 0.1, 3600, " s"),
            ("check timeout", self.check_timeout_s, 0.1, 3600, " s"),
            ("number of check failures", self.check_failures, 1, 1000, ""),
            ("startup time", self.startup_s, 1, 86400, " s"),
            ("restart wait", self.restart_wait_s, 0, 86400, " s"),
            ("stop limit", self.stop_limit_s, 1, 86400, " s"),
        ):
            if not least <= value <= most:
                raise InvalidDocument(f"invalid {name} {value:g}{unit}: expected {least} to {most}{unit}")
        # By then a standby has reported that its disk has stalled too.
        if self.stall_timeout_s and not 20 <= self.stall_timeout_s <= 86400:
            raise InvalidDocument(f"invalid stall timeout {self.stall_timeout_s:g} s: expected 0, or 20 to 86400 s")


class Fencing(StrEnum):
    """Whether a takeover waits until a fence device has powered the owner off (OWN-22)."""

    AUTO = "auto"
    """If the owner has a device, and the service needs fencing that no watchdog gives it."""
    POWER = "power"
    """Always."""
    NONE = "none"
    """Never: the service behaves as in a cluster without devices."""


@record
class Definition:
    """An administrator's settings for one highly available service."""

    resources: Resources
    terms: Terms = Terms()
    prefer: tuple[NodeId, ...] = ()
    allow: tuple[NodeId, ...] = ()
    """The only nodes that may run the service; empty for all nodes."""
    failback: bool = False
    started: bool = True
    revision: int = 0
    """The version number of the service's settings. Nodes include it when they report whether they can run it."""
    request: int = 0
    """The serial number of the latest request to start, move or reconfigure the service.

    When the number increases, the nodes reset the service's failure counts.
    """
    target: NodeId = 0
    """The node to which the administrator's latest request moves the service; 0 if that request was not a move."""
    supervision: Supervision = Supervision()
    adopt: NodeId = 0
    """The node that already ran the units when the service was added. It becomes the first owner without a restart."""
    restart: int = 0
    """The value of `request` at the latest request to restart the service."""
    maintenance: bool = False
    acknowledged: tuple[str, ...] = ()
    """The ids of the warnings that an administrator has accepted."""
    apart_from: tuple[str, ...] = ()
    """The services with which this one should not share a node. It works both ways, and they need not exist."""
    follow: str = ""
    """The URL of a check that all allowed nodes run, or FOLLOWS_COMMAND. Only a node on which it passes may own it."""
    after: tuple[str, ...] = ()
    """The services that must run, on any node, before this one starts. One that does not exist is ignored."""
    address_last: bool = False
    """Whether the addresses are added after the units have started, and removed before they stop."""
    started_since: int = 0
    """A value of `request` since which no administrator has stopped the service; 0 if unknown."""
    disks_to_fence: tuple[str, ...] = ()
    """The units in which the nodes have found a disk. Only the previous release goes by it."""
    fencing: str = Fencing.AUTO.value
    """A value of `Fencing`."""
    memory_mib: int = 0
    """The memory that placement counts for the service; 0 for that of its guests."""
    manner: Manner = Manner.ANY
    """Belongs to the latest request, like `target`."""
    migration_network: str = ""
    """The subnet in which the target of a live migration listens; empty for its address on the ring."""
    migration_bandwidth_mbit: int = 0
    """The most that a live migration sends, in Mbit/s; 0 for a limit that protects the ring."""
    migration_timeout_s: float = MIGRATION_TIMEOUT_S
    """How long the copy of the memory may take."""
    payloads: tuple[str, ...] = ()
    """The containers and guests that the units start, each as KIND:NAME. A change takes effect without a restart."""
    discarded_runs: tuple[str, ...] = ()
    """The runs of its guests whose memory an administrator has given up. No later run has the same id."""
    stopped_for_handover: bool = False
    """Whether `service apply` has stopped it only to pass one of its parts on, and has yet to start it again."""
    is_unchecked: bool = False
    """Whether its units or addresses have arrived as a file, so that no command has asked the nodes (OWN-44)."""
    guards_since: int = 0
    """The revision that last gave it a unit or payload, for which all nodes need a guard (OWN-45); 0 if none."""

    @property
    def named_payloads(self) -> tuple[PayloadName, ...]:
        return tuple(map(PayloadName.parse, self.payloads))

    def validate(self) -> None:
        """Raise InvalidDocument if a limit is exceeded, or if settings are malformed or contradict each other."""
        if len(self.acknowledged) > SERVICE_ACKNOWLEDGED_MAX:
            raise InvalidDocument(f"a service can have at most {SERVICE_ACKNOWLEDGED_MAX} acknowledged warnings")
        if not 0 <= self.memory_mib <= MEMORY_MAX_MIB:
            raise InvalidDocument(f"invalid memory {self.memory_mib} MiB: expected 0 to {MEMORY_MAX_MIB} MiB")
        if self.fencing not in tuple(Fencing):
            raise InvalidDocument(f"invalid fencing {self.fencing!r}: expected one of {', '.join(Fencing)}")
        if len(self.apart_from) > SERVICE_RELATIONS_MAX:
            raise InvalidDocument(f"a service can be kept apart from at most {SERVICE_RELATIONS_MAX} others")
        if len(self.after) > SERVICE_RELATIONS_MAX:
            raise InvalidDocument(f"a service can start after at most {SERVICE_RELATIONS_MAX} others")
        for name in (*self.apart_from, *self.after):
            validate_name(name)
        if self.follow:
            self._validate_follow()
        self._validate_migration()
        self._validate_payloads()

    def _validate_payloads(self) -> None:
        if len(self.payloads) > SERVICE_PARTS_MAX:
            raise InvalidDocument(f"a service can name at most {SERVICE_PARTS_MAX} payloads")
        for one, other in combinations(self.named_payloads, 2):
            if one.overlaps(other):
                raise InvalidDocument(f"the payloads {one} and {other} name the same thing: leave one of them out")
        if self.payloads and not self.resources.units:
            raise InvalidDocument("--payload needs --unit: totemd stops a payload, but only a unit starts it")

    def _validate_migration(self) -> None:
        if self.migration_network and not _is_subnet(self.migration_network):
            raise InvalidDocument(
                f"invalid migration network {self.migration_network!r}: expected a subnet, like 192.0.2.0/24"
            )
        if not 0 <= self.migration_bandwidth_mbit <= 1_000_000:
            raise InvalidDocument(
                f"invalid migration bandwidth {self.migration_bandwidth_mbit} Mbit/s: expected 0 to 1000000 Mbit/s"
            )
        if not 1 <= self.migration_timeout_s <= 86400:
            raise InvalidDocument(f"invalid migration timeout {self.migration_timeout_s:g} s: expected 1 to 86400 s")

    def requested(
        self, stored: Definition | None, recorded: int, target: NodeId, *, restarts: bool, manner: Manner = Manner.ANY
    ) -> Definition:
        """Return this definition as the next request after `stored`. `recorded` is the number in the owner record."""
        number = max(self.request, recorded) + 1
        since = number if self.started else 0
        if stored and stored.started and self.started:
            since = stored.started_since or stored.request
        restart = number if restarts else self.restart
        new = replace(self, request=number, target=target, restart=restart, started_since=since, manner=manner)
        return replace(new, stopped_for_handover=False) if self.started else new

    @property
    def followed_url(self) -> str:
        return "" if self.follow == FOLLOWS_COMMAND else self.follow

    @property
    def health_command(self) -> str:
        """The check command, unless it is part of the followed check."""
        return "" if self.follow else self.supervision.check_command

    @property
    def has_health_check(self) -> bool:
        """Whether the owner runs a check of its own."""
        return bool(self.resources.check or self.health_command)

    def _validate_follow(self) -> None:
        if self.followed_url:
            _validate_check(self.followed_url)
        elif not self.supervision.check_command:
            raise InvalidDocument("there is no check command to follow: give --follow a command or a URL, or clear it")
        if self.resources.check and not self.resources.units:
            raise InvalidDocument(
                "a service without units cannot have both --follow and --check: the owner runs the followed check"
            )
        with suppress(ValueError):
            if (host := str(ip_address(urlsplit(self.follow).hostname or ""))) in self.resources.exclusive:
                raise InvalidDocument(ASKS_ITSELF.format(address=host))


def payloads_beyond(definition: Definition, other: Definition) -> list[PayloadName]:
    """Return the payloads that `definition` names, except those that `other` names whole."""
    others = other.named_payloads
    return [payload for payload in definition.named_payloads if not any(one.covers(payload) for one in others)]


@record
class Route:
    """The node that a drain has announced for a service. It holds while the service's `request` stays the same."""

    name: str
    request: int
    source: NodeId
    target: NodeId

    def validate(self) -> None:
        """Raise InvalidDocument unless the name could be a service's."""
        validate_name(self.name)


@record
class Policy:
    """The cluster-wide settings for highly available services: maintenance mode, and which nodes are drained."""

    maintenance: bool = False
    drained: tuple[NodeId, ...] = ()
    drained_live: tuple[NodeId, ...] = ()
    """Those of the drained nodes whose guests leave live or not at all."""
    drained_save: tuple[NodeId, ...] = ()
    """Those whose guests leave by an ordinary stop."""
    routes: tuple[Route, ...] = ()
    """Where the services of the drained nodes go. Planned anew, that would depend on which of them stops first."""

    def route_of(self, name: str) -> Route | None:
        return next((route for route in self.routes if route.name == name), None)

    def manner_of(self, nodeid: NodeId) -> Manner:
        """Return how a node was drained; ANY if it is not."""
        if nodeid not in self.drained:
            return Manner.ANY
        if nodeid in self.drained_live:
            return Manner.LIVE
        return Manner.SAVE if nodeid in self.drained_save else Manner.ANY

    def drains(self) -> dict[NodeId, Manner]:
        return {nodeid: self.manner_of(nodeid) for nodeid in self.drained}

    def with_drains(self, drains: Mapping[NodeId, Manner]) -> Policy:
        drained = tuple(sorted(drains))
        live = tuple(nodeid for nodeid in drained if drains[nodeid] is Manner.LIVE)
        save = tuple(nodeid for nodeid in drained if drains[nodeid] is Manner.SAVE)
        routes = tuple(route for route in self.routes if route.source in drains)
        return replace(self, drained=drained, drained_live=live, drained_save=save, routes=routes)


@record
class FenceDevice:
    """What all users may know about the device that powers a node off."""

    agent: str
    """With several devices, the names of their agents, joined by " and "."""
    timeout_s: float

    def validate(self) -> None:
        """Raise InvalidDocument if the timeout is out of range."""
        if not 1 <= self.timeout_s <= 600:
            raise InvalidDocument(f"invalid timeout {self.timeout_s:g} s: expected 1 to 600 s")
