"""ICMP replies from the kernels of other hosts (protocol/, chapter "Failure detection", section "Hosts").

The replies are only hints: they explain why a node has gone, and extend the timeout for a stalled daemon. They never
cause an earlier eviction, because a packet filter can send them too.
"""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.causes import Departure

ASK_AGAIN_S: Final = 0.3
ASK_TIMES: Final = 4
"""Maximum number of ICMP probes to a silent node's host. Kernels rate-limit ICMP: they answer a short burst from each
host, and then one request a second."""

SURVEY_AFTER_S: Final = 0.1
SURVEY_AGAIN_S: Final = 0.35
SURVEY_TIMES: Final = 5
SURVEY_EVERY_S: Final = 60.0
"""The survey schedule. In a healthy ring, hosts are probed to learn whether they answer at all: soon after a new ring
forms, again with exponential backoff if they do not, and then once a minute."""


class Hosts:
    """The ICMP probe state of the other members' hosts."""

    def __init__(self) -> None:
        self.survey_deadline = inf
        self._usually_answer: set[NodeId] = set()
        self._surveyed: set[NodeId] = set()
        """The hosts that have answered in the current round of routine ICMP probes."""
        self._survey_times = 0
        self._next_survey_at = -inf
        self._answers: dict[NodeId, bool] = {}
        """Whether the ring's port is open, for each host that has answered since its daemon was last heard."""
        self._asked: dict[NodeId, tuple[float, int]] = {}
        """Time of the last probe and number of probes, for each host since its daemon was last heard."""

    def begin_ring(self, stayed: Collection[NodeId], now: float, *, survey: bool) -> None:
        """Discard the hosts' ICMP replies when a new ring is installed. If `survey` is set, schedule routine probes of
        them."""
        self._answers, self._asked = {}, {}
        self._surveyed.intersection_update(stayed)
        self._survey_times = 0
        self.survey_deadline = now + SURVEY_AFTER_S if survey else inf

    def survey(self, others: Collection[NodeId], now: float) -> tuple[NodeId, ...]:
        """Return the hosts that are due for a routine ICMP probe, and schedule the next probes."""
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
        """Return the silent nodes whose hosts are due for a probe."""
        due = []
        for nodeid in silent:
            asked_at, times = self._asked.get(nodeid, (-inf, 0))
            if times < ASK_TIMES and now >= asked_at + ASK_AGAIN_S:
                self._asked[nodeid] = now, times + 1
                due.append(nodeid)
        return tuple(due)

    def answered(self, nodeid: NodeId, *, has_daemon: bool) -> None:
        """Record a host's reply: either the host is up, or it rejects the ring's packets."""
        if has_daemon:
            self._usually_answer.add(nodeid)
            self._surveyed.add(nodeid)
        if nodeid in self._asked:
            self._answers[nodeid] = has_daemon and self._answers.get(nodeid, True)

    def daemon_heard(self, nodeid: NodeId) -> None:
        """Discard a host's replies, because its daemon has been heard."""
        if nodeid in self._asked:
            del self._asked[nodeid]
            self._answers.pop(nodeid, None)

    def all_heard(self) -> None:
        """Discard all ICMP replies from hosts, because the token has visited every member and so all daemons are
        running."""
        self._answers, self._asked = {}, {}

    def is_up(self, nodeid: NodeId) -> bool:
        """Return whether the host answers, while its daemon is silent or has ended."""
        return nodeid in self._answers

    def has_stalled_daemon(self, nodeid: NodeId) -> bool:
        """Return whether the host answers and has the ring's port open, while its daemon is silent."""
        return self._answers.get(nodeid, False)

    def departure(self, nodeid: NodeId) -> Departure:
        """Classify the departure of a node that went silent, based on its host's replies."""
        if nodeid in self._answers:
            return Departure.UNRESPONSIVE if self._answers[nodeid] else Departure.NO_DAEMON
        return Departure.MACHINE_SILENT if nodeid in self._usually_answer else Departure.SILENT
