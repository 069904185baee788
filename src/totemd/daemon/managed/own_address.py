"""Finds this node's nodelist entry and address at startup, even if the cluster has changed its name or address."""

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.config.model import Configuration
from totemd.config.nodes import address_advice
from totemd.daemon.managed.node_files import load_identity
from totemd.daemon.managed.provisional_files import delete_provisional, load_provisional, store_provisional
from totemd.errors import TotemdError
from totemd.managed.editing.editor import EditedText
from totemd.managed.editing.provisional import address_changes
lazy from totemd.daemon.managed.address_query import AddressQuery

QUERY_S: Final = 5.0
"""Interval at which a node that lacks its configured address asks the other nodes again whether it has a new one."""


def own_node(text: str, state_dir: Path, option: str | None) -> str | None:
    """Return the --node value that selects this host's nodelist entry in the corosync.conf `text`.

    `option` is the user's --node value, or None. The result is the first of these that applies:

    - `option`, if it matches a node's name, id or address.
    - The id of the node that has this host's uuid.
    - `option` unchanged, even if it is None.
    """
    nodes = EditedText(text).nodes
    naming = ("name", "nodeid", "ring")
    if any(value == option and key.startswith(naming) for block in nodes for key, value, _ in block.settings):
        return option
    identity = load_identity(state_dir)
    for block in nodes:
        if identity is not None and (block.value("uuid") or "").lower() == identity.uuid.hex():
            return block.value("nodeid") or option
    return option


class AddressSearch:
    """Periodically asks the other nodes whether the cluster has assigned this node a new IP address.

    The answer is saved in `state_dir`. `text` is this node's corosync.conf, and `configuration` is the same file,
    parsed. The callback `tell` gets progress messages.
    """

    def __init__(self, configuration: Configuration, text: str, state_dir: Path, tell: Callable[[str], None]) -> None:
        self._configuration = configuration
        self._text = text
        self._state_dir = state_dir
        self._tell = tell
        self._query: AddressQuery | None = None
        self._next_query_at = 0.0
        self._known_version = configuration.config_version
        self.advice = address_advice(configuration.local)

    def poll(self) -> None:
        """Check, without blocking, whether the other nodes have a newer corosync.conf with changed node addresses.

        This node may have been given a new address while it was stopped. Any changes are saved in the state directory;
        raise MachineError if that fails.
        """
        if time.monotonic() >= self._next_query_at:
            self._ask_again()
        if self._query is None:
            return
        self._query.poll()
        answer = self._query.answer
        if answer is None or answer.version <= self._known_version:
            return
        self._known_version = answer.version
        changes = address_changes(self._text, answer.text)
        # An address from an earlier answer may have been changed back.
        for earlier in load_provisional(self._state_dir):
            if earlier not in changes:
                delete_provisional(self._state_dir, earlier)
        for change in changes:
            store_provisional(self._state_dir, change)
            if change.nodeid == self._configuration.local.nodeid:
                self._tell(
                    f"this node has the new address {change.new} in version {answer.version} "
                    "of the cluster's configuration; totemd will use the new address"
                )

    def _ask_again(self) -> None:
        self.close()
        self._next_query_at = time.monotonic() + QUERY_S
        # The daemon reports a missing key or a port in use when it starts.
        with suppress(OSError, TotemdError):
            self._query = AddressQuery(self._configuration, load_identity(self._state_dir))

    def close(self) -> None:
        """Close the socket used to ask other nodes for a newer corosync.conf, so that the ring can bind its port."""
        if self._query is not None:
            self._query.close()
            self._query = None
