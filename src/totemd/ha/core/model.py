"""Parses and validates the files that describe highly available services.

The files are in the replicated file system, under /totemd-services. An administrator writes the settings:

- definitions/NAME: the settings of one service (`Definition`).
- policy: the settings for all services (`Policy`).
- fence-devices/ID: that a node can be powered off (`FenceDevice`). The parameters are in /totemd-fencing/ID.

The totemd-services process on each node writes the state:

- owners/NAME: which node may run the service now (`OwnerRecord`).
- nodes/ID: which services the node is able to run (`NodeReport`).
- nodes/changes/ID-NUMBER: what has changed since that report (`Amendment`).
- nodes/timers: when each persistent timer last started its job (`Stamps`).
- nodes/logs/NAME.ID: the log lines of a service's last failure on a node, for root and on-call tokens.

Programs of earlier releases have the nodes examine a definition in the temporary directory /totemd-inquiries/RANDOM:

- question: the proposed definition (`Inquiry`).
- ID: a node's answer (`Assessment`).

A request for a unit's log lines uses such a directory too, with `log-question` (`LogInquiry`) and a `LogAnswer`.
"""

import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from enum import StrEnum
from ipaddress import ip_address, ip_interface, ip_network
from typing import Final
from urllib.parse import urlsplit

from totemd.files import reserved
from totemd.ha.core import RUNNERS as RUNNERS
from totemd.ha.core.documents import InvalidDocument
from totemd.ha.core.memory import MEMORY_MAX_MIB
from totemd.ha.core.migration import MIGRATION_TIMEOUT_S, Manner
from totemd.ha.core.observation import UNEXAMINED, Observation
from totemd.ha.core.ownership import Terms
from totemd.ha.core.templates import payload_of
from totemd.ids import NodeId
from totemd.limits import SERVICE_ACKNOWLEDGED_MAX, SERVICE_COMMAND_MAX, SERVICE_PARTS_MAX, SERVICE_RELATIONS_MAX
from totemd.record import record, replace
from totemd.releases import PREVIOUS, Release, release_of

ROOT: Final = reserved.SERVICES
DEFINITIONS: Final = f"{ROOT}/definitions"
OWNERS: Final = reserved.OWNERS
NODES: Final = reserved.NODES
FENCE_DEVICES: Final = reserved.FENCE_DEVICES
POLICY: Final = f"{ROOT}/policy"
# Below NODES, which release 0.2.0 does not restore either.
LOGS: Final = f"{NODES}/logs"
AMENDMENTS: Final = f"{NODES}/changes"
# Outside ROOT, where each change makes every runner read the services again.
INQUIRIES: Final = reserved.INQUIRIES
QUESTION: Final = "question"
LOG_QUESTION: Final = "log-question"
GUESTS: Final = reserved.GUESTS
"""The definitions of containers and virtual machines."""
QEMU_UNIT: Final = re.compile(r"ha-qemu@(.+)\.service")

ESCAPES: Final = "escapes"
"""The kind of warning about a unit whose payload runs outside its cgroup, where a kill may not reach it."""
UNGUARDED: Final = "unguarded"
"""The kind of warning about such a payload that cannot be identified, so that a second copy would go unnoticed."""
MOUNT: Final = "mount"
"""The kind of warning about a mount that no watchdog fences."""
UNFENCED_DISK: Final = "unfenced-disk"
"""In an acknowledgement, this stands for all of a service's warnings of that kind."""
# The kinds of warning about an active unit that does not run, what a unit needs to start, and an address in use.
FROZEN_UNIT: Final = "frozen"
MISSING: Final = "missing"
ADDRESS_CONFLICT: Final = "address-conflict"
# The kinds of warning about the way from clients to a service.
UNREACHABLE: Final = "unreachable"
NO_ANSWER: Final = "no-answer"
CUT_OFF: Final = "cut-off"
PACKET_SIZE: Final = "packet-size"
NO_GATEWAY: Final = "no-gateway"
PORT_TAKEN: Final = "port-taken"
# The kinds of warning about a guest: it fails its trial, does not execute, writes to a live snapshot, or cannot leave.
UNSTARTABLE: Final = "unstartable"
PAUSED_GUEST: Final = "paused"
DIVERTED: Final = "diverted"
MOVE_REFUSED: Final = "move-refused"
# The kinds of warning about a replicated disk: it is not redundant, must not be used, or its writes wait.
REPLICATION: Final = "replication"
OUTDATED_DISK: Final = "outdated-disk"
FROZEN_DISK: Final = "frozen-disk"
DIFFERING_DISKS: Final = "differences"
OVERWRITTEN_DISK: Final = "overwritten"
MISJUDGED_DISK: Final = "misjudged-disk"
DRBD_SETTINGS: Final = "drbd-settings"
# The kinds of warning about IO that stands still: the service's own, or that of a DRBD standby.
STALLED_DISK: Final = "stalled-disk"
STALLED_STANDBY: Final = "stalled-standby"
# The kinds of warning about a copy that was stopped, and about a node that cannot tell whether it has one.
STRAY_COPY: Final = "stray"
UNOBSERVED: Final = "unobserved"
LATE_STOP: Final = "late-stop"
"""The warning that an old owner has missed its deadline."""

