"""Hands questions to the local programs that answer them, and has those started on demand."""

from collections.abc import Callable, Collection
from functools import partial
from itertools import count
from typing import Final

from totemd.errors import Code, ServiceError
from totemd.services.base import Host
from totemd.services.questions.service import Question, Questions
from totemd.services.questions.topics import TOPICS, Failure

START_SHARE: Final = 0.6
"""The part of a question's time within which a program must take it."""
LINGER_S: Final = 5.0
"""How long the programs stay wanted after the last question, since the asker may have more work for them."""


class Programs:
    """The questions that wait for a program or are with one, and the programs that wait for a question."""

    def __init__(self, host: Host, questions: Questions, trusts_ring: Callable[[], bool]) -> None:
        self.on_demand: Callable[[bool], None] = lambda is_wanted: None
        """Learns whether the programs should run."""
        self._host = host
        self._trusts_ring = trusts_ring
        self._numbers = count(1)
        self._open: dict[int, Question] = {}
        self._takers: dict[int, object] = {}
        self._idle: dict[object, tuple[Collection[str], Callable[[int, Question], None]]] = {}
        for name, topic in TOPICS.items():
            if topic.by_program:
                questions.serve(name, self._asked)

    def take(self, program: object, topics: Collection[str], deliver: Callable[[int, Question], None]) -> None:
        """Call `deliver` with the next question about one of `topics`, and its number."""
        if program in self._idle:
            raise ServiceError(Code.EXIST, "this connection is waiting for a question already")
        self._idle[program] = topics, deliver
        self._hand_out()

    def answer(self, program: object, number: int, data: bytes) -> None:
        """Answer a question that `program` has taken, unless it is too late."""
        if self._takers.get(number) is program:
            self._open[number].reply(data)

    def forget(self, program: object) -> None:
        """Fail the questions of a program that has disconnected."""
        self._idle.pop(program, None)
        for number in [number for number, taker in self._takers.items() if taker is program]:
            self._open[number].refuse(Failure.ABANDONED, "the program that was answering has ended")

    def _asked(self, question: Question) -> None:
        if not self._trusts_ring():
            raise ServiceError(Code.ACCESS, "in an unencrypted ring, it answers only while its totemd-files runs")
        number = next(self._numbers)
        self._open[number], question.on_close = question, partial(self._closed, number)
        give_up = partial(question.refuse, Failure.UNATTENDED, "the program that would answer is not running")
        self._host.set_timer(f"start {number}", (question.deadline - self._host.now) * START_SHARE, give_up)
        self._update_demand()
        self._hand_out()

    def _hand_out(self) -> None:
        for program, (topics, deliver) in list(self._idle.items()):
            for number, question in self._open.items():
                if number not in self._takers and question.topic in topics:
                    del self._idle[program]
                    self._takers[number] = program
                    self._host.cancel_timer(f"start {number}")
                    deliver(number, question)
                    break

    def _closed(self, number: int) -> None:
        del self._open[number]
        self._takers.pop(number, None)
        self._host.cancel_timer(f"start {number}")
        self._host.set_timer("linger", LINGER_S, self._update_demand)

    def _update_demand(self) -> None:
        self.on_demand(bool(self._open))
