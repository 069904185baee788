"""The firewall's place in the shared files, and the flag by which totemd-files announces changes there."""

import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from totemd.files import reserved

if TYPE_CHECKING:
    from totemd.files.core.reads.committed import CommittedView
    from totemd.files.core.state import State

ROOT: Final = reserved.FIREWALL
RULESET: Final = f"{ROOT}/ruleset.nft"
ENABLED: Final = f"{ROOT}/enabled"
REPORTS: Final = f"{ROOT}/nodes"

FLAG: Final = "firewall-changed"


def is_activation(path: str) -> bool:
    """Return whether `path` says that the firewall is on, in the cluster or on a node."""
    return f"{path}/".startswith((f"{ENABLED}/", f"{REPORTS}/"))


class ChangeFlag:
    """Creates a file after each change. totemd-firewall.service removes it before reading, so no change is missed."""

    def __init__(self, state: "State | CommittedView", directory: Path) -> None:
        self._state = state
        self._path = directory / FLAG
        self._seen: list[tuple[int, str, int]] = []
        self.update()

    def update(self, _changes: object = None) -> None:
        """Create the flag file if the firewall's files differ from those at the last call."""
        tree = self._state.tree
        entries = [] if tree.find(ROOT) is None else map(tree.find, ("/", ROOT, RULESET, ENABLED))
        seen = [(one.version if one.data else one.ident, one.owner, one.mode) for one in entries if one]
        if seen != self._seen:
            # Unlike `touch`, this needs no file descriptor.
            with suppress(FileExistsError):
                os.mknod(self._path)
            self._seen = seen