FOLLOWS_COMMAND: Final = "check-command"
"""As `Definition.follow`, this follows only the check command. The stores of all releases keep tokens from that."""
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


def is_runtime_state(path: str) -> bool:
    """Return whether the file `path` holds the runtime state of highly available services, rather than settings.

    Such files record where services run or can run. Restoring them from a backup could start a service on two nodes.
    So could a fence device whose node id now stands for another host.
    An old order to erase could destroy newer versions.
    """
    secrets = reserved.FENCE_SECRETS
    tops = OWNERS, NODES, INQUIRIES, FENCE_DEVICES, secrets, reserved.APPROVALS + secrets, reserved.ERASURES
    return f"{path}/".startswith(tuple(f"{top}/" for top in tops))


def is_transient(path: str) -> bool:
    """Return whether `path` belongs to an inquiry or a failure log, which backups leave out."""
    return f"{path}/".startswith((f"{INQUIRIES}/", f"{LOGS}/"))


def is_momentary(warning: str) -> bool:
    """Return whether a warning concerns one incident, so that its acknowledgement is a command and not a setting."""
    return warning.partition(":")[0] in (UNOBSERVED, STRAY_COPY, LATE_STOP, DIFFERING_DISKS, OVERWRITTEN_DISK)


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
                raise InvalidDocument(f"invalid unit {unit!r}: {_unit_advice(unit)}")
            if _CLUSTER_UNIT.match(unit):
                raise InvalidDocument(
                    f"invalid unit {unit!r}: totemd and corosync units must run on every node, so they cannot fail over"
                )
        if len(self.shared) > SERVICE_PARTS_MAX:
            raise InvalidDocument(f"a service can have at most {SERVICE_PARTS_MAX} shared units")
        for unit in self.shared:
            if len(unit) > _UNIT_LENGTH_MAX or not _SHARED_UNIT.fullmatch(unit):
                raise InvalidDocument(f"invalid shared unit {unit!r}: {_unit_advice(unit)}")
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


def same_resources(old: Resources, new: Resources) -> bool:
    """Return whether at most the check differs, so that the change needs no restart."""
    return old is new or replace(old, check=new.check) == new


def _unit_advice(unit: str) -> str:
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
        raise InvalidDocument(f"invalid check {url!r}: expected tcp://HOST:PORT or http[s]://HOST[:PORT]/PATH")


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
    """Tells a written `startup_s` from the default, if they are equal. Releases up to 0.4.0 did not."""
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
    """If the cluster has devices, and the service has a `risks.Hazard` and no watchdog."""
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
    """The units whose disk prevents a takeover without fencing (OWN-28). Releases up to 0.4.0 listed none."""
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

    def fenceable_among(self, devices: Collection[NodeId]) -> Collection[NodeId]:
        """Return those of the nodes with `devices` that may be powered off for this service."""
        return () if self.fencing == Fencing.NONE else devices

    @property
    def disk_warnings(self) -> set[str]:
        """The ids by which an administrator accepts the risk of `disks_to_fence`."""
        return {f"{MOUNT}:{unit}" for unit in self.disks_to_fence}

    @property
    def needs_fence_device(self) -> bool:
        """Whether one of `disks_to_fence` has neither a watchdog nor an acknowledgement."""
        return not self.terms.watchdog_s and not self.disk_warnings.issubset(self.acknowledged)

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
        self, stored: "Definition | None", recorded: int, target: NodeId, *, restarts: bool, manner: Manner = Manner.ANY
    ) -> "Definition":
        """Return this definition as the next request after `stored`. `recorded` is the number in the owner record."""
        number = max(self.request, recorded) + 1
        since = number if self.started else 0
        if stored and stored.started and self.started:
            since = stored.started_since or stored.request
        restart = number if restarts else self.restart
        return replace(self, request=number, target=target, restart=restart, started_since=since, manner=manner)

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


