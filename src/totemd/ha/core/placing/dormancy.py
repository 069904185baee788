"""The absent nodes whose next boot would start a proposed payload, because they have no guard for it (OWN-42)."""

from collections.abc import Collection
from typing import Final

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.warning_kinds import DORMANT
from totemd.ids import NodeId
from totemd.ownership.rules import OwnerRecord

_EVIDENCE: Final = "the node is absent, and its next boot may start its unguarded copy of {}"


def dormancy_warning(nodeid: NodeId, payloads: Collection[str]) -> Condition:
    return Condition(DORMANT, str(nodeid), _EVIDENCE.format(", ".join(payloads)))


def may_be_new(payloads: Collection[str], definition: Definition, record: OwnerRecord | None) -> bool:
    """Return whether a start could make one of these the service's. Holding back any other start would gain nothing."""
    if record is None:
        return True
    if definition.payloads:
        return not record.ran_on
    confirmed = {one.name for one in record.payloads if one.is_confirmed}
    return not confirmed.issuperset(payloads)
