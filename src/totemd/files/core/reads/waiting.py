"""Decides when a read may be answered from the committed view, and tells the other stores what is committed.

A write returns when the other stores have applied it, before they know that it is committed. So a plain read waits
while such a change affects it ([FIL-27]). A consistent read first polls a majority of the replicas, to learn of every
change that may be committed ([FIL-28]). Neither writes to a disk or relies on a clock.
"""

from collections.abc import Callable, Mapping
from math import inf
from typing import Final

from totemd.files.core.effects import Committed, Effect, ReadReady, Send, SendUnicast
from totemd.files.core.fragments import split
from totemd.files.core.messages import CommitPoint, Member, Poll, Position, encode_message
from totemd.files.core.mount_terms import PLAIN_WAIT_S as PLAIN_WAIT_S
from totemd.files.core.reads.committed import CommittedView, Scope
from totemd.files.core.round import FEW_STORES, Peer
from totemd.files.core.state import State, Stored

POLL_AGAIN_S: Final = 0.02
"""The time until an unanswered poll is repeated, to all stores. It doubles up to `POLL_AGAIN_MAX_S`."""
POLL_AGAIN_MAX_S: Final = 0.16
"""At this interval polls are also multicast, because whispers may not get through."""

PLAIN_POLL_MAX_S: Final = 2.0
"""The longest that a plain read waits for the commit before it polls."""


class _Read:
    __slots__ = ("confirmed", "deadline", "is_consistent", "scope", "serial", "version")

    def __init__(self, scope: Scope, deadline: float, serial: int, version: int) -> None:
        self.scope = scope
        self.deadline = deadline
        self.serial = serial
        """The first poll that is sent after the read began."""
        self.version = version
        """The version that the view must reach; -1 while a consistent read does not know it yet."""
        self.is_consistent = version < 0
        self.confirmed = (-1, -1)
        """The bound from a poll, and the version of the set of replicas whose majority gave it."""


