"""Decides which versions are committed, and when this store's clients get their answers ([FIL-9])."""

from collections.abc import Callable, Mapping

from totemd.files.core.messages import Member
from totemd.files.core.pending import PendingOperations
from totemd.files.core.reads.waiting import Reads
from totemd.files.core.round import Peer
from totemd.files.core.state import State


class Commits:
    """Follows the progress of all replicas, while this one is up to date in a round."""

    def __init__(
        self, copy: bytes, state: State, reads: Reads, pending: PendingOperations, has_vote: Callable[[], bool]
    ) -> None:
        """`copy` is this replica's id, and `has_vote` tells whether it may commit alone ([FIL-22])."""
        self.version = 0
        """The newest version that a majority of the replicas is known to have on disk."""
        self._copy = copy
        self._state = state
        self._reads = reads
        self._pending = pending
        self._has_vote = has_vote
        self._peers: Mapping[Member, Peer] = {}
        self._epoch = 0

    def begin(self, peers: Mapping[Member, Peer], epoch: int) -> None:
        assert self.version < epoch <= self._state.version
        self._peers, self._epoch = peers, epoch

    def round_ended(self) -> None:
        self._peers, self._epoch = {}, 0

    def count(self, own_stored: int, now: float) -> None:
        """Commit the newest version that a majority of the replicas has on disk."""
        replicas = self._state.copies
        stored: dict[bytes, int] = {}
        for peer in self._peers.values():
            if peer.synced and peer.hello.copy in replicas:
                stored[peer.hello.copy] = min(peer.stored, stored.get(peer.hello.copy, peer.stored))
        enough = len(replicas) // 2
        if self._has_vote() and self._copy in stored:
            # The witness's vote stands in for the other replica, but never for this one.
            stored, enough = {self._copy: own_stored}, 0
        if len(stored) > enough:
            self.raise_to(sorted(stored.values(), reverse=True)[enough], now, is_announced=False)

    def raise_to(self, version: int, now: float, *, is_announced: bool) -> None:
        """Commit `version`, as far as it is applied here. `is_announced` says that the others know."""
        assert self._epoch
        version = min(version, self._state.version)
        # As with Raft's terms, writes from an earlier epoch are committed only once a majority has stored the start of
        # the current epoch. Until then, an absent replica with a higher version could return and override those writes.
        if version > self.version and version >= self._epoch:
            self.version = version
            self._reads.commit(version, now, is_announced=is_announced)

    def acknowledge(self) -> None:
        """Answer the committed operations that all awaited replicas have applied."""
        assert self._epoch
        assert self.version <= self._state.version
        applied = [peer.applied for peer in self._peers.values() if peer.is_awaited]
        if applied:
            self._pending.answer_up_to(min(*applied, self.version, self._reads.view.version))
