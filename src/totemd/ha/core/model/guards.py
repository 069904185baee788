"""No unit or payload becomes a service's before every node has its guard (OWN-45).

A node without the guard may start an enabled unit at its next boot, beside the owner. So whatever stores a definition
with new units or payloads marks it with that revision, in `guards_since`. A node reports on a revision only after it
has written the guards, and its report outlasts it. The service starts once every listed node has such a report,
or the administrator has accepted the node's risk. The owner record then ends the wait for good, so that a node which
goes or joins later delays no failover.
"""

from collections.abc import Iterable

from totemd.ha.core.model.definitions import Definition, payloads_beyond
from totemd.ha.core.model.reports import Fitness
from totemd.ha.core.model.warning_kinds import NO_GUARD, OBJECTION, kind_of
from totemd.ids import NodeId
from totemd.ownership.rules import OwnerRecord
from totemd.record import replace


def risk_id(nodeid: NodeId) -> str:
    """Return the id by which an administrator accepts that a node has no guard."""
    return f"{NO_GUARD}:{nodeid}"


def needs_guards(old: Definition | None, new: Definition, record: OwnerRecord | None) -> bool:
    """Return whether the change gives the service a unit or payload that the nodes may not guard yet."""
    if not new.resources.units:
        return False
    if old is None:
        return not _has_run_as(new, record)
    has_new_unit = not set(new.resources.units) <= set(old.resources.units)
    # A unit that is no longer shared with the host becomes the service's.
    shares_less = not set(old.resources.shared) <= set(new.resources.shared)
    return has_new_unit or shares_less or bool(payloads_beyond(new, old))


def _has_run_as(definition: Definition, record: OwnerRecord | None) -> bool:
    """A record does not say with which payloads the service ran."""
    return record is not None and record.ran_with.parts == definition.resources.checksum and not definition.payloads


def with_guard_wait(
    old: Definition | None, new: Definition, record: OwnerRecord | None, accepted: Iterable[str] = ()
) -> Definition:
    """Return `new`, which has its final revision, as it is to be stored. `accepted` are the ids given with it."""
    if needs_guards(old, new, record):
        # An acceptance holds for one change.
        lasting = {one for one in new.acknowledged if kind_of(one) != NO_GUARD}
        return replace(new, guards_since=new.revision, acknowledged=tuple(sorted(lasting.union(accepted))))
    if old is None or not new.resources.units:
        return replace(new, guards_since=0)
    is_undone = old.resources.checksum != new.resources.checksum and _has_run_as(new, record)
    return replace(new, guards_since=0 if is_undone else old.guards_since)


def awaits_guards(definition: Definition, record: OwnerRecord | None) -> bool:
    """Return whether no owner has yet seen all nodes guard the definition's units and payloads."""
    return definition.guards_since > (record.examined if record else 0)


def shows_guards(entry: Fitness | None, definition: Definition) -> bool:
    """Return whether a node's last report, however old, says that it has written the guards."""
    if entry is None or entry.revision < definition.guards_since:
        return False
    return not any(one.kind in (NO_GUARD, OBJECTION) for one in entry.conditions)