class Reads:
    """The reads that wait on one store. `has_vote` says whether the store may commit alone, with a witness's vote."""

    def __init__(
        self, state: State, view: CommittedView, emit: Callable[[Effect], None], has_vote: Callable[[], bool]
    ) -> None:
        self.view: Final = view
        self.reported = state.version
        """The newest version that the others may know this store to have applied. No later write has returned."""
        self.deadline = inf
        self._state = state
        self._emit = emit
        self._has_vote = has_vote
        self._reads: dict[int, _Read] = {}
        self._last_number = 0
        self._overdue = 0
        """The newest change for which a plain read has waited in vain. Later reads do not wait for it again."""
        # The round, while this store is up to date in it.
        self._round = b""
        self._me: Member = (0, 0)
        self._peers: Mapping[Member, Peer] = {}
        self._first_version = 0
        self._has_listeners = False
        self._positions: dict[Member, Position] = {}
        self._serial = 0
        self._open_serial = 0
        """The poll that the last one repeats, or the last one itself. Answers to either count."""
        self._is_polling = False
        """Whether the last poll still lacks the answers of a majority."""
        self._multicast_in_flight = False
        self._poll_at = inf
        self._poll_interval_s = POLL_AGAIN_S
        self._stretch = 1.0
        """Lengthens the intervals in a round of many stores, so that all their polls together stay few."""
        self._is_answer_in_flight = False

    # Rounds

    @property
    def shows_earlier_rounds(self) -> bool:
        """Whether the view has reached the beginning of the last round in which this store was up to date."""
        return self.view.version >= self._first_version

    def begin(self, round_: bytes, me: Member, peers: Mapping[Member, Peer], first_version: int, now: float) -> None:
        """Take part in a round, in which this store is up to date."""
        self._round, self._me, self._peers, self._first_version = round_, me, peers, first_version
        self._has_listeners = len(peers) > 1
        self._stretch = max(1.0, len(peers) / FEW_STORES)
        self.reported = self._state.version
        self._poll_interval_s = POLL_AGAIN_S
        self.advance(now)

    def round_ended(self) -> None:
        """Keep the reads waiting for the next round."""
        self._round, self._peers, self._positions = b"", {}, {}
        # The next `Hello` reports it, and the others may resume before this store does.
        self.reported = self._state.version
        self._is_polling = self._multicast_in_flight = self._is_answer_in_flight = False
        self._poll_at = inf

    def fail(self, text: str) -> None:
        """End all waits, because no round can begin."""
        for number in list(self._reads):
            self._give_up(number, "no_quorum", text)

    # Commits

    def commit(self, version: int, now: float, *, is_announced: bool) -> None:
        """Show the changes up to `version`. Call this before the writers get their replies."""
        assert self._round
        assert self._first_version <= version <= self._state.version
        if self._has_listeners and not is_announced and (self.view.has_own_change(version) or self._has_vote()):
            self._multicast(CommitPoint(self._round, version))
        self._overdue = 0
        self.view.commit(version, self._publish)
        self.advance(now)

    def _publish(self, changes: Stored) -> None:
        self._emit(Committed(changes))

    # Reads

    def add_plain(self, scope: Scope, now: float) -> int:
        """Return 0 if a plain read can be answered now. Otherwise return the number of its `ReadReady`."""
        version = self.view.newest_change(scope, self.reported, with_own=False)
        if version <= self._overdue:
            return 0
        return self._add(_Read(scope, now + PLAIN_WAIT_S, self._serial + 1, version), now)

    def add_consistent(self, scope: Scope, now: float, timeout_s: float) -> int:
        """Return 0 if a consistent read can be answered now. Otherwise return the number of its `ReadReady`."""
        read = _Read(scope, now + timeout_s, self._serial + 1, -1)
        return 0 if self._round and self._is_ready(read) else self._add(read, now)

    def _add(self, read: _Read, now: float) -> int:
        self._last_number += 1
        self._reads[self._last_number] = read
        self.deadline = min(self.deadline, read.deadline)
        if self._round:
            self._keep_polling(read.version < 0, now)
        return self._last_number

    def cancel(self, number: int) -> None:
        """Forget a waiting read."""
        del self._reads[number]

    def advance(self, now: float) -> None:
        """Answer the reads that need not wait any longer."""
        if not self._reads or not self._round:
            return
        if self._is_polling and self._confirmed(self._open_serial) >= 0:
            self._is_polling = False
        needs_poll = False
        for number, read in list(self._reads.items()):
            if self._is_ready(read):
                del self._reads[number]
                self._emit(ReadReady(number))
            elif read.version < 0 and (read.serial > self._serial or not self._positions):
                needs_poll = True
        if self._reads:
            self._keep_polling(needs_poll, now)
        else:
            self.deadline = self._poll_at = inf
            self._is_polling = False

    def _is_ready(self, read: _Read) -> bool:
        if read.version < 0:
            # Later polls give higher bounds, which a store that lags behind would never reach.
            if read.confirmed[0] < 0 or read.confirmed[1] != self._state.copies_since:
                read.confirmed = self._confirmed(read.serial), self._state.copies_since
            upto = read.confirmed[0]
            if not 0 <= upto <= self._state.version:
                return False
            read.version = self.view.newest_change(read.scope, upto, with_own=True)
        if read.version <= self.view.version:
            return True
        if read.is_consistent or self.view.version < self._first_version or self.view.is_far_behind:
            # The submitter of a change from an earlier round may be gone, and a part of merged changes committed.
            return False
        # If no store knew the change to be committed, its writer had no reply yet.
        return all(
            member == self._me or self._has_answered(member, read.serial)
            for member, peer in self._peers.items()
            if peer.synced
        )

    def _has_answered(self, member: Member, serial: int) -> bool:
        position = self._positions.get(member)
        return position is not None and position.serial >= serial

    def _confirmed(self, serial: int) -> int:
        """Return an upper bound for what was committed when the poll `serial` was sent; -1 without enough answers."""
        own, replicas = self._peers[self._me], self._state.copies
        upto, has_vote = max(self._first_version, own.stored), self._has_vote()
        answered = {own.hello.copy}
        for member, position in self._positions.items():
            if position.serial >= serial:
                answered.add(self._peers[member].hello.copy)
                upto, has_vote = max(upto, position.stored), has_vote or position.has_vote
        return upto if has_vote or 2 * len(answered.intersection(replicas)) > len(replicas) else -1

    def _give_up(self, number: int, code: str, text: str) -> None:
        read = self._reads.pop(number)
        if code == "busy" and not read.is_consistent:
            self._overdue = max(self._overdue, read.version)
        self._emit(ReadReady(number, code, text) if read.is_consistent else ReadReady(number))

    def handle_timer(self, now: float) -> None:
        """Repeat the poll, and end the reads whose time is up."""
        for number in [number for number, read in self._reads.items() if read.deadline <= now]:
            self._give_up(number, "busy", "timed out: a majority of the replicas did not confirm the read")
        if not self._reads:
            self._poll_at, self._is_polling = inf, False
        elif self._poll_at <= now:
            self._poll_interval_s = min(2 * self._poll_interval_s, POLL_AGAIN_MAX_S)
            members = self._pollable() if self._stretch == 1 else self._missing_members()
            self._poll(members, now)
            if self._poll_interval_s == POLL_AGAIN_MAX_S and members and not self._multicast_in_flight:
                self._multicast_in_flight = True
                self._multicast(Poll(self._round, self._serial))
        self.deadline = min([self._poll_at, *[read.deadline for read in self._reads.values()]])

    # Polls

    def _keep_polling(self, at_once: bool, now: float) -> None:
        if at_once and not self._is_polling:
            self._poll_interval_s = POLL_AGAIN_S
            replicas = self._state.copies
            others = [member for member in self._pollable() if self._peers[member].hello.copy in replicas]
            # Those that answered last come first, so that a dead store delays only one poll.
            others.sort(key=lambda member: (not self._has_answered(member, self._serial), member < self._me))
            self._poll(others[: len(replicas) // 2 + (self._peers[self._me].hello.copy not in replicas)], now)
        elif self._poll_at == inf:
            self._poll_interval_s = POLL_AGAIN_S
            # A late commit holds up the readers on all nodes, and each of them would poll all the others.
            self._poll_at = now + min(POLL_AGAIN_S * self._stretch * self._stretch, PLAIN_POLL_MAX_S)
        self.deadline = min(self.deadline, self._poll_at)

    def _pollable(self) -> list[Member]:
        return sorted(member for member, peer in self._peers.items() if member != self._me and peer.synced)

    def _missing_members(self) -> list[Member]:
        """Return the members whose answer a waiting read lacks."""
        serials = [read.serial for read in self._reads.values() if read.version < 0 or not read.is_consistent]
        if not serials:
            return []
        newest = max(serials)
        return [member for member in self._pollable() if not self._has_answered(member, newest)]

    def _poll(self, members: list[Member], now: float) -> None:
        self._serial += 1
        self._open_serial = max([read.serial for read in self._reads.values()], default=self._serial)
        self._is_polling, self._poll_at = bool(members), now + self._poll_interval_s * self._stretch
        for member in members:
            self._whisper(member, Poll(self._round, self._serial))

    def polled(self, sender: Member, poll: Poll, committed: int, *, by_multicast: bool) -> None:
        """Answer a poll of the current round, in the way that it came."""
        if sender == self._me:
            self._multicast_in_flight = False
        elif self._round:
            stored = self._peers[self._me].stored
            position = Position(self._round, sender, poll.serial, stored, committed, self._has_vote())
            if by_multicast and not self._is_answer_in_flight:
                self._is_answer_in_flight = self._stretch > 1
                self._multicast(position)
            else:
                self._whisper(sender, position)

    def answered(self, sender: Member, position: Position, now: float) -> None:
        """Handle an answer to a poll of the current round. Its commit point must have been adopted."""
        if sender == self._me:
            self._is_answer_in_flight = False
        is_new = position.asker == self._me and not self._has_answered(sender, position.serial)
        if self._round and is_new and position.serial <= self._serial:
            self._positions[sender] = position
            self.advance(now)

    def _whisper(self, member: Member, message: Poll | Position) -> None:
        (part,) = split(encode_message(message))
        self._emit(SendUnicast(member, part, self._round))

    def _multicast(self, message: CommitPoint | Poll | Position) -> None:
        (part,) = split(encode_message(message))
        self._emit(Send(part, self._round))
