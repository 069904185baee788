"""What other nodes' kernels say by ICMP (protocol/, chapter "Failure detection", section "Hosts").

Answers are hints: they explain why a node has gone, and earn a stalled daemon more patience. They never make a node
count as gone sooner, because a packet filter can send them too.
"""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.causes import Departure

ASK_AGAIN_S: Final = 0.3
ASK_TIMES: Final = 4
"""Kernels answer a few questions from each host at once, and then one a second."""

SURVEY_AFTER_S: Final = 0.1
SURVEY_AGAIN_S: Final = 0.35
SURVEY_TIMES: Final = 5
SURVEY_EVERY_S: Final = 60.0
"""While all is well, hosts are asked whether they answer at all: soon after a new ring, again with doubling waits if
they do not, and then once a minute."""


class Hosts:
    """The hosts of the other members."""

    def __init__(self) -> None:
        self.survey_deadline = inf
        self._usually_answer: set[NodeId] = set()
        self._surveyed: set[NodeId] = set()
        """Those that have answered in the current survey."""
        self._survey_times = 0
        self._next_survey_at = -inf
        self._answers: dict[NodeId, bool] = {}
        """Of hosts that have answered since their daemon was last heard: whether the ring's port is open."""
        self._asked: dict[NodeId, tuple[float, int]] = {}
        """When, and how often, each host was asked since then."""

    def begin_ring(self, stayed: Collection[NodeId], now: float, *, survey: bool) -> None:
        """Forget the answers about the previous ring."""
        self._answers, self._asked = {}, {}
        self._surveyed.intersection_update(stayed)
        self._survey_times = 0
        self.survey_deadline = now + SURVEY_AFTER_S if survey else inf

    def survey(self, others: Collection[NodeId], now: float) -> tuple[NodeId, ...]:
        """Return the hosts to ask now, and schedule the next round."""
        if now >= self._next_survey_at:
            self._next_survey_at = now + SURVEY_EVERY_S
            self._survey_times, self._surveyed = 0, set()
        missing = tuple([nodeid for nodeid in others if nodeid not in self._surveyed])
        if missing and self._survey_times < SURVEY_TIMES:
            self.survey_deadline = now + SURVEY_AGAIN_S * (1 << self._survey_times)
            self._survey_times += 1
            return missing
        self._usually_answer.difference_update(missing)
        self.survey_deadline = self._next_survey_at
        return ()

    def to_ask(self, silent: Collection[NodeId], now: float) -> tuple[NodeId, ...]:
        """Return those of the silent nodes whose hosts are to be asked now."""
        due = []
        for nodeid in silent:
            asked_at, times = self._asked.get(nodeid, (-inf, 0))
            if times < ASK_TIMES and now >= asked_at + ASK_AGAIN_S:
                self._asked[nodeid] = now, times + 1
                due.append(nodeid)
        return tuple(due)

    def answered(self, nodeid: NodeId, *, has_daemon: bool) -> None:
        """Record an answer: the host is up, or it refuses the ring's packets."""
        if has_daemon:
            self._usually_answer.add(nodeid)
            self._surveyed.add(nodeid)
        if nodeid in self._asked:
            self._answers[nodeid] = has_daemon and self._answers.get(nodeid, True)

    def daemon_heard(self, nodeid: NodeId) -> None:
        """Forget the answers of a host whose daemon is not silent."""
        if nodeid in self._asked:
            del self._asked[nodeid]
            self._answers.pop(nodeid, None)

    def all_heard(self) -> None:
        """Forget all answers: the token has been everywhere."""
        self._answers, self._asked = {}, {}

    def is_up(self, nodeid: NodeId) -> bool:
        """Whether the host answers, while its daemon is silent or has ended."""
        return nodeid in self._answers

    def has_stalled_daemon(self, nodeid: NodeId) -> bool:
        """Whether the host answers and has the ring's port open, while its daemon is silent."""
        return self._answers.get(nodeid, False)

    def departure(self, nodeid: NodeId) -> Departure:
        """Say what is known about a node that went silent."""
        if nodeid in self._answers:
            return Departure.UNRESPONSIVE if self._answers[nodeid] else Departure.NO_DAEMON
        return Departure.MACHINE_SILENT if nodeid in self._usually_answer else Departure.SILENT
