"""Asks members a question, and collects their answers. That needs neither quorum nor the shared files.

A question runs at most once on each node, and only if that node has been in the asker's ring ever since it was asked.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from totemd.errors import Code, ServiceError, printable
from totemd.ids import NodeId
from totemd.record import record
from totemd.services.base import Host
from totemd.services.questions.messages import TEXT_MAX, Ask, Ident, Reply, decode, encode
from totemd.services.questions.topics import ANSWERS_BYTES_MAX, DATA_BYTES_MAX, TOPICS, Answer, Caller, Failure
from totemd.totem.api import RingMembership
from totemd.totem.capabilities import TOTEMD
from totemd.totem.records import MemberRecords

OPEN_MAX: Final = 64
"""The open questions of one topic that a node asks, and those that it answers."""
UNSENT_BYTES_MAX: Final = 4 * 1024 * 1024

type Answers = dict[NodeId, Answer]
type Done = Callable[[Answers], None]


class Question:
    """A question that this node is to answer. Only the first answer counts."""

    def __init__(self, asked: Ask, caller: Caller, deadline: float, send: Callable[[Reply, bool], None]) -> None:
        self.ident = asked.ident
        self.topic = asked.topic
        self.data = asked.data
        self.caller = caller
        self.deadline = deadline
        self.is_open = True
        self.on_close: Callable[[], object] = lambda: None
        """Called when the question is answered, has expired, or its asker has left."""
        self._reply = partial(Reply, asked.ident, asked.topic, caller.nodeid)
        self._send = send

    def reply(self, data: bytes = b"", *, safe: bool = False) -> None:
        """Send the answer. Safe delivery costs a confirmation from every member."""
        if len(data) > DATA_BYTES_MAX:
            self.refuse(Code.TOO_BIG, f"its answer has {len(data)} bytes, and the limit is {DATA_BYTES_MAX}")
        elif self.is_open:
            self._send(self._reply(data, "", ""), safe)

    def refuse(self, code: Code | Failure, text: str) -> None:
        """Tell the asker why there is no answer."""
        if self.is_open:
            self._send(self._reply(b"", code.name.lower(), text[:TEXT_MAX]), False)


@record
class _Round:
    topic: str
    awaited: set[NodeId]
    answers: Answers
    done: Done


@record
class _Unsent:
    deadline: float
    message: bytes
    safe: bool


class Questions:
    """Both sides of the exchange: `ask` and `serve`."""

    def __init__(self, host: Host, records: MemberRecords) -> None:
        self.listeners: dict[str, Callable[[Answer], None]] = {}
        """For a topic: gets the answers to every member's questions."""
        self.observers: list[Callable[[RingMembership], None]] = []
        self._host = host
        self._records = records
        self._handlers: dict[str, Callable[[Question], None]] = {}
        self._ring_seq = 0
        self._count = 0
        self._together_since: dict[NodeId, int] = {}
        """For each member, the first ring of its present time with this node."""
        self._rounds: dict[Ident, _Round] = {}
        self._open: dict[tuple[NodeId, Ident], Question] = {}
        self._unsent: list[_Unsent] = []
        """The messages that wait for room in the send queue."""

    @property
    def others(self) -> list[NodeId]:
        """The other members."""
        return sorted(self._together_since.keys() - {self._host.nodeid})

    def can_answer(self, nodeid: NodeId) -> bool:
        """Return whether a member has this service. corosync does not."""
        return self._records.has(nodeid, TOTEMD)

    # Asking

    def ask(
        self,
        topic: str,
        data: bytes,
        nodes: Iterable[NodeId] | None,
        timeout_s: float,
        done: Done,
        caller: Caller | None = None,
    ) -> None:
        """Ask `nodes`, or all members, and call `done` once with an entry for each. Or raise ServiceError."""
        if len(data) > DATA_BYTES_MAX:
            raise ServiceError(Code.TOO_BIG, f"the request is too large: it has more than {DATA_BYTES_MAX} bytes")
        if len(self.waiting(topic)) >= OPEN_MAX:
            raise ServiceError(Code.BUSY, f"too many requests ({topic}) are waiting for other nodes; try again")
        self._count += 1
        # The ring's number keeps this daemon's ids apart from those of its earlier runs.
        ident, caller = (self._ring_seq, self._count), caller or Caller(self._host.nodeid)
        wanted = {self._host.nodeid, *self._together_since} if nodes is None else set(nodes)
        members = wanted.intersection(self._together_since)
        awaited = set(filter(self.can_answer, members))
        asked = Ask(ident, topic, tuple(sorted(awaited)), round(timeout_s * 1000), caller.name, caller.role, data)
        if asked.nodes:
            self._multicast(encode(asked), timeout_s, safe=True)
        answers = _failed(wanted - members, Failure.ABSENT, "it is not in the ring")
        answers |= _failed(members - awaited, Failure.UNSUPPORTED, "it runs corosync")
        self._rounds[ident] = _Round(topic, awaited, answers, done)
        late = _failed(awaited, Failure.TIMEOUT, f"it has not answered within {timeout_s:g} s")
        self._host.set_timer(f"asked {ident}", timeout_s, partial(self.settle, ident, *late.values()))
        self.settle(ident)

    def waiting(self, topic: str) -> list[Ident]:
        """Return this node's open questions about `topic`."""
        return [ident for ident, each in self._rounds.items() if each.topic == topic]

    def settle(self, ident: Ident, *answers: Answer) -> None:
        """Take those of `answers` that this node's question still awaits."""
        asked = self._rounds.get(ident)
        if asked is None:
            return
        for answer in answers:
            if answer.nodeid in asked.awaited:
                asked.awaited.remove(answer.nodeid)
                asked.answers[answer.nodeid] = answer
                if sum(len(each.data) for each in asked.answers.values()) > ANSWERS_BYTES_MAX:
                    text = f"the nodes' answers have more than {ANSWERS_BYTES_MAX} bytes together"
                    asked.answers.update(_failed([answer.nodeid], Code.TOO_BIG, text))
        if not asked.awaited:
            del self._rounds[ident]
            self._host.cancel_timer(f"asked {ident}")
            asked.done(dict(sorted(asked.answers.items())))

    # Answering

    def serve(self, topic: str, handler: Callable[[Question], None]) -> None:
        """Pass the questions about `topic` to `handler`, which answers now or later, or raises ServiceError."""
        self._handlers[topic] = handler

    def _asked(self, sender: NodeId, asked: Ask) -> None:
        key, since = (sender, asked.ident), self._together_since.get(sender)
        # A question that was queued during a partition or this daemon's restart has failed at its asker already.
        if since is None or asked.ident[0] < since or key in self._open:
            return
        caller, timeout_s = Caller(sender, asked.name, asked.role), asked.timeout_ms / 1000
        question = self._open[key] = Question(asked, caller, self._host.now + timeout_s, self._answer)
        self._host.set_timer(f"open {key}", timeout_s, partial(self._close, key))
        topic = TOPICS.get(asked.topic)
        if asked.topic not in self._handlers:
            question.refuse(Failure.UNSUPPORTED, f"its daemon does not answer the request {asked.topic}")
        elif topic and (denial := topic.denial(caller)):
            question.refuse(Code.ACCESS, denial)
        elif sum(each.topic == asked.topic for each in self._open.values()) > OPEN_MAX:
            question.refuse(Code.BUSY, f"it is working on too many requests ({asked.topic}); try again")
        else:
            try:
                self._handlers[asked.topic](question)
            except ServiceError as error:
                question.refuse(error.code, str(error))

    def dismiss(self, question: Question) -> None:
        """Close a question without an answer."""
        self._close((question.caller.nodeid, question.ident))

    def _answer(self, reply: Reply, safe: bool) -> None:
        key = reply.asker, reply.ident
        self._multicast(encode(reply), self._open[key].deadline - self._host.now, safe=safe)
        self._close(key)

    def _close(self, key: tuple[NodeId, Ident]) -> None:
        if question := self._open.pop(key, None):
            self._host.cancel_timer(f"open {key}")
            question.is_open = False
            question.on_close()

    # The ring

    def _multicast(self, message: bytes, within_s: float, *, safe: bool) -> None:
        """Multicast a message as soon as the send queue has room, or drop it after `within_s`."""
        # Beyond the limit, the asker's timeout reports the loss.
        if sum(len(unsent.message) for unsent in self._unsent) < UNSENT_BYTES_MAX:
            self._unsent.append(_Unsent(self._host.now + within_s, message, safe))
        self.retry_pending()

    def retry_pending(self) -> None:
        self._unsent = [unsent for unsent in self._unsent if self._host.now < unsent.deadline]
        while self._unsent and not self._host.sync_in_progress:
            first = self._unsent[0]
            # Nobody takes the delivery of an ordinary answer as proof that the cluster has it.
            if not self._host.multicast(first.message, safe=first.safe, needs_confirmation=first.safe):
                break
            del self._unsent[0]

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        found = decode(function, message)
        if isinstance(found, Reply):
            answer = Answer(sender, found.data, printable(found.failure), printable(found.text))
            if found.topic in self.listeners:
                self.listeners[found.topic](answer)
            if found.asker == self._host.nodeid:
                self.settle(found.ident, answer)
        elif self._host.nodeid in found.nodes:
            self._asked(sender, found)

    def membership_changed(self, change: RingMembership) -> None:
        # A node that has restarted is missing from the transitional membership.
        gone = self._together_since.keys() - change.members
        self._ring_seq = change.ring.seq
        self._together_since = {nodeid: self._together_since.get(nodeid, self._ring_seq) for nodeid in change.members}
        for key in [key for key in self._open if key[0] in gone]:
            self._close(key)
        for ident in list(self._rounds):
            self.settle(ident, *_failed(gone, Failure.LEFT, "it left the ring before it answered").values())
        for observer in self.observers:
            observer(change)


def _failed(nodes: Iterable[NodeId], failure: Failure | Code, text: str) -> Answers:
    return {nodeid: Answer(nodeid, b"", failure.name.lower(), text) for nodeid in nodes}
