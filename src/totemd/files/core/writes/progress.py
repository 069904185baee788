"""Tells the other stores how far this one has applied and stored their writes.

Most reports are unicasts to the writers. On the ring they would outnumber the writes themselves.
Rounds of many stores use `collecting` instead.
"""

from collections.abc import Callable, Mapping, Sequence
from math import inf
from typing import Final

from totemd.files.core.effects import Effect, Send, SendUnicast
from totemd.files.core.fragments import split
from totemd.files.core.messages import Member, Progress, encode_message
from totemd.files.core.reads.waiting import Reads
from totemd.files.core.round import Peer
from totemd.files.core.state import State

# The delay usually lets one message confirm both "applied" and "on disk". If the disk takes longer, two are sent.
UNICAST_ACK_S: Final = 0.02
"""The most seconds that a replica waits for its disk before it tells a writing node that it has applied the write."""

MULTICAST_ACK_S: Final = 0.25
"""The most seconds that a replica waits before it tells all nodes which file writes it has applied and saved.

The delay applies only if no node is waiting for that multicast. A writing node normally gets a unicast sooner.
"""

UNICAST_ACKS_MAX: Final = 3
"""Maximum number of nodes to which a replica acknowledges writes by unicast. If more are waiting, it multicasts."""


class ProgressReports:
    """Sends this replica's `Progress`, while it is up to date in a round."""

    def __init__(self, state: State, reads: Reads, emit: Callable[[Effect], None]) -> None:
        self.stored = state.version
        """The newest version on this node's disk."""
        self._state = state
        self._reads = reads
        self._emit = emit
        self._round = b""
        self._me: Member = (0, 0)
        self._peers: Mapping[Member, Peer] = {}
        self._unicast_at = inf
        self._multicast_at = inf
        self._reported = (0, 0)
        """The applied and the stored version in the last multicast."""
        self._all_wait = False
        """Whether all members wait for the next report, as they do for the start of a round."""
        self._waiting: set[Member] = set()
        """The writers that need this disk for their majority."""
        self._deferred: set[Member] = set()
        """The writers that normally get a majority without it."""

    def begin(self, round_: bytes, me: Member, peers: Mapping[Member, Peer]) -> None:
        self._round, self._me, self._peers = round_, me, peers
        self._reported, self._all_wait = (0, 0), True

    def round_ended(self) -> None:
        self._round, self._peers = b"", {}
        self._unicast_at = self._multicast_at = inf
        self._waiting.clear()
        self._deferred.clear()

    @property
    def deadline(self) -> float:
        """When `handle_timer` must next be called."""
        return min(self._unicast_at, self._multicast_at)

    def handle_timer(self, now: float) -> None:
        if self._multicast_at <= now:
            self.multicast()
        elif self._unicast_at <= now:
            self._unicast_at = inf
            self._waiting |= self._deferred
            self._deferred.clear()
            self._report(now)

    def applied(self, sender: Member, now: float) -> None:
        """Note that another member's batch has been applied."""
        if self._is_in_write_majority_of(sender):
            self._waiting.add(sender)
            self._unicast_at = min(self._unicast_at, now + UNICAST_ACK_S)
        else:
            # While the disks are busy, the sender can already learn that this member has applied the operations.
            self._deferred.add(sender)
            self._unicast((sender,), now)
            if not self._waiting:
                self._unicast_at = now + UNICAST_ACK_S

    def saved(self, version: int, now: float) -> None:
        """Note that the disk has all changes up to `version`."""
        assert version <= self._state.version
        self.stored = max(self.stored, version)
        if self._round:
            self._peers[self._me].stored = self.stored
            self._report(now)

    def _is_in_write_majority_of(self, sender: Member) -> bool:
        """Return whether this replica belongs to the majority that must acknowledge the writes of `sender` promptly.

        A majority is enough to commit a write, so the other replicas may delay their acknowledgements.
        """
        # The majority consists of the sender and the replicas that follow it in circular node id order. Replicas with a
        # lagging disk are skipped.
        replicas, those = self._state.copies, (sender, self._me)
        eligible = [
            member
            for member, peer in sorted(self._peers.items())
            if peer.synced and peer.hello.copy in replicas and (member in those or not peer.lags)
        ]
        if sender not in eligible or self._me not in eligible:
            return True
        return (eligible.index(self._me) - eligible.index(sender)) % len(eligible) <= len(replicas) // 2

    def multicast(self) -> None:
        """Report to all members now."""
        self._unicast_at = self._multicast_at = inf
        self._reported = self._state.version, self.stored
        if self.stored == self._state.version:
            self._all_wait = False
            self._waiting.clear()
            self._deferred.clear()
        self._emit(Send(self._make_report(), self._round))

    def _report(self, now: float) -> None:
        if self._all_wait or len(self._waiting) > UNICAST_ACKS_MAX:
            self.multicast()
            return
        self._unicast(sorted(self._waiting), now)
        if self.stored == self._state.version:
            self._waiting.clear()
            if not self._deferred:
                self._unicast_at = inf

    def _unicast(self, members: Sequence[Member], now: float) -> None:
        if members:
            part = self._make_report()
            for member in members:
                self._emit(SendUnicast(member, part, self._round))
        if self._reported != (self._state.version, self.stored):
            self._multicast_at = min(self._multicast_at, now + MULTICAST_ACK_S)

    def _make_report(self) -> bytes:
        assert self._round
        self._reads.reported = self._state.version
        (part,) = split(encode_message(Progress(self._round, self._state.version, self.stored)))
        return part
