"""What clients may ask other nodes, and the records that the daemon and its clients share."""

from enum import StrEnum
from typing import Final

from totemd.ids import NodeId
from totemd.record import record
from totemd.services.api_roles import request_denial

DATA_BYTES_MAX: Final = 256 * 1024
"""The limit for a question, and for an answer."""
ANSWERS_BYTES_MAX: Final = 768 * 1024
"""The limit for all answers to one question, which a client gets in one frame."""
TIMEOUT_MAX_S: Final = 300

WANTED_FLAG: Final = "answers-wanted"
"""The file beside the daemon's socket that makes systemd start the programs that answer."""

CLOCK: Final = "clock"
DRY_RUN: Final = "dry_run"
HOST_REPORT: Final = "host_report"
RELOAD_RESULT: Final = "reload_result"
UNIT_LOG: Final = "unit_log"
ASSESS: Final = "assess"
TRY_GUESTS: Final = "try_guests"
START_RUNNER: Final = "start_runner"
RECEIVER: Final = "receiver"


@record
class Topic:
    """The rules for a topic that administrators and API tokens may ask about."""

    right: str
    """The row of `RIGHTS` that an API token needs; empty if none may ask."""
    needs_quorum: bool = False
    """Whether a token needs quorum, without which its node may have missed a revocation."""
    by_program: bool = False
    """Whether a client of the daemon answers."""

    def denial(self, caller: "Caller") -> str:
        """Return why the caller may not ask, or ""."""
        if self.right:
            return request_denial(caller.name, caller.role, self.right)
        return "only the nodes ask this question, and no API token" if caller.name else ""


TOPICS: Final = {
    CLOCK: Topic("service_steer"),
    UNIT_LOG: Topic("unit_log", needs_quorum=True, by_program=True),
    ASSESS: Topic("service_change", needs_quorum=True, by_program=True),
    TRY_GUESTS: Topic("service_steer", needs_quorum=True, by_program=True),
    START_RUNNER: Topic("cluster_shutdown", needs_quorum=True, by_program=True),
    RECEIVER: Topic("", by_program=True),
}
"""Only daemons ask about other topics."""


class Failure(StrEnum):
    """Why there is no answer. A refusal has the name of its `Code` in lower case instead."""

    # The node has not acted.
    ABSENT = "absent"
    UNSUPPORTED = "unsupported"
    UNATTENDED = "unattended"
    # The node may have acted.
    LEFT = "left"
    TIMEOUT = "timeout"
    ABANDONED = "abandoned"


@record
class Caller:
    """Who asks: an API token, or else an administrator of the node or its daemon."""

    nodeid: NodeId
    name: str = ""
    role: str = "admin"


@record
class Answer:
    """One node's `data`, or else a `failure` and its explanation."""

    nodeid: NodeId
    data: bytes = b""
    failure: str = ""
    text: str = ""


@record
class TakenQuestion:
    """A question that a program is to answer."""

    ident: int
    topic: str
    data: bytes
    caller: Caller
