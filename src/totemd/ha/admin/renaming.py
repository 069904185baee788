"""Expresses the rename of a service as a file of services. No IO."""

from totemd.client.errors import Refused
from totemd.documents import InvalidDocument
from totemd.ha.admin.file_plan import same_settings
from totemd.ha.admin.requests import changeable
from totemd.ha.core.model.definitions import Definition, validate_name
from totemd.ha.service_file.reading import ServiceFile, parse
from totemd.ha.service_file.writing import export
from totemd.ha.status import View
from totemd.record import replace


class Renaming:
    """A rename, based on the settings in `view`. Raises Refused if a name is wrong."""

    def __init__(self, view: View, name: str, new_name: str) -> None:
        changeable(view, name)
        try:
            validate_name(new_name)
        except InvalidDocument as error:
            raise Refused("invalid", str(error)) from None
        if new_name in view.names:
            raise Refused("exists", f"nothing was changed, because service {new_name} exists")
        self._name = name
        self._new_name = new_name
        self._known = set(view.names)
        self._affected = self._affected_in(view)

    def _affected_in(self, view: View) -> dict[str, Definition]:
        affected = {}
        for name, definition in view.snapshot.definitions.items():
            if name == self._new_name or self._name in (name, *definition.after, *definition.apart_from):
                affected[name] = definition
        return affected

    def _result(self) -> dict[str, Definition]:
        """Return the service under its new name, and the services that name it."""
        definitions = {}
        for name, definition in self._affected.items():
            after = self._renamed(definition.after)
            apart_from = self._renamed(definition.apart_from)
            written_name = self._new_name if name == self._name else name
            definitions[written_name] = replace(definition, after=after, apart_from=apart_from)
        return definitions

    def _renamed(self, names: tuple[str, ...]) -> tuple[str, ...]:
        """The names of removed services are dropped, because a new definition cannot have them."""
        return tuple(sorted(self._new_name if name == self._name else name for name in names if name in self._known))

    def file(self) -> ServiceFile:
        """Return what to apply. Errors name no line of it."""
        return parse(export(self._result(), {}), source="")

    def check_current(self, view: View) -> None:
        """Raise Refused if the file would undo what someone else has changed since. The same rename is no obstacle."""
        stored = view.snapshot.definitions
        if self._name not in view.names and all(
            same_settings(definition, stored.get(name)) for name, definition in self._result().items()
        ):
            return
        affected = self._affected_in(view)
        for name in sorted(affected.keys() | self._affected.keys()):
            if not same_settings(self._affected.get(name), affected.get(name)):
                text = f"nothing was changed, because someone else has changed service {name} meanwhile: try again"
                raise Refused("conflict", text)
