"""The questions that an administrator's command asks the runners, and their answers."""

from totemd.documents import InvalidDocument
from totemd.ha.core.model.definitions import (
    Definition,
    Resources,
    is_cluster_unit,
    is_unit_name,
    unit_advice,
    validate_name,
)
from totemd.ha.core.model.reports import Caveat, ManagedUnit
from totemd.ids import NodeId
from totemd.limits import UNIT_LOG_LINES
from totemd.record import record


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
    tries_command: bool = False
    """Whether the nodes are to run the check command once."""
    is_from_root: bool = False
    """Whether no API token asks. The runner sets it."""

    def validate(self) -> None:
        """Raise InvalidDocument if the name is not allowed."""
        validate_name(self.name)


@record
class LogInquiry:
    """A question to one node: what has this unit logged last?"""

    nodeid: NodeId
    unit: str
    lines: int = UNIT_LOG_LINES

    def validate(self) -> None:
        """Raise InvalidDocument unless `unit` is the name of one unit. journalctl would also take a pattern."""
        if not is_unit_name(self.unit):
            raise InvalidDocument(f"invalid unit {self.unit!r}: {unit_advice(self.unit)}")

    @property
    def is_for_cluster_unit(self) -> bool:
        return is_cluster_unit(self.unit)


@record
class LogAnswer:
    """A unit's last log lines, or the reason why the node does not give them."""

    lines: tuple[str, ...] = ()
    refusal: str = ""


@record
class Barrier:
    """Why a guest's memory cannot go to one node. `cause` follows "because"."""

    nodeid: NodeId
    cause: str
    keeps_guest: bool = False
    """Whether the move is refused. Otherwise it is only not live."""
    is_unforeseen: bool = False
    """Whether the node has merely not answered. Then a guest that would boot cold leaves only if it must."""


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
    """Why the check that the service is to follow fails here."""
    qemu_version: tuple[int, ...] = ()
    """As in `Exposure`, if the service exists."""
    is_virtual: bool = False
    """As in `NodeReport`."""
    shared_disks: tuple[str, ...] = ()
    """The names and UUIDs of its volume groups, on which the nodes must agree."""
    is_problem_of_boot: bool = False
    """Whether `problem` is in a QEMU guest's definition, which a move of the running guest does not use."""
    why_not_live: str = ""
    """Why the guests that run here cannot move live, or else why this node cannot receive them. Follows "because"."""
    why_not_saved: str = ""
    """Why the guests that run here cannot be saved. Follows "because"."""
    why_it_stays: str = ""
    """Why a planned move of the guests that run here is refused. Follows "because"."""
    barriers: tuple[Barrier, ...] = ()
    why_not_now: str = ""
    """The block jobs for which those guests refuse any move. Follows "because"."""
    mounted_disks: tuple[str, ...] = ()
    """The devices and images that `units` mount."""
    payloads: tuple[str, ...] = ()
    """The running containers and guests that totemd stops unless this node owns the service, each as KIND:NAME."""
    followed_mistake: str = ""
    """Why the followed check cannot be run here at all."""
    health_mistake: str = ""
    """The same for a new health check."""
    has_tried_checks: bool = False
    """Whether no trial was left out or cut short."""
    vital_units: tuple[str, ...] = ()
    """The units about which there is an objection because the host needs them."""
