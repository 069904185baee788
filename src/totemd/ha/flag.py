"""Maintains the flag file that makes systemd start totemd-services.

The file exists while at least one highly available service is defined.
"""

from pathlib import Path
from typing import Final

from totemd.files.core.state import State
from totemd.ha.core.model import DEFINITIONS

FLAG: Final = "services-defined"


class ServicesFlag:
    """Maintains a flag file that tells systemd to start totemd-services.

    The file is in the runtime directory of totemd-files. It exists while any highly available service is defined.
    """

    def __init__(self, state: State, directory: Path) -> None:
        self._state = state
        self._path = directory / FLAG
        self._exists = self._path.exists()
        self.update()

    def update(self, _changes: object = None) -> None:
        """Create or remove the flag file that makes systemd start totemd-services.

        The file must exist exactly while at least one highly available service is defined.
        """
        tree = self._state.tree
        directory = tree.find(DEFINITIONS)
        defined = directory is not None and tree.has_children(directory)
        if defined and not self._exists:
            self._path.touch()
        elif self._exists and not defined:
            self._path.unlink(missing_ok=True)
        self._exists = defined
