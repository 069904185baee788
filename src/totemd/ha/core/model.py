"""Parses and validates the files that describe highly available services.

The files are in the replicated file system, under /totemd-services. An administrator writes the settings:

- definitions/NAME: the settings of one service (`Definition`).
- policy: the settings for all services (`Policy`).

The totemd-services process on each node writes the state:

- owners/NAME: which node may run the service now (`OwnerRecord`).
- nodes/ID: which services the node is able to run (`NodeReport`).
"""

import re
from collections.abc import Mapping
from ipaddress import ip_interface
from typing import Final
from urllib.parse import urlsplit

from totemd.ha.core import RUNNERS as RUNNERS
from totemd.ha.core.documents import InvalidDocument, decode
from totemd.ha.core.ownership import OwnerRecord, Terms
from totemd.ids import NodeId
from totemd.limits import SERVICE_PARTS_MAX, SERVICES_MAX
from totemd.record import record

ROOT: Final = "/totemd-services"
DEFINITIONS: Final = f"{ROOT}/definitions"
OWNERS: Final = f"{ROOT}/owners"
NODES: Final = f"{ROOT}/nodes"
POLICY: Final = f"{ROOT}/policy"

RUNNER_LEVEL: Final = 1
"""Rises when runners learn settings that older ones would ignore. Runners of release 0.2.0 have level 0."""
ESCAPES: Final = "escapes"
"""The kind of warning about a unit whose payload runs outside its cgroup, where a kill may not reach it."""

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}")
_UNIT: Final = re.compile(r"\w[\w:.\\-]*(@[\w:.\\-]+(?!\.mount$))?\.(service|mount|socket|timer|path)", re.ASCII)
_UNIT_LENGTH_MAX: Final = 250
_CLUSTER_UNIT: Final = re.compile(r"(totemd|corosync)[.@-]")
_INTERFACE: Final = re.compile(r"(\w[\w.-]{0,14})?", re.ASCII)
_URL: Final = re.compile(r"[!-~]{1,1000}")


def is_runtime_state(path: str) -> bool:
    """Return whether the file `path` holds the runtime state of highly available services, rather than settings.

    Such files record where services run or can run. Restoring them from a backup could start a service on two nodes.
    """
    return f"{path}/".startswith((f"{OWNERS}/", f"{NODES}/"))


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
                raise InvalidDocument(f"invalid unit {unit!r}: expected NAME.service, .mount, .socket, .timer or .path")
            if _CLUSTER_UNIT.match(unit):
                raise InvalidDocument(
                    f"invalid unit {unit!r}: totemd and corosync units must run on every node, so they cannot fail over"
                )
        for address in self.addresses:
            if not _is_floating_address(address):
                raise InvalidDocument(
                    f"invalid address {address!r}: expected a host address with its prefix length, like 192.0.2.10/24"
                )
        if len(self.exclusive) < len(self.units) + len(self.addresses):
            raise InvalidDocument("a systemd unit or IP address is listed twice in the service's definition")
        if not _INTERFACE.fullmatch(self.interface):
            raise InvalidDocument(f"invalid network interface {self.interface!r}: expected a name like eth0")
        if self.check and not _is_check(self.check):
            raise InvalidDocument(f"invalid check {self.check!r}: expected tcp://HOST:PORT or http://HOST[:PORT]/PATH")

    @property
    def exclusive(self) -> set[str]:
        """The unit names and IP addresses, none of which may belong to a second service."""
        return {*self.units, *(str(ip_interface(address).ip) for address in self.addresses)}


def _is_floating_address(text: str) -> bool:
    try:
        address = ip_interface(text)
    except ValueError:
        return False
    ip, network = address.ip, address.network
    reserved = network.num_addresses > 2 and ip in (network.network_address, network.broadcast_address)
    special = ip.is_multicast or ip.is_unspecified or ip.is_loopback or not network.prefixlen
    return "/" in text and "%" not in text and not (reserved or special)


def _is_check(url: str) -> bool:
    try:
        parts = urlsplit(url)
        has_port = bool(parts.port)
    except ValueError:
        return False
    known = parts.scheme == "http" or (parts.scheme == "tcp" and has_port)
    return known and bool(parts.hostname and _URL.fullmatch(url)) and parts.username is None


@record
class Supervision:
    """How the owner checks a service, and how long it waits for it. A change takes effect without a restart."""

    check_command: str = ""
    """A shell command that runs as root on the owner, and passes with exit status 0."""
    check_interval_s: float = 1.0
    check_timeout_s: float = 3.0
    check_failures: int = 3
    """The number of consecutive failed checks that fail the service."""
    startup_s: float = 120.0
    """How long the check may keep failing after a unit has started or restarted."""
    restart_wait_s: float = 120.0
    """How long to wait for the start of a unit that someone has stopped, before the service moves."""
    stop_limit_s: float = 120.0
    """The limit for a planned stop of a unit that has no stop timeout of its own."""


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


