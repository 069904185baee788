"""Remembers the changes that have an id, so that each runs once (protocol/, chapter "Services", section "Tasks").

A client claims a key at all members, makes its change, and leaves the result with them. They see all claims in one
order, so only the first finds the key unused. No state is transferred: a lookup asks every member.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import astuple
from typing import Final, TypeAlias

import msgpack

from totemd.errors import Code, ServiceError
from totemd.ids import NodeId
from totemd.limits import TASK_PROGRESS_MAX, TASK_RESULT_BYTES_MAX, TASKS_KEPT_MAX
from totemd.record import record, replace
from totemd.services.base import Host
from totemd.services.questions.messages import unpack_or_none
from totemd.services.questions.service import Answers, Question, Questions
from totemd.services.questions.topics import TIMEOUT_MAX_S, Failure

KEPT_S: Final = 3600.0
BYTES_MAX: Final = 2 * 1024 * 1024
NAME_BYTES_MAX: Final = 32
ANSWER_S: Final = 10.0

_CLAIM, _PUT, _FIND, _FETCH = _TOPICS = ("task_claim", "task_put", "task_find", "task_fetch")

_RANKS: Final = ("void", "lost", "promised", "running", "done")
"""The states that a member reports, in the order in which they override each other."""


@record
class Row:
    """One attempt to make the change that `owner` calls `key`. `request` is a digest of what was asked for."""

    owner: bytes
    key: bytes
    request: bytes = b""
    attempt: bytes = b""
    nodeid: NodeId = 0
    is_fresh: bool = False
    """Whether the client has just made the key up, and so did not wait for its claim."""
    state: str = "lost"
    """What holds unless the attempt's client is still at work."""
    progress: str = ""
    result: bytes = b""


Found: TypeAlias = Callable[[Row | ServiceError | None], None]


def _encode(row: Row) -> bytes:
    return bytes(msgpack.packb(astuple(row), unicode_errors="replace"))


def _decode(data: bytes) -> Row:
    types = [type(each) for each in astuple(Row(b"", b""))]
    fields = unpack_or_none(data)
    if isinstance(fields, list) and list(map(type, fields[: len(types)])) == types:
        row = Row(*fields[: len(types)])
        fits = len(row.progress) <= TASK_PROGRESS_MAX and len(row.result) <= TASK_RESULT_BYTES_MAX
        if row.state in (*_RANKS, "withdrawn") and fits and max(map(len, fields[:4])) <= NAME_BYTES_MAX:
            return row
    raise ServiceError(Code.MESSAGE_ERROR, "a member sent an invalid record of a change")


