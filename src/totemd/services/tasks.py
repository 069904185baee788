"""Remembers the changes that have an id, so that each runs once (protocol/, chapter "Services", section "Tasks").

A client claims a key at all members, makes its change, and leaves the result with them. They see all claims in one
order, so only the first finds the key unused. No state is transferred: a lookup asks every member.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import astuple
from enum import StrEnum
from typing import Final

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
"""How long a row is kept after its last change."""
BYTES_MAX: Final = 2 * 1024 * 1024
"""The limit for the results of all rows together."""
NAME_BYTES_MAX: Final = 32
"""The limit for each of a row's owner, key, request and attempt."""
ANSWER_S: Final = 10.0
"""How long a claim or a lookup waits for the members."""
_TRIM_S: Final = KEPT_S / 10


class _Topic(StrEnum):
    """The questions to members. Each carries a row."""

    CLAIM = "task_claim"
    """Store this row if its key is free, and answer as for FIND with the row from before."""
    PUT = "task_put"
    """Store this row's new state."""
    FIND = "task_find"
    """Answer with the row for this key, if any, but without its result."""
    FETCH = "task_fetch"
    """The same with the result. Results can be large, so only one member is asked."""


class TaskState(StrEnum):
    """What has become of an attempt. Members and clients exchange the values."""

    VOID = "void"
    """Nothing was changed, and the key may be claimed again."""
    LOST = "lost"
    """There is no result, and the change does not run again. A claim is stored like this, in case its client dies."""
    PROMISED = "promised"
    """The result was stored before a last step that ends the client's daemon."""
    RUNNING = "running"
    """The client is still at work. Only its node knows that, and reports it instead of LOST or PROMISED."""
    DONE = "done"
    """The result is final."""
    WITHDRAWN = "withdrawn"
    """The claim has failed. Members delete the row."""


_PRECEDENCE: Final = (TaskState.VOID, TaskState.LOST, TaskState.PROMISED, TaskState.RUNNING, TaskState.DONE)
"""If members report different states, the one that comes later here counts."""

type _RowId = tuple[bytes, bytes]
"""An owner and a key."""


@record
class Row:
    """One attempt to make a change. The fields are sent in this order."""

    owner: bytes
    """An API token's digest, or a uid. Each owner has its own keys."""
    key: bytes
    """A digest of the change's id."""
    request: bytes = b""
    """A digest of what was asked for, which reveals an id that is reused for something else."""
    attempt: bytes = b""
    """Random bytes that tell the attempts with one key apart."""
    nodeid: NodeId = 0
    """The node of the attempt's client."""
    is_fresh: bool = False
    """Whether the client has just made the key up, and so did not wait for its claim."""
    state: TaskState = TaskState.LOST
    """What holds unless the attempt's client is still at work."""
    progress: str = ""
    """The step that a running attempt has reached."""
    result: bytes = b""
    """What a repeat of the change returns. The client has encrypted it."""

    @property
    def ident(self) -> _RowId:
        return self.owner, self.key


_WIRE_TYPES: Final = [bytes, bytes, bytes, bytes, int, bool, str, str, bytes]
"""The types of a row's fields in a message. Later releases may append more."""

type Found = Callable[[Row | ServiceError | None], None]
"""Gets the row that counts for a key; None if the key is unused; or an error if that is unknown."""


@record
class _Copy:
    """A row as one member has reported it."""

    holder: NodeId
    row: Row
    missed_ends: tuple[Row, ...] = ()
    """The void attempts that another member still takes for unfinished."""


def _encode(row: Row) -> bytes:
    return bytes(msgpack.packb(astuple(row), unicode_errors="replace"))


def _decode(data: bytes) -> Row:
    """Return the row in a member's message, or raise ServiceError."""
    fields = unpack_or_none(data)
    if isinstance(fields, list):
        known_fields = fields[: len(_WIRE_TYPES)]
        if list(map(type, known_fields)) == _WIRE_TYPES:
            row = Row(*known_fields)
            if _is_valid(row):
                return replace(row, state=TaskState(row.state))
    raise ServiceError(Code.MESSAGE_ERROR, "a member sent an invalid record of a change")


def _is_valid(row: Row) -> bool:
    names = row.owner, row.key, row.request, row.attempt
    return (
        row.state in list(TaskState)
        and max(map(len, names)) <= NAME_BYTES_MAX
        and len(row.progress) <= TASK_PROGRESS_MAX
        and len(row.result) <= TASK_RESULT_BYTES_MAX
    )


