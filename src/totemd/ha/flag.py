"""Maintains the flag file that makes systemd start totemd-services.

The file exists while at least one highly available service is defined, or the nodes are asked about a new one.
"""

from pathlib import Path
from typing import Final

from totemd.files.core.reads.committed import CommittedView
from totemd.files.core.state import State
from totemd.ha.core.model import DEFINITIONS, INQUIRIES

FLAG: Final = "services-defined"


class ServicesFlag:
    """Maintains a flag file that tells systemd to start totemd-services.

    The file is in the runtime directory of totemd-files.
    """

    def __init__(self, state: State | CommittedView, directory: Path) -> None:
        self._state = state
        self._path = directory / FLAG
        self._exists = self._path.exists()
        self.update()

    def update(self, _changes: object = None) -> None:
        """Create or remove the flag file."""
        tree = self._state.tree
        wanted = any(one is not None and tree.has_children(one) for one in map(tree.find, (DEFINITIONS, INQUIRIES)))
        if wanted and not self._exists:
            self._path.touch()
        elif self._exists and not wanted:
            self._path.unlink(missing_ok=True)
        self._exists = wanted