class Tasks:
    """This member's rows, and the attempts of its own clients."""

    def __init__(self, host: Host, questions: Questions) -> None:
        self._host = host
        self._questions = questions
        self._rows: dict[tuple[bytes, bytes], tuple[Row, float]] = {}
        """Each row with the time at which it expires, oldest first."""
        self._result_bytes = 0
        self._working: dict[bytes, str] = {}
        """The progress of each attempt that a client of this node is working on."""
        for topic in _TOPICS:
            questions.serve(topic, self._asked)

    # For clients

    def begin(self, row: Row, found: Found) -> None:
        """Claim the row's key. `found` gets an earlier attempt, or None if the client may make its change."""

        def decided(earlier: Row | ServiceError | None) -> None:
            if isinstance(earlier, Row) and earlier.state == "void":
                earlier = None
            if earlier is not None:
                # Members that are newer than the earlier attempt have taken this claim.
                self.record(replace(row, state="withdrawn"))
            found(earlier)

        self._working[row.attempt] = ""
        self._ask(_CLAIM, row, None, decided)

    def find(self, owner: bytes, key: bytes, found: Found) -> None:
        """Pass what the members know about a key to `found`."""
        self._ask(_FIND, Row(owner, key), None, found)

    def report(self, row: Row, progress: str) -> None:
        """Note the step that an attempt has reached."""
        if row.attempt in self._working:
            self._working[row.attempt] = progress

    def record(self, row: Row) -> None:
        """Tell all members an attempt's state. All but "promised" end the attempt."""

        def stored(answers: Answers) -> None:
            if row.state != "promised":
                self._put(row)
                self.abandon(row)

        try:
            self._questions.ask(_PUT, _encode(row), None, TIMEOUT_MAX_S, stored)
        except ServiceError:
            stored({})

    def abandon(self, row: Row) -> None:
        """Note that nobody works on an attempt any more."""
        self._working.pop(row.attempt, None)

    def _ask(self, topic: str, row: Row, nodes: list[NodeId] | None, found: Found) -> None:
        def answered(answers: Answers) -> None:
            try:
                holder, best = self._best(answers)
            except ServiceError as error:
                return found(error)
            if topic == _FETCH:
                return found(best or ServiceError(Code.BUSY, "the node that had the result has left; try again"))
            if best is None or best.state in ("running", "lost") or (topic, best.state) == (_CLAIM, "void"):
                return found(best)
            return self._ask(_FETCH, best, [holder], found)

        try:
            self._questions.ask(topic, _encode(row), nodes, ANSWER_S, answered)
        except ServiceError as error:
            found(error)

    def _best(self, answers: Answers) -> tuple[NodeId, Row | None]:
        """Return the row that counts, and a member that has it."""
        for answer in answers.values():
            if answer.failure not in ("", Failure.UNSUPPORTED):
                text = f"cannot ask a member whether this change was made already: {answer.text}"
                raise ServiceError(Code.BUSY, text)
        rows = [(nodeid, _decode(answer.data)) for nodeid, answer in answers.items() if answer.data]
        void = {row.attempt for _, row in rows if row.state == "void"}
        rows = [(nodeid, row) for nodeid, row in rows if row.state in (("void",) if row.attempt in void else _RANKS)]
        return max(rows, key=lambda each: _RANKS.index(each[1].state)) if rows else (0, None)

    # For members

    def _asked(self, question: Question) -> None:
        row = _decode(question.data)
        known, _ = self._rows.get((row.owner, row.key), (None, 0.0))
        if question.topic in (_CLAIM, _PUT):
            self._put(row)
        if known is None or question.topic == _PUT:
            return question.reply()
        if known.attempt in self._working and known.state in ("lost", "promised"):
            known = replace(known, state="running", progress=self._working[known.attempt])
        # Results can be large, so only one member sends its copy.
        return question.reply(_encode(known if question.topic == _FETCH else replace(known, result=b"")))

    def _put(self, row: Row) -> None:
        name = row.owner, row.key
        known, _ = self._rows.get(name, (row, 0.0))
        if known.attempt == row.attempt or known.state == "void" or (row.state == "done" and known.state != "done"):
            self._drop(name)
            if row.state != "withdrawn":
                self._rows[name] = row, self._host.now + KEPT_S
                self._result_bytes += len(row.result)
                # The first row starts the timer, which is enough within the limits.
                if not 1 < len(self._rows) <= TASKS_KEPT_MAX or self._result_bytes > BYTES_MAX:
                    self._trim()

    def _drop(self, name: tuple[bytes, bytes]) -> None:
        if kept := self._rows.pop(name, None):
            self._result_bytes -= len(kept[0].result)

    def _trim(self) -> None:
        """Drop expired rows. Beyond the limits, whoever uses most loses their oldest, so nobody crowds out others."""
        rows, now = self._rows, self._host.now
        idle = {name: row for name, (row, _) in rows.items() if row.attempt not in self._working}
        for name in [name for name in idle if rows[name][1] <= now]:
            self._drop(name)
            del idle[name]
        while len(idle) > TASKS_KEPT_MAX or sum(len(row.result) for row in idle.values()) > BYTES_MAX:
            used: Counter[tuple[bytes, bool]] = Counter()
            for row in idle.values():
                used[row.owner, row.is_fresh] += max(len(row.result), BYTES_MAX // TASKS_KEPT_MAX)
            ((most, _),) = used.most_common(1)
            name = next(name for name, row in idle.items() if (row.owner, row.is_fresh) == most)
            self._drop(name)
            del idle[name]
        if rows:
            self._host.set_timer("tasks", KEPT_S / 10, self._trim)
