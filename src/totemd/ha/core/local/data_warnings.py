"""The warnings that call for a check of a service's data, because it may have run on two nodes."""

from collections.abc import Collection

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.ports import Host


class DataWarnings:
    """Neither time nor a restart ends them, but only an administrator. The host stores them."""

    def __init__(self, host: Host, name: str) -> None:
        self._host = host
        self._name = name
        self.conditions = host.stored_warnings(name)

    def add(self, warning: Condition) -> None:
        """Show `warning` in place of an earlier one of its kind."""
        others = [one for one in self.conditions if one.kind != warning.kind]
        self._set((*others, warning))

    def dismiss(self, ids: Collection[str]) -> None:
        self._set(tuple(one for one in self.conditions if one.id not in ids))

    def clear(self) -> None:
        self._set(())

    def _set(self, conditions: tuple[Condition, ...]) -> None:
        if conditions != self.conditions:
            self.conditions = conditions
            self._host.store_warnings(self._name, conditions)
