"""What all workloads on a host share."""

from collections.abc import Callable, Sequence

from totemd.ha.core.local.check_times import Standbys
from totemd.ha.core.local.stalls import Partner
from totemd.ha.core.model.reports import Fitness
from totemd.ha.runner.activation.jobs import SharedJobs
from totemd.ha.runner.addresses import Network
from totemd.ha.runner.deadman import Deadman
from totemd.ha.runner.footprint import Footprint
from totemd.ha.runner.inventory import Inventory
from totemd.ha.runner.sources.scheduler import Scheduler
from totemd.ha.runner.vetter import Vetter
from totemd.ids import NodeId
from totemd.record import record


@record
class Facilities:
    """The callbacks take the service's name."""

    nodeid: NodeId
    inventory: Inventory
    network: Network
    scheduler: Scheduler
    kill: Callable[[Footprint], object]
    """Kills a service at the end of the runner's current or next step, together with all others that are due."""
    deadman: Deadman
    jobs: SharedJobs
    changed: Callable[[str], object]
    publish_log: Callable[[str, Sequence[str]], object]
    standbys: Callable[[str], Standbys]
    note_bug: Callable[[str, Exception], object]
    """Logs an unexpected exception, and shows it as a warning."""
    log: Callable[[str], object] = print
    note: Callable[[str, str, str], object] = print
    """Records an event and its text in the history."""
    partner: Callable[[str], Partner] = lambda _name: Partner()
    reports: Callable[[str], Sequence[Fitness]] = lambda _name: ()
    note_ending: Callable[[str, str], object] = lambda _name, _text: None
    """Adds the stop or kill of a container or guest to the history. It does not log, which could hold up a kill."""
    vetter: Vetter | None = None
    """Only an unchecked definition needs it."""
    is_virtual: bool = False
