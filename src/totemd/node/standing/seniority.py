"""Records how far this disk has come with its cluster, so that a snapshot of it can be recognized as older.

See protocol/, [IDENT-15].
"""

from math import inf
from struct import Struct
from typing import Final

from totemd.managed.change import Change
from totemd.managed.editing.provisional import written_addresses
from totemd.node.context import NodeContext
from totemd.node.files import Files
from totemd.seal.messages import Progress

SENIORITY_FILE: Final = "seniority"
STORE_INTERVAL_S: Final = 60.0
"""How often the file is written while this node has quorum. A crash forgets at most this much."""

_STORED: Final = Struct("<16sQQ")
_MAX: Final = 2**62
_TIMER: Final = "seniority"


class Seniority:
    """This node's time with quorum over all its runs, and the number of configuration changes that moved a node."""

    def __init__(self, context: NodeContext, files: Files, uuid: bytes) -> None:
        self._context = context
        self._files = files
        self._uuid = uuid
        data = files.load(SENIORITY_FILE) or b""
        # The host may have joined again, with a new identity.
        is_own = len(data) >= _STORED.size and data.startswith(uuid)
        _, served_ms, moves = _STORED.unpack_from(data) if is_own else (uuid, 0, 0)
        self._served_s: float = min(served_ms, _MAX) / 1000
        self._moves: int = min(moves, _MAX)
        self._version = context.configuration.config_version
        self._counts_since = inf
        """The time with quorum from here on is not yet in `_served_s`."""
        self._addresses: dict[tuple[int, int], str] = {}

    def progress(self, now: float) -> Progress:
        """Return what a twin compares with its own."""
        served_s = self._served_s + max(0.0, now - self._counts_since)
        return Progress(max(0, self._version - self._moves), round(served_s * 1000))

    def quorum_changed(self, *, quorate: bool) -> None:
        if quorate and self._counts_since == inf:
            self._counts_since = self._context.now
            self._context.timers.set(_TIMER, self._context.now + STORE_INTERVAL_S, self._store)
        elif not quorate and self._counts_since < inf:
            self._served_s += self._context.now - self._counts_since
            self._counts_since = inf
            self._store()
            self._context.timers.cancel(_TIMER)

    def met(self, member: Progress) -> None:
        """Catch up with a member of this node's ring: a disk that the cluster has admitted is as new as the others."""
        behind_ms = min(member.served_ms, _MAX) - self.progress(self._context.now).served_ms
        self._served_s += max(0, behind_ms) / 1000

    def configured(self, latest: Change) -> None:
        """Note the latest committed corosync.conf. The one in force would not do: a rollback lowers its version."""
        self._version = latest.version
        before, self._addresses = self._addresses, written_addresses(latest.text)
        # A copy that has quorum commits its own address unasked. That must not make it newer than its original.
        if before.keys() == self._addresses.keys() and before != self._addresses:
            self._moves += 1
            self._store()

    def _store(self) -> None:
        now = self._context.now
        self._files.persist(SENIORITY_FILE, _STORED.pack(self._uuid, self.progress(now).served_ms, self._moves), None)
        if self._counts_since < inf:
            self._context.timers.set(_TIMER, now + STORE_INTERVAL_S, self._store)
