"""Keeps a service whose failed stop has cost one host from costing the next (OWN-30).

The blame is written into the owner record before the host is reset or powered off, so it outlasts that host. The
owner withdraws it if the service stops after all. Otherwise it becomes final, and no further failed stop costs a
host. A service that has never run is then suspended.
"""

from collections.abc import Callable, Mapping

from totemd.ha.core.model import Definition
from totemd.ha.core.ownership import Blame, OwnerRecord
from totemd.ha.core.states import INACTIVE, SUPERVISED, State
from totemd.ids import NodeId
from totemd.record import replace


def new_blame(stored: OwnerRecord, definition: Definition, cause: str = "") -> Blame:
    """Return the blame for a stop that has failed on the recorded owner."""
    return Blame(stored.owner.nodeid, cause, definition.request, suspends=not stored.ran_on)


def standing_blame(stored: OwnerRecord | None, definition: Definition, ended: Mapping[str, int]) -> Blame | None:
    """Return the blame in an owner record, unless it is void. `ended` has the signalled releases (OWN-10)."""
    if stored is None or not stored.blame.nodeid:
        return None
    is_resumed = definition.request != stored.blame.request
    # A move or a restart would only repeat the stop that has cost the host.
    asks_for_stop = definition.target or definition.restart == definition.request
    if asks_for_stop and stored.blame.is_final and not stored.blame.suspends:
        is_resumed = False
    has_stopped_in_time = stored.has_ended(ended) and not stored.blame.is_final
    return None if is_resumed or has_stopped_in_time else stored.blame


def after_loss(blame: Blame | None) -> Blame:
    """Return what to record once the owner's host is gone."""
    return replace(blame, is_final=True) if blame else Blame()


def kept_by_owner(blame: Blame | None, state: State, *, is_host_lost: bool) -> Blame:
    """Return what remains of a standing blame in the record of an owner whose service is in `state`."""
    if blame is None:
        return Blame()
    if blame.is_final or is_host_lost:
        return after_loss(blame)
    has_stopped = state in INACTIVE or state in SUPERVISED
    return Blame() if has_stopped else blame


def why_no_reset(name: str, blame: Blame, label: Callable[[NodeId], str]) -> str:
    """Say that a final blame spares further hosts, and how to end that."""
    return (
        f"{label(blame.nodeid)} was reset or powered off after the service failed to stop there, "
        f"so no other host will be for a failed stop until you run `totemctl service start {name}`"
    )


def why_suspended(name: str, blame: Blame, label: Callable[[NodeId], str]) -> str:
    """Say what has happened, and how to resume the service."""
    cause = f" ({blame.cause})" if blame.cause else ""
    return (
        f"the service is suspended, because {label(blame.nodeid)} was reset or powered off after it failed to stop "
        f"there{cause}; correct that, then run `totemctl service start {name}`"
    )
