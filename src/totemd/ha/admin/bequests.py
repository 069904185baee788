"""What the cluster knows about a unit, and must not forget when the unit passes to another service (OWN-42). No IO."""

from collections.abc import Collection, Iterator

from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.core.model.warning_kinds import UNGUARDED
from totemd.ha.core.placing.risks import accepts_second_copy
from totemd.ha.status import View
from totemd.ownership.rules import Contender, OwnerRecord
from totemd.record import replace


class Bequest:
    """What `givers` leave to the service `name`, which has `units`, listed or pulled in."""

    def __init__(self, view: View, name: str, givers: Collection[str], units: Collection[str]) -> None:
        self._view = view
        self._name = name
        self._givers = sorted(givers)
        owners = view.snapshot.owners
        self._records = {giver: owners[giver] for giver in self._givers if giver in owners}
        self._units = units

    def _pins(self) -> Iterator[tuple[str, OwnerRecord, str]]:
        for giver, record in self._records.items():
            for unit in record.pinned_by:
                if unit in self._units:
                    yield giver, record, unit

    def first_record(self, new: Definition) -> OwnerRecord | None:
        """Return a released record with the units' pin and payloads, if there are any and one record can have them."""
        nodeids = {record.pinned_to for _, record, _ in self._pins()}
        # Only its runners may change an existing record.
        if len(nodeids) > 1 or f"{OWNERS}/{self._name}" in self._view.snapshot.versions:
            return None
        payloads = (one for record in self._records.values() for one in record.payloads if one.unit in self._units)
        first = OwnerRecord(
            Contender(),
            new.terms,
            pinned_to=max(nodeids, default=0),
            pinned_by=tuple(dict.fromkeys(unit for _, _, unit in self._pins())),
            payloads=tuple(dict.fromkeys(payloads)),
        )
        return first.bequeathed("it has got its units from another service")

    def why_pin_is_needed(self, new: Definition) -> str:
        """Return why the service must not get its units without `first_record`, or ""."""
        for giver, record, unit in self._pins():
            if not accepts_second_copy(new, unit):
                return (
                    f"{unit} has a container or guest that may return on {self._view.label(record.pinned_to)}, and "
                    f"{self._name} would not be kept on that node: first do what the warning of service {giver} says, "
                    f"or accept a second copy with --acknowledge {UNGUARDED}:{unit}"
                )
        return ""

    def numbered(self, new: Definition) -> Definition:
        """Return `new` as a later request than any of the givers'.

        A guest's saved memory has the number of its request. That must show the stop, after which the disk may have
        changed.
        """
        stored = self._view.snapshot.definitions
        number = max([new.request, *(stored[giver].request + 1 for giver in self._givers)])
        return replace(new, request=number, started_since=number if new.started else 0)
