"""Combines the progress of many stores, so that they do not all answer each other ([FIL-42]).

Each store whispers its progress to one of them, the collector, which multicasts a summary. A summary only repeats what
the stores have said, so no commit depends on who collects.
"""

from collections import deque
from collections.abc import Callable, Mapping
from math import inf
from typing import Final

from totemd.files.core.effects import Effect, Send, SendUnicast
from totemd.files.core.fragments import split
from totemd.files.core.messages import Member, Progress, Standing, Summary, encode_message
from totemd.files.core.pending import SLOW_S
from totemd.files.core.reads.waiting import Reads
from totemd.files.core.round import Peer
from totemd.files.core.state import State
from totemd.files.core.writes.commits import Commits
from totemd.files.core.writes.progress import MULTICAST_ACK_S, UNICAST_ACK_S
from totemd.record import record

COMMIT_NEWS_S: Final = 0.05
"""How long the news of another store's commit waits for the last stores to apply the change."""

CROSSING_S: Final = 0.1
"""A report that is younger than this may have crossed the summary that lacks it."""

PATIENCE_S: Final = 2 * MULTICAST_ACK_S
"""How long the collector's successor waits for a summary. It doubles with each takeover, until batches settle."""
PATIENCE_MAX_S: Final = 8.0

REMINDERS: Final = 2
"""After so many summaries without its report, a store multicasts it. Only then may the store be called slow."""

UNSETTLED_MAX: Final = 4096
"""Beyond this, the newest batch also stands for the one before it."""


@record
class AppliedBatch:
    """A batch of operations. It is *settled* once it is committed and all awaited stores have applied it."""

    version: int
    applied_at: float
    own_summaries: int
    """How many summaries of this store had been delivered by then."""


