"""Probes that tell a failed host from a failed daemon (protocol/, chapter "Failure detection", section "Hosts").

A host shows that it is up by answering a ping, or by answering a UDP packet with ICMP "port unreachable". Such replies
help explain why a node left, and give a hung daemon a longer timeout.

No reply ever shortens a timeout, because a firewall may send "port unreachable" while the daemon is running.
"""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.budget import HOST_SURVEY, Budget
from totemd.totem.causes import Departure

ASK_AGAIN_S: Final = 0.3
# Kernels rate-limit ICMP: they answer a short burst from each host, and then one request a second.
ASK_TIMES: Final = 4
"""Maximum number of ICMP probes sent to the host of an unresponsive node."""

SURVEY_AFTER_S: Final = 0.1
"""The shortest delay between installing a ring and the first routine ping of the members' hosts."""
SURVEY_AT_ONCE: Final = 2
"""How many hosts get their routine ping together."""
SURVEY_AGAIN_S: Final = 0.35
"""Delay before an unanswered routine ping of a member's host is repeated. It doubles with each attempt."""
SURVEY_TIMES: Final = 5
SURVEY_EVERY_S: Final = 60.0
"""Interval between routine pings of the members' hosts, which show which hosts normally answer ICMP."""


def _survey_pause_s(members: int) -> float:
    return HOST_SURVEY.interval_s(members, SURVEY_AT_ONCE)


class Hosts:
    """Tracks which members' hosts answer ICMP pings, to tell a failed host from a failed daemon."""

    def __init__(self) -> None:
        self.survey_deadline = inf
        self._usually_answer: set[NodeId] = set()
        self._surveyed: set[NodeId] = set()
        """The nodes that have replied in the latest periodic check of which hosts answer pings."""
        self._unasked: list[NodeId] = []
        """The nodes that have yet to be pinged in the current pass of that check."""
        self._survey_times = 0
        self._next_survey_at = -inf
        self._answers: dict[NodeId, bool] = {}
        """For each host that answers pings while its daemon is silent: whether the daemon's UDP port is still open."""
        self._asked: dict[NodeId, tuple[float, int]] = {}
        """For each node whose daemon is silent: when its host was last pinged, and how many pings have been sent."""

    def begin_ring(self, stayed: Collection[NodeId], members: int, now: float, budget: Budget, *, survey: bool) -> None:
        """Reset the ping results for a newly installed ring.

        If `survey` is true, also schedule pings that find out which members' hosts normally answer ICMP.
        """
        self._answers, self._asked = {}, {}
        self._surveyed.intersection_update(stayed)
        self._survey_times, self._unasked = 0, []
        self.survey_deadline = now + SURVEY_AFTER_S + budget.first_s(_survey_pause_s(members)) if survey else inf

    def survey(self, others: Collection[NodeId], now: float, budget: Budget) -> tuple[NodeId, ...]:
        """Return the nodes whose hosts are due for a routine ping, and schedule the next attempt.

        Routine pings show which hosts answer when healthy. Only for those hosts does a missing reply suggest a failure.
        """
        if not self._unasked:
            if now >= self._next_survey_at:
                self._next_survey_at = now + budget.next_s(SURVEY_EVERY_S, now)
                self._survey_times, self._surveyed = 0, set()
            missing = [nodeid for nodeid in others if nodeid not in self._surveyed]
            if not missing or self._survey_times >= SURVEY_TIMES:
                self._usually_answer.difference_update(missing)
                self.survey_deadline = self._next_survey_at
                return ()
            self._unasked = missing
            self._survey_times += 1
        due, self._unasked = self._unasked[:SURVEY_AT_ONCE], self._unasked[SURVEY_AT_ONCE:]
        pause_s = _survey_pause_s(len(others) + 1)
        if not self._unasked:
            pause_s = max(pause_s, SURVEY_AGAIN_S * (1 << (self._survey_times - 1)))
        self.survey_deadline = now + budget.next_s(pause_s, now)
        return tuple(due)

    def due_for_probe(self, silent: Collection[NodeId], now: float) -> tuple[NodeId, ...]:
        """Return the unresponsive nodes whose hosts should be pinged now."""
        due = []
        for nodeid in silent:
            asked_at, times = self._asked.get(nodeid, (-inf, 0))
            if times < ASK_TIMES and now >= asked_at + ASK_AGAIN_S:
                self._asked[nodeid] = now, times + 1
                due.append(nodeid)
        return tuple(due)

    def answered(self, nodeid: NodeId, *, has_daemon: bool) -> None:
        """Record an ICMP reply from a node's host. `has_daemon` is False if the daemon's UDP port is reported
        closed.
        """
        if has_daemon:
            self._usually_answer.add(nodeid)
            self._surveyed.add(nodeid)
        if nodeid in self._asked:
            self._answers[nodeid] = has_daemon and self._answers.get(nodeid, True)

    def daemon_heard(self, nodeid: NodeId) -> None:
        """Discard the ping results for a node's host, because the daemon on that host is responding again."""
        if nodeid in self._asked:
            del self._asked[nodeid]
            self._answers.pop(nodeid, None)

    def all_heard(self) -> None:
        """Forget the ping results that were collected to diagnose silent members.

        Call this when the token has visited every member, which proves that none is silent any more.
        """
        self._answers, self._asked = {}, {}

    def is_up(self, nodeid: NodeId) -> bool:
        """Return whether a node's host has answered an ICMP probe since its daemon stopped responding."""
        return nodeid in self._answers

    def has_stalled_daemon(self, nodeid: NodeId) -> bool:
        """Return whether a node's daemon seems hung: it is silent, but its host answers and its UDP port is open."""
        return self._answers.get(nodeid, False)

    def departure(self, nodeid: NodeId) -> Departure:
        """Use the ping results to say why a node went silent: hung daemon, no daemon, unreachable host, or unknown."""
        if nodeid in self._answers:
            return Departure.UNRESPONSIVE if self._answers[nodeid] else Departure.NO_DAEMON
        return Departure.MACHINE_SILENT if nodeid in self._usually_answer else Departure.SILENT
