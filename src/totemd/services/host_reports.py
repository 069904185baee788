"""Members report on their hosts. Every member keeps the answers, whoever has asked.

A host is inspected only when a client on some member asks, so an idle cluster reads and sends nothing.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from math import inf
from typing import Final

import msgpack

from totemd.errors import BadPacket, ServiceError
from totemd.ids import NodeId
from totemd.measures import SlowOperations, reuse_s
from totemd.services.base import Host
from totemd.services.history.event import DEPTH_MAX, is_json_compatible
from totemd.services.history.node_log import unpacked
from totemd.services.questions.service import Question, Questions
from totemd.services.questions.topics import HOST_REPORT, Answer
from totemd.totem.api import RingMembership

REUSE_S: Final = 2.0
"""The shortest interval between two questions in the ring. It bounds the work that a reader can cause."""
TIMEOUT_S: Final = 60.0
REPORT_BYTES_MAX: Final = 16 * 1024
TIMED_MAX: Final = 4
"""So many members time the safe delivery of their reports. That waits for the slowest member, so a few suffice."""


class HostReports:
    """The latest facts about the members' hosts."""

    def __init__(self, host: Host, questions: Questions) -> None:
        self._host = host
        self._questions = questions
        self.inspect: Callable[[], None] | None = None
        """Starts an inspection of this host, which ends with a call of `inspected`. None if there is no host."""
        self._reports: dict[NodeId, tuple[float, Mapping[str, object]] | None] = {}
        """The arrival time and the facts, for each member that takes part."""
        self._owed_since: dict[NodeId, float] = {}
        self._asked_at = -inf
        self._sent_at = -inf
        """When this node sent the report that is still on its way."""
        self._question: Question | None = None
        self._deliveries = SlowOperations()
        questions.serve(HOST_REPORT, self._serve)
        questions.listeners[HOST_REPORT] = self._answered
        questions.observers.append(self._membership_changed)

    def results(self, *, routine: bool = False) -> list[dict[str, object]]:
        """Return the latest reports, and ask for new ones. A `routine` caller accepts older ones."""
        now, me = self._host.now, self._host.nodeid
        if self.inspect is None:
            return []
        self._reports.setdefault(me, None)
        if now >= self._asked_at + reuse_s(REUSE_S, len(self._reports), routine=routine):
            self._expect_reports()
            with suppress(ServiceError):
                self._questions.ask(HOST_REPORT, b"", None, TIMEOUT_S, lambda answers: None)
                self._time_delivery()
        return [
            {
                "nodeid": nodeid,
                "age_s": None if report is None else round(now - report[0], 3),
                "silent_s": round(now - self._owed_since[nodeid], 3) if nodeid in self._owed_since else None,
                "host": None if report is None else report[1],
            }
            for nodeid, report in sorted(self._reports.items())
        ]

    def inspected(self, facts: Mapping[str, object]) -> None:
        """Send the result of an inspection to all members."""
        facts = {**facts, "slow_messages_s": round(self._deliveries.slow_s(self._host.now), 3)}
        if self._question is not None and self._question.is_open:
            timers = (self._question.caller.nodeid, *sorted(self._reports)[:TIMED_MAX])
            is_timed = self._host.nodeid in timers
            self._sent_at = self._host.now
            self._question.reply(msgpack.packb(facts, unicode_errors="replace"), safe=is_timed)
            if is_timed:
                self._time_delivery()

    def _expect_reports(self) -> None:
        self._asked_at = self._host.now
        self._owed_since = dict.fromkeys(self._reports, self._asked_at) | self._owed_since

    def _time_delivery(self) -> None:
        # Safe delivery waits for the slowest member, as a write to the shared files does.
        if not self._host.between_rings:
            self._deliveries.begin(1, self._host.now)

    def _serve(self, question: Question) -> None:
        if question.caller.nodeid == self._host.nodeid:
            self._deliveries.end(self._host.now)
        # One report serves all who have asked.
        if self._question is not None:
            self._questions.dismiss(self._question)
        self._question = question
        if self.inspect is None:
            return
        self._expect_reports()
        is_report_under_way = self._host.now < self._sent_at + REUSE_S
        if is_report_under_way:
            self._questions.dismiss(question)
        else:
            self.inspect()

    def _answered(self, answer: Answer) -> None:
        if len(answer.data) > REPORT_BYTES_MAX:
            raise BadPacket("host report damaged", f"{len(answer.data)} bytes, expected at most {REPORT_BYTES_MAX}")
        if not answer.data:
            return
        facts = unpacked(answer.data)
        if not isinstance(facts, dict) or not is_json_compatible(facts, DEPTH_MAX):
            raise BadPacket("host report damaged", "a member sent an invalid report on its host")
        self._reports[answer.nodeid] = self._host.now, facts
        self._owed_since.pop(answer.nodeid, None)
        for ident in self._questions.waiting(HOST_REPORT):
            self._questions.settle(ident, Answer(answer.nodeid))
        if answer.nodeid == self._host.nodeid:
            self._sent_at = -inf
            self._deliveries.end(self._host.now)

    def _membership_changed(self, change: RingMembership) -> None:
        reporting = filter(self._questions.can_answer, change.members)
        self._reports = {nodeid: self._reports.get(nodeid) for nodeid in reporting}
        # New members have not seen the last question.
        self._owed_since, self._asked_at = {}, -inf
        self._sent_at = -inf
        self._deliveries.reset()