def _decisive_copy(answers: Answers) -> _Copy | None:
    """Return the row that counts, or None if no member has one. Raise ServiceError if a member's row is unknown."""
    for answer in answers.values():
        # A member without this service has no rows. Any other may have the only one.
        if answer.failure and answer.failure != Failure.UNSUPPORTED:
            raise ServiceError(Code.BUSY, f"cannot ask a member whether this change was made already: {answer.text}")
    copies = [_Copy(nodeid, _decode(answer.data)) for nodeid, answer in answers.items() if answer.data]
    void_attempts = {copy.row.attempt for copy in copies if copy.row.state is TaskState.VOID}
    candidates = []
    missed_ends = {}
    for copy in copies:
        has_missed_end = copy.row.attempt in void_attempts and copy.row.state is not TaskState.VOID
        if has_missed_end:
            missed_ends[copy.row.attempt] = replace(copy.row, state=TaskState.VOID)
        elif copy.row.state in _PRECEDENCE:
            candidates.append(copy)
    if not candidates:
        return None
    decisive = max(candidates, key=lambda copy: _PRECEDENCE.index(copy.row.state))
    return replace(decisive, missed_ends=tuple(missed_ends.values()))


def _needs_result(topic: _Topic, state: TaskState) -> bool:
    """Return whether a row in this state has a result that the asker wants."""
    if state is TaskState.VOID:
        # A claim has just replaced the row.
        return topic is _Topic.FIND
    return state in (TaskState.PROMISED, TaskState.DONE)


def _replaces(new: Row, stored: Row) -> bool:
    """Return whether a member gives up its stored row for another with the same key."""
    assert new.ident == stored.ident
    is_update = new.attempt == stored.attempt
    is_key_free = stored.state is TaskState.VOID
    is_first_result = new.state is TaskState.DONE and stored.state is not TaskState.DONE
    return is_update or is_key_free or is_first_result


def _exceeds_limits(row_count: int, result_bytes: int) -> bool:
    return row_count > TASKS_KEPT_MAX or result_bytes > BYTES_MAX


def _row_to_evict(oldest_first: list[Row]) -> Row:
    """Return the oldest row of whoever uses most, so that nobody crowds out others.

    An owner's fresh keys count apart from the keys that it has chosen, which it is more likely to use again.
    """
    row_bytes_min = BYTES_MAX // TASKS_KEPT_MAX
    usage: Counter[tuple[bytes, bool]] = Counter()
    for row in oldest_first:
        usage[row.owner, row.is_fresh] += max(len(row.result), row_bytes_min)
    # Of equal rows, `max` returns the first.
    return max(oldest_first, key=lambda row: usage[row.owner, row.is_fresh])