@record
class Neighbour:
    """The units that another service gets in the same change. A service that is removed has none."""

    name: str
    units: tuple[str, ...] = ()
    shared: tuple[str, ...] = ()

    @property
    def resources(self) -> Resources:
        return Resources(self.units, shared=self.shared)

    def validate(self) -> None:
        """Raise InvalidDocument if a name is malformed."""
        validate_name(self.name)
        if self.units:
            self.resources.validate()


@record
class Inquiry:
    """A question to all nodes: what would this definition of the service `name` do?"""

    name: str
    definition: Definition
    beside: tuple[Neighbour, ...] = ()
    """Release 0.4.0 ignores these."""

    def validate(self) -> None:
        """Raise InvalidDocument if the name is not allowed."""
        validate_name(self.name)


@record
class LogInquiry:
    """A question to one node: what has this unit logged last?"""

    nodeid: NodeId
    unit: str

    def validate(self) -> None:
        """Raise InvalidDocument unless `unit` is the name of one unit. journalctl would also take a pattern."""
        if len(self.unit) > _UNIT_LENGTH_MAX or not _SHARED_UNIT.fullmatch(self.unit):
            raise InvalidDocument(f"invalid unit {self.unit!r}: {_unit_advice(self.unit)}")

    @property
    def is_for_cluster_unit(self) -> bool:
        return bool(_CLUSTER_UNIT.match(self.unit))


@record
class LogAnswer:
    """A unit's last log lines, or the reason why the node does not give them."""

    lines: tuple[str, ...] = ()
    refusal: str = ""


@record
class Policy:
    """The cluster-wide settings for highly available services: maintenance mode, and which nodes are drained."""

    maintenance: bool = False
    drained: tuple[NodeId, ...] = ()
    drained_live: tuple[NodeId, ...] = ()
    """Those of the drained nodes whose guests leave live or not at all."""
    drained_save: tuple[NodeId, ...] = ()
    """Those whose guests leave by an ordinary stop."""

    def manner_of(self, nodeid: NodeId) -> Manner:
        """Return how a node was drained; ANY if it is not."""
        if nodeid not in self.drained:
            return Manner.ANY
        if nodeid in self.drained_live:
            return Manner.LIVE
        return Manner.SAVE if nodeid in self.drained_save else Manner.ANY

    def drains(self) -> dict[NodeId, Manner]:
        return {nodeid: self.manner_of(nodeid) for nodeid in self.drained}

    def with_drains(self, drains: Mapping[NodeId, Manner]) -> "Policy":
        drained = tuple(sorted(drains))
        live = tuple(nodeid for nodeid in drained if drains[nodeid] is Manner.LIVE)
        save = tuple(nodeid for nodeid in drained if drains[nodeid] is Manner.SAVE)
        return replace(self, drained=drained, drained_live=live, drained_save=save)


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


