"""Keeps a service whose failed stop has cost one host from costing the next (OWN-30).

The blame is written into the owner record before the host is reset or powered off, so it outlasts that host. The
owner withdraws it if the service stops after all. Otherwise it becomes final, and no further failed stop costs a
host.

A setup that has never run would probably fail on the next node too, so its failed stop costs no host at all. It stays
blocked, and is suspended if its host is lost for another reason.
"""

from collections.abc import Callable, Mapping

from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.migrations import lacks_setup
from totemd.ha.core.ports import Workload
from totemd.ids import NodeId
from totemd.ownership.rules import Blame, OwnerRecord, Setup
from totemd.ownership.states import INACTIVE, SUPERVISED, State
from totemd.record import replace


def setup_of(workload: Workload) -> Setup:
    """Return what this host has started."""
    return Setup(workload.resources.checksum, workload.started_versions)


def has_run(stored: OwnerRecord | None, setup: Setup) -> bool:
    """Return whether a start with this setup has succeeded on any node."""
    if stored is None or not stored.ran_on:
        return False
    if lacks_setup(stored):
        return True
    # An agent that the failed start has not reached shows an older version. An unknown one is 0.
    versions = zip(setup.versions, stored.ran_with.versions, strict=False)
    is_edited = any(0 < proven < started for started, proven in versions)
    return setup.parts == stored.ran_with.parts and not is_edited


def new_blame(stored: OwnerRecord, definition: Definition, cause: str = "", *, suspends: bool) -> Blame:
    """Return the blame for a stop that has failed on the recorded owner."""
    return Blame(stored.owner.nodeid, cause, definition.request, suspends=suspends)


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


def why_spared(name: str) -> str:
    """Say why a blocked service that has never run costs no host, and how to get rid of it."""
    return (
        "it has never run as it is now defined, so no host is fenced for it; before you clean up, run "
        f"`totemctl service stop {name} --no-wait`, and afterwards correct or remove the service"
    )


def why_suspended(name: str, blame: Blame, label: Callable[[NodeId], str]) -> str:
    """Say what has happened, and how to resume the service."""
    cause = f" ({blame.cause})" if blame.cause else ""
    return (
        f"the service is suspended, because {label(blame.nodeid)} was reset or powered off after it failed to stop "
        f"there{cause}; correct that, then run `totemctl service start {name}`"
    )
