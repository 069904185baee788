"""Members report on their hosts, in an attachment to the version announcement ([SRV-10]).

A host is inspected only when a client on some member asks, so an idle cluster reads and sends nothing.
"""

from collections.abc import Callable, Mapping
from math import inf
from typing import Final

import msgpack

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.measures import SlowOperations
from totemd.services.base import Host
from totemd.services.history.event import DEPTH_MAX, is_json_compatible
from totemd.services.history.node_log import unpacked
from totemd.services.versions import Versions
from totemd.totem.api import RingMembership
from totemd.totem.records import MemberRecords

REUSE_S: Final = 2.0
"""The shortest interval between two questions in the ring. It bounds the work that a reader can cause."""
REPORT_BYTES_MAX: Final = 16 * 1024


class HostReports(Versions):
    """The members' versions, and the latest facts about their hosts."""

    def __init__(self, host: Host, version: str, records: MemberRecords) -> None:
        super().__init__(host, version, records)
        self.inspect: Callable[[], None] | None = None
        """Starts an inspection of this host, which ends with a call of `inspected`. None if there is no host."""
        self._reports: dict[NodeId, tuple[float, Mapping[str, object]] | None] = {}
        """The arrival time and the facts, for each member that takes part."""
        self._owed_since: dict[NodeId, float] = {}
        self._asked_at = -inf
        self._is_asking = False
        self._facts: Mapping[str, object] | None = None
        """This host's facts, until they are sent."""
        self._deliveries = SlowOperations()

    def results(self) -> list[dict[str, object]]:
        """Return the latest reports, and ask for new ones."""
        now, me = self._host.now, self._host.nodeid
        if self.inspect is None:
            return []
        self._reports.setdefault(me, None)
        if now >= self._asked_at + REUSE_S and not self._is_asking:
            self._owed_since = dict.fromkeys(self._reports, now) | self._owed_since
            self._is_asking = self._send(asks=True)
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
        self._facts = {**facts, "slow_messages_s": round(self._deliveries.slow_s(self._host.now), 3)}
        self._send_facts()

    def _send_facts(self) -> None:
        if self._facts is not None and self._send(asks=False, facts=self._facts):
            self._facts = None

    def _send(self, *, asks: bool, facts: Mapping[str, object] | None = None) -> bool:
        # Safe delivery waits for the slowest member, as a write to the shared files does.
        is_sent = self._announce(msgpack.packb([asks, facts], unicode_errors="replace"), safe=True)
        if is_sent and not self._host.between_rings:
            self._deliveries.begin(1, self._host.now)
        return is_sent

    def _greeting(self) -> bytes:
        return b"" if self.inspect is None else bytes(msgpack.packb([False, None]))

    def membership_changed(self, change: RingMembership) -> None:
        super().membership_changed(change)
        self._reports = {nodeid: report for nodeid, report in self._reports.items() if nodeid in change.members}
        # New members have not seen the last question.
        self._owed_since, self._asked_at, self._is_asking = {}, -inf, False
        self._deliveries.reset()

    def retry_pending(self) -> None:
        super().retry_pending()
        self._send_facts()

    def _attached(self, sender: NodeId, attachment: bytes) -> None:
        asks, facts = _decode(attachment)
        now = self._host.now
        self._reports.setdefault(sender, None)
        if sender == self._host.nodeid:
            self._deliveries.end(now)
            self._is_asking = self._is_asking and not asks
        if facts is not None:
            self._reports[sender] = now, facts
            self._owed_since.pop(sender, None)
        if asks and self.inspect is not None:
            self._asked_at = now
            self._owed_since = dict.fromkeys(self._reports, now) | self._owed_since
            self.inspect()


def _decode(attachment: bytes) -> tuple[bool, Mapping[str, object] | None]:
    match unpacked(attachment) if len(attachment) <= REPORT_BYTES_MAX else None:
        case [bool(asks), None | dict() as facts, *_] if is_json_compatible(facts, DEPTH_MAX):
            return asks, facts
    raise BadPacket("host report damaged", "a member sent an invalid report on its host")