@record
class DeviceReport:
    """One node's experience with a version of another node's fence device."""

    nodeid: NodeId
    version: int
    tested: bool = False
    problem: str = ""
    lies: bool = False
    """Whether it has said "off" about a running node, and not "on" since."""
    holdup: str = ""
    """Why the node is not fenced, although a service waits for that."""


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
    disk: bool = False
    """Whether it mounts or activates a block device."""
    missing: bool = False
    """Whether systemd cannot load it, so that `disk` says nothing."""
    escapes: bool = False
    """Whether its payload is known to run outside its cgroup."""
    needs_stop_command: bool = False
    """Whether, apart from that, only its stop command may end what it has set up."""
    may_return: bool = False
    """Whether another supervisor is known to start its payload at a boot, and no guard can prevent that."""

    @property
    def is_stateful(self) -> bool:
        """Whether it is a disk, a guest or an agent."""
        return bool(self.disk or payload_of(self.name))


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
    check_failure: str = ""
    """Why the URL that the service is to follow fails here."""
    qemu_version: tuple[int, ...] = ()
    """As in `Exposure`, if the service exists."""
    power_fenced: bool = False
    """As in `Fitness`. The asking node sets it."""
    shared_disks: tuple[str, ...] = ()
    """The names and UUIDs of its volume groups, on which the nodes must agree."""
    why_not_live: str = ""
    """Why the guests that run here cannot move live, or else why this node cannot receive them. Follows "because"."""
    why_not_saved: str = ""
    """Why the guests that run here cannot be saved. Follows "because"."""
    mounted_disks: tuple[str, ...] = ()
    """The devices and images that `units` mount."""


@record
class Listener:
    """A listening TCP socket."""

    address: str
    port: int


@record
class Mirror:
    """A DRBD resource that is up on a node. What its configuration does not reveal is empty."""

    resource: str
    peer: str = ""
    """The other host's name."""
    ends: tuple[Listener, ...] = ()
    """Where the two hosts listen for each other."""


SURVEY_S: Final = 5.0
"""How often a runner examines the exposure of each service."""


@record
class Exposure:
    """What connects a service to its clients on one node. The other nodes compare it with what they have."""

    listeners: tuple[Listener, ...] = ()
    """Empty unless the service runs on the node."""
    default_routes: tuple[int, ...] = ()
    """Those IP versions of the service's addresses for which the node has a default route."""
    qemu_version: tuple[int, ...] = ()
    """The major and minor version of the QEMU that would save the service's guest, or load it."""
    reaches_gateway: bool = False
    """Whether a standby that cannot reach an address of the service gets an answer from a gateway of that network."""
    exceeded_startup_s: float = 0.0
    """A time that was too short for what may have been a recovery from a crash. The next node waits longer."""
    mirrors: tuple[Mirror, ...] = ()
    memory_mib: int = 0
    """The memory that the definitions of the service's guests ask for."""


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
    exposure: Exposure = Exposure()
    check_fails: bool = False
    """Whether `problem` is only that the followed check fails, which is normal on a standby."""
    power_fenced: bool = False
    """Whether the service relies on the node's fence device."""
    observation: Observation = UNEXAMINED
    """`problem` and `stray` follow from it. Release 0.4.0 reads and writes only those."""
    unobserved: bool = False
    """Whether `stray` is set only because the node cannot rule out a copy (OWN-33)."""
    has_receiver: bool = False
    """As in `Transfer`. An owner record can still tell of a migration long after its receiver has ended."""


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
    heeds_fencing: bool = False
    """Readers up to release 0.4 tell the writer's age by this and `level`, instead of `version`."""
    devices: tuple[DeviceReport, ...] = ()
    version: str = ""
    """The writer's version. Unlike the member record, the report outlasts the runner."""
    memory_mib: int = 0
    """The memory that the host has for services; 0 if unknown."""
    edition: int = 0
    """Numbers the writer's reports that may be amended; otherwise 0."""

    @property
    def release(self) -> Release:
        """The writer's release; UNKNOWN before 0.5."""
        return release_of(self.version)

    @property
    def is_too_old(self) -> bool:
        """Whether an upgrade has skipped a release, so that this runner cannot count on the writer (OWN-27)."""
        return self.release < PREVIOUS


@record
class Amendment:
    """The entries that have changed since a `NodeReport`, or since its previous amendment (OWN-35)."""

    instance: str
    edition: int
    services: tuple[Fitness, ...] = ()
    removed: tuple[str, ...] = ()

    def apply_to(self, entries: dict[str, Fitness]) -> None:
        for name in self.removed:
            entries.pop(name, None)
        for fitness in self.services:
            entries[fitness.name] = fitness


def amendment_path(nodeid: NodeId, number: int) -> str:
    return f"{AMENDMENTS}/{nodeid}-{number}"