@record
class Policy:
    """The cluster-wide settings for highly available services: maintenance mode, and which nodes are drained."""

    maintenance: bool = False
    drained: tuple[NodeId, ...] = ()


@record
class Caveat:
    """A warning about a service on one node."""

    id: str
    """KIND:SUBJECT, such as "kill-mode:ssh.service". It is the same on all nodes and in all releases."""
    text: str


@record
class ManagedUnit:
    """A systemd unit that belongs to a service on one node, by its real name."""

    name: str
    origin: str = ""
    """Why it belongs to the service, such as "part of postgresql.service"; empty if it is listed by this name."""


@record
class Assessment:
    """What a proposed definition would do on one node."""

    problem: str = ""
    """Why the node could not run the service; empty if it could."""
    objections: tuple[str, ...] = ()
    """The harm that the definition would do, whichever node runs it."""
    hazards: tuple[str, ...] = ()
    """Why it would be unsafe to run the service on this node."""
    warnings: tuple[Caveat, ...] = ()
    units: tuple[ManagedUnit, ...] = ()
    active: tuple[str, ...] = ()
    """Those of `units` that are active now."""
    dependents: tuple[str, ...] = ()
    """Other active units that systemd would stop together with `units`."""
    running: bool = False
    """Whether a unit that does the service's work is active, as opposed to only a mount or a wrapper."""


@record
class Fitness:
    """A node's report on whether it can run a particular highly available service."""

    name: str
    revision: int = 0
    problem: str = ""
    """Why this node cannot run the service; empty if it can."""
    warning: str = ""
    stray: bool = False
    """Whether some of the service's units or addresses are active here, although this node must not be running it."""
    failures: int = 0
    last_failure: str = ""
    warnings: tuple[Caveat, ...] = ()
    """All warnings, acknowledged or not. `warning` joins the unacknowledged ones for readers of release 0.2.0."""
    units: tuple[ManagedUnit, ...] = ()


@record
class NodeReport:
    """A node's report on which highly available services it can run.

    `instance` identifies the process that wrote the report. The report is valid only while that process is connected.
    """

    instance: str
    leaving: bool = False
    overlap: str = ""
    services: tuple[Fitness, ...] = ()
    level: int = 0
    """The writer's RUNNER_LEVEL."""


class Snapshot:
    """The settings and state of all highly available services, parsed from the replicated file system."""

    def __init__(self, files: Mapping[str, tuple[int, bytes]]) -> None:
        """Parse the services' settings and state from `files`, which maps absolute paths to (version, content)."""
        self.versions = {path: version for path, (version, _) in files.items()}
        self.definitions: dict[str, Definition] = {}
        self.owners: dict[str, OwnerRecord] = {}
        self.reports: dict[NodeId, NodeReport] = {}
        self.policy = Policy()
        self.invalid: dict[str, str] = {}
        """An error message for each file that failed to parse or validate, by path."""
        self._users: dict[str, str] = {}
        # If two definitions conflict, the older one stays valid.
        for path, (_, data) in sorted(files.items(), key=lambda item: (item[1][0], item[0])):
            try:
                self._add(path, data)
            except InvalidDocument as error:
                self.invalid[path] = str(error)

    def _add(self, path: str, data: bytes) -> None:
        directory, _, name = path.rpartition("/")
        if not _NAME.fullmatch(name):
            # For example an editor's backup file.
            return
        if path == POLICY:
            self.policy = decode(Policy, data)
        elif directory == OWNERS:
            self.owners[name] = decode(OwnerRecord, data)
        elif directory == NODES and name.isdigit():
            self.reports[int(name)] = decode(NodeReport, data)
        elif directory == DEFINITIONS:
            definition = decode(Definition, data)
            self.check_room(name, definition.resources)
            self._users.update(dict.fromkeys(definition.resources.exclusive, name))
            self.definitions[name] = definition

    def check_room(self, name: str, resources: Resources) -> None:
        """Check that the service `name` can be defined with `resources`.

        Raise InvalidDocument if there would be too many services, or if a unit or address already belongs to another
        service.
        """
        if len(self.definitions.keys() - {name}) >= SERVICES_MAX:
            raise InvalidDocument(f"a cluster can have at most {SERVICES_MAX} services")
        for part in sorted(resources.exclusive):
            if self._users.get(part, name) != name:
                raise InvalidDocument(f"{part} already belongs to service {self._users[part]}")
