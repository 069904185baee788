"""Translates between questions and the messages that releases up to 0.3.0 use instead, in both directions.

Nothing else in the daemon handles those messages. `ha.older` does the same for the service runners.
"""

from collections.abc import Callable, Mapping
from typing import Final

import msgpack

from totemd.errors import BadPacket
from totemd.ids import NO_RING, NodeId
from totemd.services.base import Host
from totemd.services.history.node_log import unpacked
from totemd.services.host_reports import REPORT_BYTES_MAX, HostReports
from totemd.services.questions.messages import Ident
from totemd.services.questions.service import Questions
from totemd.services.questions.topics import DATA_BYTES_MAX, DRY_RUN, HOST_REPORT, RELOAD_RESULT, Answer
from totemd.services.reload_results import ReloadResults
from totemd.services.versions import Versions
from totemd.totem.api import RingMembership
from totemd.totem.records import MemberRecords
from totemd.wire.cfg import ReloadResult, decode_reload_result, encode_reload_result
from totemd.wire.changes import ChangesMessage, Check, Checked

SEND_WITHIN_S: Final = 5.0
"""How long a message waits for room in the send queue."""


class OlderReloads:
    """They send the result of every reload unasked, and expect the same ([CFG-5]). `tells` is false for corosync."""

    def __init__(self, questions: Questions, results: ReloadResults, tells: Callable[[NodeId], bool]) -> None:
        self._questions = questions
        self._tells = tells
        questions.older[RELOAD_RESULT] = lambda ident, data, nodes: filter(tells, nodes)
        results.on_result = self._tell

    def _tell(self, asker: NodeId, cookie: int, error: str | None) -> None:
        if self._questions.is_older(asker) and self._tells(asker):
            self._questions.send(encode_reload_result(ReloadResult(asker, cookie, error)), SEND_WITHIN_S)

    def receive(self, sender: NodeId, message: bytes) -> None:
        """Handle a reload result. Raise BadPacket if it is invalid."""
        result = decode_reload_result(message)
        for ident, data in self._questions.waiting(RELOAD_RESULT):
            if result.asker == self._questions.nodeid and data == b"%d" % result.cookie:
                self._questions.settle(ident, Answer(sender, (result.error or "").encode()))


class OlderDryRuns:
    """They use two messages of the replicated configuration ([CHG-15])."""

    def __init__(
        self,
        questions: Questions,
        send: Callable[[ChangesMessage], None],
        examine: Callable[[bytes, Callable[[str], None]], None],
    ) -> None:
        self._questions = questions
        self._send = send
        self._examine = examine
        self._ring = NO_RING
        questions.older[DRY_RUN] = self._ask
        questions.observers.append(self._enter)

    def _enter(self, change: RingMembership) -> None:
        self._ring = change.ring

    def _check_id(self, ident: Ident) -> bytes:
        return self._questions.nodeid.to_bytes(8, "big") + ident[1].to_bytes(8, "big")

    def _ask(self, ident: Ident, data: bytes, nodes: set[NodeId]) -> set[NodeId]:
        self._send(Check(self._ring, self._check_id(ident), data))
        return nodes

    def receive(self, sender: NodeId, message: Check | Checked) -> None:
        """Handle a message of the current ring. Raise BadPacket if it is invalid."""
        if isinstance(message, Checked):
            for ident, _ in self._questions.waiting(DRY_RUN):
                if message.ident == self._check_id(ident):
                    self._questions.settle(ident, Answer(sender, message.reason.encode()))
        elif len(message.data) > DATA_BYTES_MAX:
            raise BadPacket("changes text too long", f"{len(message.data)} bytes, expected at most {DATA_BYTES_MAX}")
        elif self._questions.is_older(sender):
            self._examine(message.data, lambda reason: self._send(Checked(message.ring, message.ident, reason)))


class OlderHostReports(Versions):
    """Release 0.3.0 attaches its questions and reports to the announcement of its version ([SRV-10])."""

    def __init__(
        self, host: Host, version: str, records: MemberRecords, questions: Questions, reports: HostReports
    ) -> None:
        super().__init__(host, version, records)
        self._questions = questions
        self.reports = reports
        self._is_asked = False
        questions.older[HOST_REPORT] = self._ask
        reports.on_facts = self._tell

    def _greeting(self) -> bytes:
        return b"" if self.reports.inspect is None else bytes(msgpack.packb([False, None]))

    def _send(self, *, asks: bool, facts: Mapping[str, object] | None = None) -> None:
        attachment = msgpack.packb([asks, facts], unicode_errors="replace")
        self._questions.send(self._announcement(attachment), SEND_WITHIN_S)

    def _ask(self, ident: Ident, data: bytes, nodes: set[NodeId]) -> tuple[()]:
        if any(map(self.reports.takes_part, nodes)):
            self._send(asks=True)
        return ()

    def _tell(self, facts: Mapping[str, object]) -> None:
        if self._is_asked:
            self._is_asked = False
            self._send(asks=False, facts=facts)

    def _attached(self, sender: NodeId, attachment: bytes) -> None:
        match unpacked(attachment) if len(attachment) <= REPORT_BYTES_MAX else None:
            case [bool(asks), facts, *_]:
                # Whoever has asked, they now expect every member's report.
                self._is_asked |= asks
                self.reports.reported(sender, facts)
                if asks and self._questions.is_older(sender):
                    self.reports.asked()
            case _:
                raise BadPacket("host report damaged", "a member sent an invalid report on its host")
