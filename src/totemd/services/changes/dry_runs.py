"""Dry runs: every member reports whether it would accept a configuration text, and nothing changes."""

from collections.abc import Callable
from typing import Final

from totemd.errors import BadPacket, Code, ServiceError
from totemd.managed.change import clipped
from totemd.services.changes.api import Outcome, OutcomeDone
from totemd.services.questions.service import Answers, Question, Questions
from totemd.services.questions.topics import DRY_RUN, Answer, Failure
from totemd.totem.api import RingMembership

DRY_RUN_TIMEOUT_S: Final = 10.0


class DryRuns:
    """Asks and answers. `examine` validates a text, and calls back with the error, or "" if there is none."""

    def __init__(self, questions: Questions, examine: Callable[[str, Callable[[str], None]], None]) -> None:
        self._questions = questions
        self._examine = examine
        questions.serve(DRY_RUN, self._asked)
        questions.observers.append(self._give_up)

    def ask(self, text: str, done: OutcomeDone) -> None:
        """Ask all members whether they would accept the configuration `text`."""
        try:
            self._questions.ask(DRY_RUN, text.encode(), None, DRY_RUN_TIMEOUT_S, lambda found: done(_outcome(found)))
        except ServiceError as error:
            done(Outcome(False, why=str(error), again=error.code is Code.BUSY))

    def _asked(self, question: Question) -> None:
        try:
            text = question.data.decode()
        except UnicodeDecodeError:
            raise BadPacket(
                "changes text is not UTF-8", text="the configuration sent for a dry run is not valid UTF-8"
            ) from None
        self._examine(text, lambda reason: question.reply(clipped(reason).encode()))

    def _give_up(self, change: RingMembership) -> None:
        # The answers depend on who is in the ring.
        for ident in self._questions.waiting(DRY_RUN):
            self._questions.settle(ident, *(Answer(nodeid, failure=Failure.LEFT) for nodeid in change.members))


def _outcome(answers: Answers) -> Outcome:
    if any(each.failure in (Failure.LEFT, Failure.ABSENT) for each in answers.values()):
        return Outcome(False, why="the membership changed during the configuration check; try again", again=True)
    reasons = {}
    for nodeid, answer in answers.items():
        if answer.failure == Failure.TIMEOUT:
            reasons[nodeid] = "has not answered"
        elif answer.failure or answer.data:
            reasons[nodeid] = clipped(answer.text or answer.data.decode(errors="replace"))
    return Outcome(not reasons, reasons=reasons)
