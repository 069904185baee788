"""The requests that act on one daemon. With the argument `on`, that member carries them out instead of this one."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final

import msgpack

from totemd.errors import Code, ServiceError
from totemd.ipc.native.arguments import NODE_ID, Argument, Arguments, BadRequest, check_arguments
from totemd.ipc.native.client import Client, ShutdownCaller
from totemd.ipc.native.member_requests import caller_of
from totemd.ipc.native.ports import Done
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import LATER, Request
from totemd.record import record
from totemd.services.api_roles import request_denial
from totemd.services.base import Listener
from totemd.services.derived_credentials import TICKET_ID
from totemd.services.questions.messages import unpack_or_none
from totemd.services.questions.service import Answers, Question, Questions
from totemd.services.questions.topics import Answer, Caller, Failure

ANSWER_S: Final = 25.0

type Action = Callable[[Services, Listener, Arguments, Done], None]
"""Carries out a request here. The listener stands for the caller.

One that issues a secret finds the hash of the caller's API token, or b"", in the argument `parent`.
"""

_CODES: Final[dict[str, Code]] = {
    **{code.name.lower(): code for code in Code},
    Failure.ABSENT: Code.NOT_EXIST,
    Failure.UNSUPPORTED: Code.NOT_SUPPORTED,
}


@record
class Addressed:
    """The handler of such a request, whose name is also the topic of the question to the other member."""

    name: str
    act: Action
    has_secret: bool

    def __call__(self, services: Services, client: Client, ident: int, given: Arguments) -> object:
        def done(result: Mapping[str, object] | ServiceError) -> None:
            if isinstance(result, ServiceError):
                client.refuse_later(ident, result.code, str(result))
            else:
                client.answer_later(ident, result)

        target = given["on"] or services.node.nodeid
        client.begin_later(ident)
        if target == services.node.nodeid:
            self.act(services, client.shutdown_caller, given | {"on": None, "parent": client.token_digest}, done)
        else:
            self._forward(services, client, given, done)
        return LATER

    def _forward(self, services: Services, client: Client, given: Arguments, done: Done) -> None:
        if services.questions is None:
            raise ServiceError(Code.NOT_SUPPORTED, "this daemon cannot ask other nodes")
        target = given["on"]
        caller = caller_of(services, client)
        tokens = services.tokens
        login = ""
        if self.has_secret and tokens and client.token_digest:
            token = tokens.verify(client.token_digest)
            given = given | {"ttl_s": tokens.limit_lifetime(token, given["ttl_s"])}
            if token.session:
                # The issuer does not know this node's logins, and could take the name for a token's.
                login = token.name
                caller = Caller(caller.nodeid, role=caller.role)

        def answered(answers: Answers) -> None:
            result = _result(answers[target])
            if tokens and login and not isinstance(result, ServiceError):
                ticket = str(result.get("id"))
                if TICKET_ID.fullmatch(ticket):
                    tokens.note_login_ticket(login, ticket, given["ttl_s"])
            done(result)

        data = msgpack.packb(given, unicode_errors="replace")
        services.questions.ask(f"do_{self.name}", data, [target], ANSWER_S, answered, caller)


def addressed(
    name: str, arguments: tuple[Argument, ...], act: Action, *, administrative: bool = False, has_secret: bool = False
) -> Request:
    """Define a request that any member can carry out. A reply with a secret crosses only an encrypted ring."""
    on = Argument("on", NODE_ID, required=False)
    return Request(name, (*arguments, on), Addressed(name, act, has_secret), administrative)


def _unpack(data: bytes) -> dict[str, Any] | None:
    fields = unpack_or_none(data)
    return fields if isinstance(fields, dict) else None


def _result(answer: Answer) -> Mapping[str, object] | ServiceError:
    if (result := _unpack(answer.data)) is not None:
        return result
    code = _CODES.get(answer.failure, Code.TIMEOUT)
    verdict = "may or may not have acted" if code is Code.TIMEOUT else "has not acted"
    return ServiceError(code, f"the other node {verdict}: {answer.text}")


def _token_of(services: Services, caller: Caller) -> bytes:
    """Return the hash of the API token with which another member's client asks; b"" for a user or a web login."""
    tokens = services.tokens
    if tokens is None or not tokens.named(caller.name):
        return b""
    # Partitions may each have created a token of this name. A revocation ends them all.
    for token in tokens.named(caller.name):
        if tokens.state(token) == "valid":
            return token.digest
    raise ServiceError(Code.ACCESS, f"the API token {caller.name} is revoked or expired there")


def serve(
    services: Services, questions: Questions, requests: Iterable[Request], is_encrypted: Callable[[], bool]
) -> None:
    """Carry out the addressed ones among `requests` for other members."""

    def asked(request: Request, handler: Addressed, question: Question) -> None:
        def done(result: Mapping[str, object] | ServiceError) -> None:
            if isinstance(result, ServiceError):
                question.refuse(result.code, str(result))
            else:
                question.reply(msgpack.packb(result, unicode_errors="replace"), safe=True)

        if denial := request_denial(question.caller.name, question.caller.role, request.name):
            raise ServiceError(Code.ACCESS, denial)
        if handler.has_secret and not is_encrypted():
            raise ServiceError(Code.NOT_SUPPORTED, "it sends no secret over an unencrypted ring, so ask it directly")
        try:
            given = check_arguments(request.name, request.arguments, _unpack(question.data) or {})
        except BadRequest as error:
            raise ServiceError(Code.INVALID_PARAM, str(error)) from None
        if given["on"] != services.node.nodeid:
            raise ServiceError(Code.INVALID_PARAM, "the request does not name it")
        if handler.has_secret:
            given["parent"] = _token_of(services, question.caller)
        handler.act(services, ShutdownCaller(), given, done)

    for request in requests:
        if isinstance(request.handle, Addressed):
            questions.serve(f"do_{request.name}", partial(asked, request, request.handle))