class Tasks:
    """This member's rows, and the attempts of its own clients."""

    def __init__(self, host: Host, questions: Questions) -> None:
        self._host = host
        self._questions = questions
        self._rows: dict[_RowId, Row] = {}
        """The stored rows, in the order of their last change."""
        self._expires_at: dict[_RowId, float] = {}
        """When each of them may be dropped."""
        self._result_bytes = 0
        """The size of their results together."""
        self._working: dict[bytes, str] = {}
        """The progress of each attempt that a client of this node is working on."""
        for topic in _Topic:
            questions.serve(topic.value, self._asked)

    # For clients

    def begin(self, row: Row, done: Found) -> None:
        """Claim the row's key. `done` gets an earlier attempt, or None if the client may make its change."""

        def decided(earlier: Row | ServiceError | None) -> None:
            is_void = isinstance(earlier, Row) and earlier.state is TaskState.VOID
            if earlier is None or is_void:
                done(None)
            else:
                # Members that are newer than the earlier attempt have taken this claim.
                self.record(replace(row, state=TaskState.WITHDRAWN))
                done(earlier)

        assert row.state is TaskState.LOST
        assert not row.result
        self._working[row.attempt] = ""
        self._look_up(_Topic.CLAIM, row, decided)

    def find(self, owner: bytes, key: bytes, done: Found) -> None:
        """Pass what the members know about a key to `done`."""
        self._look_up(_Topic.FIND, Row(owner, key), done)

    def report(self, row: Row, progress: str) -> None:
        """Note the step that an attempt has reached."""
        if row.attempt in self._working:
            self._working[row.attempt] = progress

    def record(self, row: Row) -> None:
        """Tell all members an attempt's state. All but PROMISED end the attempt."""

        def stored(_answers: Answers) -> None:
            if row.state is not TaskState.PROMISED:
                # Even if the message was never sent, this member knows the end.
                self._put(row)
                self.abandon(row)

        assert row.state not in (TaskState.LOST, TaskState.RUNNING)
        try:
            self._questions.ask(_Topic.PUT.value, _encode(row), None, TIMEOUT_MAX_S, stored)
        except ServiceError:
            stored({})

    def abandon(self, row: Row) -> None:
        """Note that nobody works on an attempt any more."""
        self._working.pop(row.attempt, None)

    def _look_up(self, topic: _Topic, row: Row, done: Found, *, is_repeat: bool = False) -> None:
        """Ask all members about a key, and then one of them for the result."""

        def decided(copy: _Copy | None) -> None:
            if copy is None:
                done(None)
            elif _needs_result(topic, copy.row.state):
                self._fetch(copy, done)
            elif copy.row.state is not TaskState.VOID or not copy.missed_ends:
                done(copy.row)
            elif is_repeat:
                done(ServiceError(Code.BUSY, "the members disagree about an earlier attempt; try again"))
            else:
                self._claim_again(row, copy.missed_ends, done)

        assert topic in (_Topic.CLAIM, _Topic.FIND)
        self._ask(topic, row, None, decided, failed=done)

    def _claim_again(self, row: Row, missed_ends: tuple[Row, ...], done: Found) -> None:
        """Repeat a claim that some members have not stored. A later majority could otherwise grant the key again."""
        # Members get this node's questions in order.
        try:
            for ended in (*missed_ends, replace(row, state=TaskState.WITHDRAWN)):
                self._questions.ask(_Topic.PUT.value, _encode(ended), None, ANSWER_S, lambda _answers: None)
        except ServiceError as error:
            done(error)
        else:
            self._look_up(_Topic.CLAIM, row, done, is_repeat=True)

    def _fetch(self, wanted: _Copy, done: Found) -> None:
        def fetched(copy: _Copy | None) -> None:
            if copy is None:
                done(ServiceError(Code.BUSY, "the node that had the result has left; try again"))
            else:
                done(copy.row)

        self._ask(_Topic.FETCH, wanted.row, [wanted.holder], fetched, failed=done)

    def _ask(
        self,
        topic: _Topic,
        row: Row,
        nodes: list[NodeId] | None,
        decided: Callable[[_Copy | None], None],
        failed: Callable[[ServiceError], None],
    ) -> None:
        """Ask `nodes`, or all members, and call one of the two callbacks."""

        def answered(answers: Answers) -> None:
            try:
                copy = _decisive_copy(answers)
            except ServiceError as error:
                failed(error)
            else:
                decided(copy)

        try:
            self._questions.ask(topic.value, _encode(row), nodes, ANSWER_S, answered)
        except ServiceError as error:
            failed(error)

    # For members

    def _asked(self, question: Question) -> None:
        topic = _Topic(question.topic)
        row = _decode(question.data)
        earlier = self._rows.get(row.ident)
        if topic in (_Topic.CLAIM, _Topic.PUT):
            self._put(row)
        if earlier is None or topic is _Topic.PUT:
            question.reply()
            return
        is_unfinished = earlier.state in (TaskState.LOST, TaskState.PROMISED)
        if is_unfinished and earlier.attempt in self._working:
            earlier = replace(earlier, state=TaskState.RUNNING, progress=self._working[earlier.attempt])
        if topic is not _Topic.FETCH:
            earlier = replace(earlier, result=b"")
        question.reply(_encode(earlier))

    def _put(self, row: Row) -> None:
        """Store or withdraw a row, unless another attempt holds its key."""
        stored = self._rows.get(row.ident)
        if stored is not None:
            if not _replaces(row, stored):
                return
            self._drop(stored)
        if row.state is TaskState.WITHDRAWN:
            return
        # The first row starts the timer, which is enough within the limits.
        is_first = not self._rows
        self._add(row)
        if is_first or _exceeds_limits(len(self._rows), self._result_bytes):
            self._trim()

    def _add(self, row: Row) -> None:
        assert row.ident not in self._rows
        assert row.state is not TaskState.WITHDRAWN
        self._rows[row.ident] = row
        self._expires_at[row.ident] = self._host.now + KEPT_S
        self._result_bytes += len(row.result)

    def _drop(self, row: Row) -> None:
        assert self._rows[row.ident] is row
        del self._rows[row.ident]
        del self._expires_at[row.ident]
        self._result_bytes -= len(row.result)

    def _trim(self) -> None:
        """Drop the rows that have expired or exceed the limits. Those of this node's running attempts do not count."""
        now = self._host.now
        idle = []
        for ident, row in list(self._rows.items()):
            if row.attempt in self._working:
                continue
            if now >= self._expires_at[ident]:
                self._drop(row)
            else:
                idle.append(row)
        while _exceeds_limits(len(idle), sum(len(row.result) for row in idle)):
            evicted = _row_to_evict(idle)
            idle.remove(evicted)
            self._drop(evicted)
        assert self._result_bytes == sum(len(row.result) for row in self._rows.values())
        if self._rows:
            self._host.set_timer("tasks", _TRIM_S, self._trim)
