"""Handlers for the requests that reach other members: their records, and questions to them."""

from collections.abc import Callable
from dataclasses import asdict
from typing import Final

from totemd.errors import Code, ServiceError
from totemd.ipc.native.arguments import BYTES, IDENT, Argument, Arguments, Kind, choice, integer, text
from totemd.ipc.native.client import Client
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import LATER, Request
from totemd.ownership.marks import ORDER_ENTRY, STEPS
from totemd.services.client_entries import NAME_MAX, ClientEntries
from totemd.services.questions.programs import Programs
from totemd.services.questions.service import Answers, Question
from totemd.services.questions.topics import TIMEOUT_MAX_S, TOPICS, Caller
from totemd.wire.replicas import unpack_nodes

_ENTRIES: Final = -2
_TAKEN: Final = -3
"""The keys in `Client.subscriptions` of the client's `_Owner`s. No request has a negative id."""


class _Owner:
    """Stands for a client in a service, which forgets it when it disconnects."""

    def __init__(self, forget: Callable[[object], None]) -> None:
        self._forget = forget

    def disconnect(self) -> None:
        self._forget(self)


def _entries(services: Services) -> ClientEntries:
    if services.entries is None:
        raise ServiceError(Code.NOT_SUPPORTED, "this daemon keeps no member records")
    return services.entries


def _member_records(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return {
        "members": [
            {"nodeid": nodeid, "capabilities": sorted(member.capabilities), "entries": member.entries}
            for nodeid, member in _entries(services).records.members.items()
        ]
    }


def _set_entry(services: Services, client: Client, ident: int, given: Arguments) -> object:
    entries = _entries(services)
    owner = client.subscriptions.setdefault(_ENTRIES, _Owner(entries.forget))
    client.begin_later(ident)
    entries.put(owner, given["name"], given["value"], lambda: client.answer_later(ident, {}))
    return LATER


def _order_shutdown(services: Services, client: Client, ident: int, given: Arguments) -> object:
    if given["step"] == "stop" and (ordering := _entries(services).records.values(ORDER_ENTRY)):
        raise ServiceError(Code.EXIST, f"`totemctl cluster shutdown` is already running on node {min(ordering)}")
    return _set_entry(services, client, ident, {"name": ORDER_ENTRY, "value": bytes([STEPS[given["step"]]])})


def caller_of(services: Services, client: Client) -> Caller:
    """Return the identity of a client that has an API token, or is an administrator. Refuse any other."""
    if client.token_digest and services.tokens is not None:
        token = services.tokens.verify(client.token_digest)
        return Caller(services.node.nodeid, token.name, token.role)
    services.access.check_administers(client.credentials)
    return Caller(services.node.nodeid)


def _ask(services: Services, client: Client, ident: int, given: Arguments) -> object:
    if services.questions is None:
        raise ServiceError(Code.NOT_SUPPORTED, "this daemon cannot ask other nodes")
    topic, caller = TOPICS[given["topic"]], caller_of(services, client)
    if denial := topic.denial(caller):
        raise ServiceError(Code.ACCESS, denial)
    if topic.needs_quorum and client.token_digest and services.tokens is not None:
        services.tokens.check_quorum(services.tokens.verify(client.token_digest))

    def done(answers: Answers) -> None:
        client.answer_later(ident, {"answers": [asdict(each) for each in answers.values()]})

    client.begin_later(ident)
    services.questions.ask(given["topic"], given["data"], given["nodes"], given["timeout_ms"] / 1000, done, caller)
    return LATER


def _programs(services: Services, client: Client) -> tuple[Programs, object]:
    if services.programs is None:
        raise ServiceError(Code.NOT_SUPPORTED, "this daemon takes no questions from other nodes")
    return services.programs, client.subscriptions.setdefault(_TAKEN, _Owner(services.programs.forget))


def _take(services: Services, client: Client, ident: int, given: Arguments) -> object:
    def deliver(number: int, question: Question) -> None:
        caller = asdict(question.caller)
        client.answer_later(ident, {"ident": number, "topic": question.topic, "data": question.data, "caller": caller})

    programs, owner = _programs(services, client)
    client.begin_later(ident)
    programs.take(owner, given["topics"].split(), deliver)
    return LATER


def _answer(services: Services, client: Client, ident: int, given: Arguments) -> object:
    programs, owner = _programs(services, client)
    programs.answer(owner, given["ident"], given["data"])
    return {}


MEMBER_REQUESTS = (
    Request(
        "ask",
        (
            Argument("topic", choice(*TOPICS)),
            Argument("data", BYTES),
            Argument("nodes", Kind("node ids of 4 bytes each", unpack_nodes), required=False),
            Argument("timeout_ms", integer(1, TIMEOUT_MAX_S * 1000)),
        ),
        _ask,
        administrative=True,
    ),
    Request("question_take", (Argument("topics", text(1024)),), _take, administrative=True),
    Request("question_answer", (Argument("ident", IDENT), Argument("data", BYTES)), _answer, administrative=True),
    Request("cluster_shutdown", (Argument("step", choice(*STEPS)),), _order_shutdown, administrative=True),
    Request("member_records", (), _member_records, for_readers=True),
    Request(
        "member_entry_set",
        (Argument("name", text(NAME_MAX)), Argument("value", BYTES, required=False)),
        _set_entry,
        administrative=True,
    ),
)
