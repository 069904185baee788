"""What each runner reports about its node and the services there."""

from typing import Final

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.observation import UNEXAMINED, Ability, Activity
from totemd.ha.core.model.templates import payload_of
from totemd.ha.core.model.warning_kinds import kind_of
from totemd.ids import NodeId
from totemd.record import record
from totemd.releases import PREVIOUS, Release, release_of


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
    """A warning about a service on one node, without its effect."""

    id: str
    """As in `Condition`."""
    text: str

    @property
    def kind(self) -> str:
        return kind_of(self.id)


@record
class ManagedUnit:
    """A systemd unit that belongs to a service on one node, by its real name."""

    name: str
    origin: str = ""
    """Why it belongs to the service, such as "part of postgresql.service"; empty if it is listed by this name."""
    disk: bool = False
    """Whether it mounts or activates storage that two hosts can write."""
    missing: bool = False
    """Whether systemd cannot load it, so that `disk` says nothing."""
    escapes: bool = False
    """Whether its payload is known to run outside its cgroup."""
    needs_stop_command: bool = False
    """Whether, apart from that, only its stop command may end what it has set up for the service."""
    may_return: bool = False
    """Whether it uses an engine for a container or guest that has no guard, and that a boot may start (OWN-42)."""
    engine_use: str = ""
    """The evidence for that and any suggested names, as a clause that follows "it"."""
    outside_work: str = ""
    """The evidence for `escapes`, as a clause."""
    used_mount: str = ""
    """Where its disk is mounted, if that has only been observed."""

    @property
    def is_stateful(self) -> bool:
        """Whether it is a disk, a guest or an agent."""
        return bool(self.disk or payload_of(self.name))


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


@record
class AccountId:
    """The id of a user or group with which a unit has written the service's data."""

    unit: str
    setting: str
    """The unit's User= and Group= at that time."""
    kind: str
    """Either "user" or "group"."""
    name: str
    number: int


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
    ruled_out: tuple[str, ...] = ()
    """The ids of conditions with the effect LEAVES that the node has looked for, and is sure not to have."""
    unloadable_runs: tuple[str, ...] = ()
    """The latest runs of the service's guests whose memory the node has failed to load."""
    account_ids: tuple[AccountId, ...] = ()
    """Those that any node has reported, and that hold on this one."""
    used_mounts: tuple[str, ...] = ()
    """Each `ManagedUnit.used_mount` of the service's last run on the node. Unlike that, these outlast the stop."""


@record
class StoredObservation:
    """An `Observation` as it is stored, without its conditions."""

    activity: Activity = Activity.ABSENT
    evidence: str = ""
    has_lapsed: bool = False
    max_age_s: int = 0
    was_present: bool = False
    # These stand for the gravest condition in an entry that has none. Only `migrations` reads them.
    ability: Ability = Ability.ABLE
    obstacle: str = ""
    is_forecast: bool = False


@record
class Fitness:
    """A node's report on whether it can run a particular highly available service."""

    name: str
    revision: int = 0
    problem: str = ""
    """Repeats the gravest bar in `conditions`. Only `migrations` reads it."""
    stray: bool = False
    """Whether some of the service's units or addresses are active here, although this node must not be running it."""
    failures: int = 0
    last_failure: str = ""
    warnings: tuple[Caveat, ...] = ()
    """Repeats the warnings in `conditions`. Only `migrations` reads it."""
    units: tuple[ManagedUnit, ...] = ()
    exposure: Exposure = Exposure()
    check_fails: bool = False
    """Whether the only bar is that the followed check fails, which is normal on a standby."""
    power_fenced: bool = False
    """Whether the service relies on the node's fence device. Only the previous release reads it."""
    observation: StoredObservation = StoredObservation(Activity.UNKNOWN, UNEXAMINED.evidence)
    """`stray` follows from it."""
    unobserved: bool = False
    """Whether `stray` is set only because the node cannot rule out a copy (OWN-33)."""
    has_receiver: bool = False
    """As in `Transfer`. An owner record can still tell of a migration long after its receiver has ended."""
    conditions: tuple[Condition, ...] = ()
    """All of them, the gravest first, and the acknowledged ones last."""


@record
class NodeReport:
    """A node's report on which highly available services it can run.

    `instance` identifies the process that wrote the report. The report is valid only while that process is connected.
    """

    instance: str
    leaving: bool = False
    overlap: str = ""
    services: tuple[Fitness, ...] = ()
    devices: tuple[DeviceReport, ...] = ()
    version: str = ""
    """The writer's version. Unlike the member record, the report outlasts the runner."""
    memory_mib: int = 0
    """The memory that the host has for services; 0 if unknown."""
    edition: int = 0
    """Numbers the writer's reports that may be amended; otherwise 0."""
    is_virtual: bool = False
    """Whether the host is a virtual machine. Release 0.6 does not say."""

    @property
    def release(self) -> Release:
        """The writer's release; UNKNOWN if the report does not say."""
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
