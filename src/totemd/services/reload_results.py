"""Collects the results of a cluster-wide reload of corosync.conf: the node that requested it asks the others."""

from collections.abc import Callable
from typing import Final

from totemd.errors import Code, ServiceError
from totemd.ids import NodeId
from totemd.record import record
from totemd.services.questions.service import Answers, Question, Questions
from totemd.services.questions.topics import RELOAD_RESULT
from totemd.wire.cfg import RELOAD_ERROR_MAX

# The clients' own timeout is twice as long.
RESULT_TIMEOUT_S: Final = 5.0
"""How long to wait for the members' results of a cluster-wide configuration reload."""
KEPT_MAX: Final = 100
"""The number of reloads whose results are kept for their question. Clients of libcfg never cause one."""


@record
class ReloadOutcome:
    """The result of a cluster-wide reload of corosync.conf: which nodes failed, and which did not report."""

    error: str | None
    """The error from reloading this node's configuration file; None if the reload succeeded."""
    refused: tuple[tuple[NodeId, str], ...]
    """The other nodes on which the configuration reload failed, as (node id, error text) pairs."""
    silent: tuple[NodeId, ...]
    """The members whose reload result is unknown: they timed out, left, or do not support reporting it."""


type OutcomeDone = Callable[[ReloadOutcome], None]


class _Result:
    """This node's result of one reload, which may be wanted before or after it is known."""

    def __init__(self) -> None:
        self._has_ended = False
        self._error: str | None = None
        self._then: Callable[[str | None], None] = lambda error: None

    def end(self, error: str | None) -> None:
        self._has_ended, self._error = True, error
        self._then(error)

    def when_ended(self, then: Callable[[str | None], None]) -> None:
        self._then = then
        if self._has_ended:
            then(self._error)


class ReloadResults:
    """Call `collect` or `keep` when the ring delivers a reload. Each returns the callback for this node's result."""

    def __init__(self, questions: Questions) -> None:
        self._questions = questions
        self._kept: dict[tuple[NodeId, bytes], _Result] = {}
        questions.serve(RELOAD_RESULT, self._asked)

    def collect(self, cookie: int, done: OutcomeDone) -> Callable[[str | None], None]:
        """Ask the other members about this node's reload request."""
        own, others = _Result(), self._questions.others

        def answered(answers: Answers) -> None:
            refused = tuple((one.nodeid, one.data.decode(errors="ignore")) for one in answers.values() if one.data)
            silent = tuple(nodeid for nodeid in others if nodeid not in answers or answers[nodeid].failure)
            own.when_ended(lambda error: done(ReloadOutcome(error, refused, silent)))

        try:
            self._questions.ask(RELOAD_RESULT, b"%d" % cookie, others, RESULT_TIMEOUT_S, answered)
        except ServiceError:
            answered({})
        return own.end

    def keep(self, asker: NodeId, cookie: int) -> Callable[[str | None], None]:
        """Prepare for the question about another node's reload request."""
        result = self._kept[asker, b"%d" % cookie] = _Result()
        if len(self._kept) > KEPT_MAX:
            del self._kept[next(iter(self._kept))]
        return result.end

    def _asked(self, question: Question) -> None:
        result = self._kept.pop((question.caller.nodeid, question.data), None)
        if result is None:
            raise ServiceError(Code.NOT_EXIST, "it has not seen this reload")
        result.when_ended(lambda error: question.reply((error or "").encode(errors="replace")[:RELOAD_ERROR_MAX]))