class CombinedProgress:
    """One store's part in collecting the progress of one round."""

    def __init__(
        self,
        round_: bytes,
        me: Member,
        collector: Member,
        peers: Mapping[Member, Peer],
        state: State,
        reads: Reads,
        commits: Commits,
        emit: Callable[[Effect], None],
    ) -> None:
        self._round = round_
        self._me = me
        self._own = peers[me]
        self._peers = peers
        self._state = state
        self._reads = reads
        self._commits = commits
        self._emit = emit
        # These follow from the total order, so all stores agree on them, also those that are catching up.
        self.collector = collector
        self._batches = 0
        self._is_idle = False
        """Whether a summary has settled all batches. The next writer then collects, which saves it two hops."""
        self._announced = 0
        """The newest commit in a summary."""
        # What no summary has settled yet.
        self._unsettled: deque[AppliedBatch] = deque()
        self._foreign: deque[AppliedBatch] = deque()
        """The batches whose writers wait for a summary, because they do not collect."""
        # Reporting.
        self._reported = Progress(round_, 0, 0)
        self._reported_at = -inf
        self._unconfirmed: Progress | None = None
        """An earlier report that no summary has shown yet."""
        self._unconfirmed_at = -inf
        self._misses = 0
        self._unsaved_since = inf
        self._is_disk_slow = False
        self._report_at = inf
        self._takeover_at = inf
        self._patience_s = PATIENCE_S
        # Collecting.
        self._collects_since = -inf
        self._own_summaries = 0
        self._has_news = False
        self._is_in_flight = False
        """Whether a summary of this store is undelivered. There is at most one, so a slow ring gets fewer."""
        self._summary_at = inf

    @property
    def deadline(self) -> float:
        """When `handle_timer` must next be called."""
        return min(self._report_at, self._summary_at, self._takeover_at)

    def handle_timer(self, now: float) -> None:
        if self._report_at <= now:
            self._is_disk_slow = True
            self._report_if_needed(now)
        if self._summary_at <= now:
            self._summarize(self._overdue_members(now))
        elif self._takeover_at <= now:
            self._summarize(())
        self.advance(now)

    def begin(self, now: float) -> None:
        """Note that this store is up to date. It waits for the commit of its state, as if that were a batch."""
        self._add_batch(now, is_foreign=True)
        self.advance(now)

    def delivered(self, writer: Member, now: float) -> None:
        """Count a batch, whether or not this store can apply it yet."""
        self._batches += 1
        if self._is_idle:
            self._is_idle = False
            self._appoint(writer, now)

    def applied(self, writer: Member, now: float) -> None:
        """Note that a batch has been applied."""
        self._add_batch(now, is_foreign=writer != self.collector)
        self._unsaved_since = min(self._unsaved_since, now)
        if self._is_disk_slow:
            self._report_if_needed(now)
        else:
            self._report_at = min(self._report_at, now + UNICAST_ACK_S)

    def _add_batch(self, now: float, *, is_foreign: bool) -> None:
        batch = AppliedBatch(self._state.version, now, self._own_summaries)
        _append(self._unsettled, batch)
        if is_foreign:
            _append(self._foreign, batch)

    def saved(self, now: float) -> None:
        """Note that this store's disk has advanced."""
        self._is_disk_slow = self._unsaved_since + UNICAST_ACK_S <= now
        self._unsaved_since = inf if self._own.stored == self._state.version else now
        self._has_news = True
        self._report_if_needed(now)

    def heard(self) -> None:
        """Note that another store has reported."""
        self._has_news = True

    def advance(self, now: float) -> None:
        """Send or schedule the next summary. Call this after each event, once the commits have been counted."""
        assert self._own.synced
        if self._is_in_flight:
            return
        if self.collector != self._me:
            expects_summary = bool(self._unsettled) or self._unconfirmed is not None
            if expects_summary and self._takeover_at == inf:
                self._takeover_at = now + self._patience_s * (1 + self._place_in_line() / 2)
            return
        if self._has_news or self._unsettled:
            self._summary_at = min(self._summary_at, now + MULTICAST_ACK_S)
        if self._foreign and self._foreign[0].version <= self._commits.version:
            if not self._members_before(self._foreign[0].version):
                self._summarize(())
            elif self._announced < self._commits.version:
                self._summary_at = min(self._summary_at, now + COMMIT_NEWS_S)

    # Reporting

    def _report_if_needed(self, now: float) -> None:
        """Report, unless the collector has all that it needs from this store for its next summary."""
        self._report_at = inf
        needed = self._foreign[0].version if self._foreign else self._state.version
        if self._reported.applied < needed or self._reported.stored < min(needed, self._own.stored):
            self._whisper(now)

    def _whisper(self, now: float) -> None:
        if self.collector == self._me:
            return
        self._emit(SendUnicast(self.collector, self._make_report(), self._round))
        self._reported_at = now
        if self._unconfirmed is None:
            self._await_confirmation()

    def multicast(self) -> None:
        """Report to all members now."""
        self._unconfirmed = None
        self._emit(Send(self._make_report(), self._round))

    def _make_report(self) -> bytes:
        assert self._own.synced
        self._report_at = inf
        self._reads.reported = self._state.version
        self._reported = Progress(self._round, self._state.version, self._own.stored)
        (part,) = split(encode_message(self._reported))
        return part

    def _await_confirmation(self) -> None:
        self._unconfirmed = self._reported
        self._unconfirmed_at = self._reported_at
        self._misses = 0

    def _answer_summary(self, shown: Standing, now: float) -> None:
        """Repeat a report that the collector lacks, or send the one that has waited for this summary."""
        if self._unconfirmed is None or _covers(shown, self._reported):
            self._unconfirmed = None
        elif _covers(shown, self._unconfirmed):
            self._await_confirmation()
        if self._unconfirmed is not None and self._unconfirmed_at + CROSSING_S <= now:
            self._unconfirmed_at = now
            self._misses += 1
            if self._misses < REMINDERS:
                self._whisper(now)
            else:
                self.multicast()
        has_advanced = self._reported.applied < self._state.version or self._reported.stored < self._own.stored
        if has_advanced and self._report_at == inf:
            self._whisper(now)

    # Summaries

    def _summarize(self, slow: tuple[Member, ...]) -> None:
        assert not self._is_in_flight
        self._is_in_flight = True
        self._has_news = False
        self._summary_at = self._takeover_at = inf
        self._reads.reported = self._state.version
        standings = tuple([Standing(peer.applied, peer.stored) for peer in self._peers.values()])
        summary = Summary(self._round, self.collector, self._batches, self._commits.version, standings, slow)
        (part,) = split(encode_message(summary))
        self._emit(Send(part, self._round))

    def _members_before(self, version: int) -> tuple[Member, ...]:
        return tuple([member for member, peer in self._peers.items() if peer.is_awaited and peer.applied < version])

    def _overdue_members(self, now: float) -> tuple[Member, ...]:
        if now < self._collects_since + REMINDERS * MULTICAST_ACK_S:
            return ()
        overdue = 0
        for batch in self._unsettled:
            if now < batch.applied_at + SLOW_S or self._own_summaries < batch.own_summaries + REMINDERS:
                break
            overdue = batch.version
        return self._members_before(overdue)

    def summarized(self, sender: Member, summary: Summary, now: float) -> None:
        """Handle a delivered summary, whose slow members have been marked."""
        standings = dict(zip(self._peers, summary.standings, strict=True))
        if sender == self._me:
            self._is_in_flight = False
            self._own_summaries += 1
        # Of several stores that replace the same collector, the first wins.
        is_takeover = summary.collector == self.collector and sender != self.collector
        if is_takeover:
            self._appoint(sender, now)
            self._patience_s = min(2 * self._patience_s, PATIENCE_MAX_S)
            self._foreign = self._unsettled.copy()
        self._settle(summary, standings, sender, now)
        if sender != self.collector or sender == self._me or not self._own.synced:
            return
        self._takeover_at = inf
        if is_takeover:
            self._whisper(now)
            self._misses = 1
        self._answer_summary(standings[self._me], now)

    def _settle(self, summary: Summary, standings: Mapping[Member, Standing], sender: Member, now: float) -> None:
        self._announced = max(self._announced, summary.committed)
        settled = summary.committed
        for member, peer in self._peers.items():
            if peer.is_awaited:
                settled = min(settled, standings[member].applied)
        if self._unsettled and self._unsettled[0].version <= settled:
            # Busy stores may never be idle, and each stalled collector would hold them up twice as long as the last.
            took_s = now - self._unsettled[0].applied_at
            self._patience_s = min(self._patience_s, max(PATIENCE_S, 2 * took_s))
        for batches in (self._unsettled, self._foreign):
            while batches and batches[0].version <= settled:
                batches.popleft()
        if summary.batches == self._batches and settled >= standings[sender].applied:
            self._is_idle = True
            self._patience_s = PATIENCE_S

    def _appoint(self, collector: Member, now: float) -> None:
        if collector != self.collector:
            self.collector = collector
            self._collects_since = now
            self._has_news = True
            self._unconfirmed = None
            self._summary_at = self._takeover_at = inf

    def _place_in_line(self) -> int:
        """Return how many stores would replace a silent collector before this one."""
        members = list(self._peers)
        after = members.index(self.collector) + 1
        line = members[after:] + members[:after]
        return len([member for member in line[: line.index(self._me)] if self._peers[member].is_awaited])


def _append(batches: deque[AppliedBatch], batch: AppliedBatch) -> None:
    if len(batches) == UNSETTLED_MAX:
        batches.pop()
    batches.append(batch)


def _covers(shown: Standing, report: Progress) -> bool:
    return shown.applied >= report.applied and shown.stored >= report.stored
