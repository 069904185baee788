"""Keeps a service whose failed stop has cost one host from costing the next (OWN-30).

The blame is written into the owner record before the host is reset or powered off, so it outlasts that host. The
owner withdraws it if the service stops after all. Otherwise it becomes final, and the service is suspended.
"""

from collections.abc import Callable, Mapping

from totemd.ha.core.model import Definition
from totemd.ha.core.ownership import Blame, OwnerRecord
from totemd.ha.core.states import INACTIVE, SUPERVISED, State
from totemd.ids import NodeId
from totemd.record import replace


def standing_blame(stored: OwnerRecord | None, definition: Definition, ended: Mapping[str, int]) -> Blame | None:
    """Return the blame in an owner record, unless it is void. `ended` has the signalled releases (OWN-10)."""
    if stored is None or not stored.blame.nodeid:
        return None
    is_resumed = definition.request != stored.blame.request
    has_stopped_in_time = stored.has_ended(ended) and not stored.blame.is_final
    return None if is_resumed or has_stopped_in_time else stored.blame


def after_loss(blame: Blame | None) -> Blame:
    """Return what to record once the owner's host is gone."""
    return replace(blame, is_final=True) if blame else Blame()


def kept_by_owner(blame: Blame | None, state: State, *, has_rebooted: bool) -> Blame:
    """Return what remains of a standing blame on the recorded owner's host, where the service is in `state`."""
    if blame is None:
        return Blame()
    if blame.is_final or has_rebooted:
        return after_loss(blame)
    has_stopped = state in INACTIVE or state in SUPERVISED
    return Blame() if has_stopped else blame


def why_suspended(name: str, blame: Blame, label: Callable[[NodeId], str]) -> str:
    """Say what has happened, and how to resume the service."""
    cause = f" ({blame.cause})" if blame.cause else ""
    return (
        f"the service is suspended, because {label(blame.nodeid)} was reset or powered off after it failed to stop "
        f"there{cause}; correct that, then run `totemctl service start {name}`"
    )
