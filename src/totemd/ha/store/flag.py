"""Maintains the flag files that make systemd start a unit on demand."""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from totemd.files.core.reads.committed import CommittedView
from totemd.files.core.state import State
from totemd.files.reserved import SERVICES_FLAG
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.host.paths import path_exists


class Flag:
    """A file in the runtime directory of totemd-files that exists while `is_wanted`."""

    def __init__(self, path: Path, is_wanted: Callable[[], bool]) -> None:
        self._path = path
        self._is_wanted = is_wanted
        self._exists = path_exists(self._path)
        self.update()

    def update(self, _changes: object = None) -> None:
        """Create or remove the flag file."""
        wanted = self._is_wanted()
        if wanted and not self._exists:
            # Unlike `touch`, this needs no file descriptor.
            with suppress(FileExistsError):
                os.mknod(self._path)
        elif self._exists and not wanted:
            self._path.unlink(missing_ok=True)
        self._exists = wanted


class ServicesFlag(Flag):
    """Starts totemd-services while a highly available service is defined."""

    def __init__(self, state: State | CommittedView, directory: Path) -> None:
        def is_wanted() -> bool:
            definitions = state.tree.find(DEFINITIONS)
            return definitions is not None and state.tree.has_children(definitions)

        super().__init__(directory / SERVICES_FLAG, is_wanted)
