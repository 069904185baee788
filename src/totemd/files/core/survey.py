"""The survey, in which each store reports the state of its replica and disk to all others; see [FIL-20].

A survey runs only when a health check asks for one, so an idle cluster sends nothing. It never affects replication.
"""

from collections.abc import Callable, Collection
from math import inf
from typing import Final

import msgpack

from totemd.errors import BadPacket
from totemd.files.core.messages import Member
from totemd.files.core.operation_bytes import unpack
from totemd.record import record

REUSE_S: Final = 1.0
"""How long all nodes cache the stores' status reports. This limits the traffic that any user can cause."""

ERROR_CHARS_MAX: Final = 200


@record
class Report:
    """The state of one replica and its disk."""

    stored: int
    """The version of the files that is on disk."""
    behind: bool
    disk_error: str
    disk_write_us: int
    disk_free_bytes: int


def encode_report(report: Report, *, asks: bool) -> bytes:
    """Encode a report. With `asks`, it starts a survey."""
    error = report.disk_error[-ERROR_CHARS_MAX:]
    fields = [asks, report.stored, report.behind, error, report.disk_write_us, report.disk_free_bytes]
    return bytes(msgpack.packb(fields, unicode_errors="replace"))


def decode_report(data: bytes) -> tuple[Report, bool]:
    """Return a report, and whether it starts a survey. Raise BadPacket if `data` is malformed."""
    match unpack(data):
        case [bool(asks), int(stored), bool(behind), str(error), int(write_us), int(free), *_] if (
            min(stored, write_us, free) >= 0 and len(error) <= ERROR_CHARS_MAX
        ):
            return Report(int(stored), behind, error, int(write_us), int(free)), asks
    raise BadPacket("files report", text="a store sent a malformed report of its state")


class Survey:
    """Collects the stores' reports, and times how long each store has owed one."""

    def __init__(self, me: Member, measure: Callable[[], Report], send: Callable[[bytes, bool], None]) -> None:
        """`measure` returns this store's report. `send(data, safe)` multicasts a message to the survey's group."""
        self._me = me
        self._measure = measure
        self._send = send
        self._reports: dict[Member, Report | None] = {}
        self._owed_since: dict[Member, float] = {}
        self._started_at = -inf
        self._sent_at: float | None = None
        """When this store sent the report that is still undelivered. At most one is in flight."""

    def set_members(self, members: Collection[Member]) -> None:
        """Handle a membership change of the group. Forget the last survey, which some members may have missed."""
        self._reports = dict.fromkeys(sorted(members))
        self._owed_since.clear()
        self._started_at, self._sent_at = -inf, None

    def start(self, now: float) -> None:
        """Ask all stores for their reports, unless some store has just done so."""
        if now >= self._started_at + REUSE_S:
            self._report(now, asks=True)

    def received(self, sender: Member, data: bytes, now: float) -> None:
        """Handle a member's report. Raise BadPacket if it is malformed."""
        report, asks = decode_report(data)
        if sender not in self._reports:
            return
        self._reports[sender] = report
        if asks:
            self._started_at = now
            self._owed_since = dict.fromkeys(self._reports, now) | self._owed_since
        self._owed_since.pop(sender, None)
        if sender == self._me:
            self._sent_at = None
        elif asks:
            self._report(now, asks=False)

    def _report(self, now: float, *, asks: bool) -> None:
        # A report that is in flight answers every question that is delivered before it.
        if self._sent_at is None and self._me in self._reports:
            self._sent_at = now
            # Safe delivery proves that every daemon has the question, so a missing answer points to the store.
            self._send(encode_report(self._measure(), asks=asks), asks)

    def results(self, now: float) -> dict[str, object]:
        """Return the reply to the request `files_survey`."""
        return {
            "undelivered_s": None if self._sent_at is None else now - self._sent_at,
            "stores": [self._result(member, report, now) for member, report in self._reports.items()],
        }

    def _result(self, member: Member, report: Report | None, now: float) -> dict[str, object]:
        silent_s = now - self._owed_since.get(member, now)
        if report is None:
            return {"nodeid": member[0], "silent_s": silent_s}
        return {
            "nodeid": member[0],
            "silent_s": silent_s if member in self._owed_since else None,
            "stored": report.stored,
            "behind": report.behind,
            "disk_error": report.disk_error,
            "disk_write_s": report.disk_write_us / 1e6,
            "disk_free_bytes": report.disk_free_bytes,
        }
