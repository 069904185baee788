"""A flag file that exists while services are defined. systemd watches it in order to start totemd-services."""

from pathlib import Path
from typing import Final

from totemd.files.core.state import State
from totemd.ha.core.model import DEFINITIONS

FLAG: Final = "services-defined"


class ServicesFlag:
    """Keeps a file in the store's runtime directory for as long as the shared files contain a service definition."""

    def __init__(self, state: State, directory: Path) -> None:
        self._state = state
        self._path = directory / FLAG
        self._exists = self._path.exists()
        self.update()

    def update(self, _changes: object = None) -> None:
        """Create or remove the file, after a change of the shared files."""
        tree = self._state.tree
        directory = tree.find(DEFINITIONS)
        defined = directory is not None and tree.has_children(directory)
        if defined and not self._exists:
            self._path.touch()
        elif self._exists and not defined:
            self._path.unlink(missing_ok=True)
        self._exists = defined
