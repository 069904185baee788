"""Reads a unit's log for an administrator."""

import re
from functools import partial
from typing import Final

import trio

from totemd.documents import encode
from totemd.errors import OperatorError
from totemd.ha import programs
from totemd.ha.core.model.inquiries import LogAnswer, LogInquiry
from totemd.ha.logs import bounded
from totemd.host.shortage.threads import in_thread
from totemd.limits import UNIT_LOG_LINES_MAX
from totemd.services.questions.topics import DATA_BYTES_MAX

TIMEOUT_S: Final = 5.0

# The further lines of a message are indented.
_BETWEEN_ENTRIES: Final = re.compile(r"\n(?! )")


class Journal:
    """Runs one journalctl at a time, so that open consoles take no threads from the services' supervision."""

    def __init__(self) -> None:
        self._reader = trio.CapacityLimiter(1)

    async def answer(self, inquiry: LogInquiry) -> LogAnswer:
        """Return as many of the last lines as are wanted and fit into an answer; none if the journal does not reply."""
        count = max(1, min(inquiry.lines, UNIT_LOG_LINES_MAX))
        # Only the beginning of a large output is read, so the newest entries must come first.
        words = ["journalctl", "--boot", "--quiet", "--no-hostname", "--reverse"]
        words += [f"--lines={count}", f"--unit={inquiry.unit}"]
        read = partial(programs.run, words, TIMEOUT_S)
        try:
            outcome = await in_thread(read, abandon_on_cancel=True, limiter=self._reader)
        except OperatorError, OSError, MemoryError:
            return LogAnswer()
        entries = _BETWEEN_ENTRIES.split(outcome.output)
        lines = [line for entry in reversed(entries) for line in entry.splitlines()]
        answer = LogAnswer(bounded(lines, count))
        while len(encode(answer)) > DATA_BYTES_MAX:
            answer = LogAnswer(answer.lines[len(answer.lines) // 4 + 1 :])
        return answer
