"""The firewall's place in the shared files, and the flag by which totemd-files announces changes there."""

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_network
from pathlib import Path
from typing import Final

from totemd.files import reserved
from totemd.ha.core.model.paths import DEFINITIONS
lazy from totemd.files.core.reads.committed import CommittedView
lazy from totemd.files.core.state import State

ROOT: Final = reserved.FIREWALL
RULESET: Final = f"{ROOT}/ruleset.nft"
ENABLED: Final = f"{ROOT}/enabled"
REPORTS: Final = f"{ROOT}/nodes"

FLAG: Final = "firewall-changed"

_NETWORK: Final = re.compile(rb'"migration_network"\s*:\s*"([0-9A-Fa-f.:/]+)"')


def migration_networks(definitions: Iterable[bytes]) -> tuple[str, ...]:
    """Return the subnets in the services' definitions. The store has no time to decode them all at each change."""
    networks = set()
    for text in {match[1] for match in map(_NETWORK.search, definitions) if match}:
        with suppress(ValueError):
            networks.add(str(ip_network(text.decode())))
    return tuple(sorted(networks))


def is_activation(path: str) -> bool:
    """Return whether `path` says that the firewall is on, in the cluster or on a node."""
    return f"{path}/".startswith((f"{ENABLED}/", f"{REPORTS}/"))


class ChangeFlag:
    """Creates a file after each change. totemd-firewall.service removes it before reading, so no change is missed."""

    def __init__(self, state: State | CommittedView, directory: Path) -> None:
        self._state = state
        self._path = directory / FLAG
        self._seen: list[tuple[int, str, int]] = []
        self._networks: tuple[str, ...] = ()
        self.update()

    def update(self, _changes: object = None) -> None:
        """Create the flag file if the firewall's files or the migration networks differ from those at the last call."""
        tree = self._state.tree
        entries = [] if tree.find(ROOT) is None else map(tree.find, ("/", ROOT, RULESET, ENABLED))
        seen = [(one.version if one.data else one.ident, one.owner, one.mode) for one in entries if one]
        directory = tree.find(DEFINITIONS)
        definitions = tree.children(directory) if directory and tree.find(ENABLED) else []
        networks = migration_networks(entry.data for entry in definitions)
        if seen != self._seen or networks != self._networks:
            # Unlike `touch`, this needs no file descriptor.
            with suppress(FileExistsError):
                os.mknod(self._path)
            self._seen = seen
            self._networks = networks
