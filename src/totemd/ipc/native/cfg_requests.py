"""Requests that act on nodes: kill, shutdown, pause, readmit, reload."""

from typing import TYPE_CHECKING, Final

from totemd.errors import Code, ServiceError
from totemd.ipc.native.arguments import BOOLEAN, NODE_ID, Argument, Arguments, choice, integer, text
from totemd.ipc.native.table import LATER, Request
from totemd.services.cfg import ShutdownKind
from totemd.services.pauses import PAUSE_MAX_S
from totemd.services.reload_rounds import ReloadOutcome

if TYPE_CHECKING:
    from totemd.ipc.native.session import Session

_SHUTDOWN_KINDS: Final = {kind.name.lower(): kind for kind in ShutdownKind}
_REASON_CHARACTERS_MAX: Final = 4096
"""Maximum length in characters of the reason in a `kill` request. The cfg service enforces a lower limit, in bytes,
with its own error message."""


def _kill(session: "Session", ident: int, given: Arguments) -> object:
    session.services.cfg.kill_node(given["nodeid"], given["reason"])
    return {}


def _shutdown(session: "Session", ident: int, given: Arguments) -> object:
    session.begin_later(ident)

    def done(code: Code) -> None:
        if code is Code.OK:
            session.answer_later(ident, {})
        else:
            session.refuse_later(ident, code, "a client vetoed the shutdown or did not answer in time")

    session.services.cfg.try_shutdown(_SHUTDOWN_KINDS[given["kind"]], session.shutdown_caller, done)
    return LATER


def _reload(session: "Session", ident: int, given: Arguments) -> object:
    session.begin_later(ident)

    def done(outcome: ReloadOutcome) -> None:
        if outcome.error is None:
            refused = [{"nodeid": nodeid, "reason": reason} for nodeid, reason in outcome.refused]
            session.answer_later(ident, {"refused": refused, "silent": list(outcome.silent)})
        else:
            session.refuse_later(ident, Code.FAILED_OPERATION, outcome.error)

    if given["local"]:
        session.services.cfg.reload_here(lambda error: done(ReloadOutcome(error, (), ())))
    else:
        session.services.cfg.reload_everywhere(done)
    return LATER


def _pause(session: "Session", ident: int, given: Arguments) -> object:
    session.begin_later(ident)
    session.services.pauses.announce(given["seconds"], lambda: session.answer_later(ident, {}))
    return LATER


def _readmit(session: "Session", ident: int, given: Arguments) -> object:
    readmissions = session.services.readmissions
    if readmissions is None:
        raise ServiceError(Code.NOT_SUPPORTED, "this node has no failure detector")
    readmissions.request(given["nodeid"])
    return {}


CFG_REQUESTS = (
    Request(
        "kill",
        (Argument("nodeid", NODE_ID), Argument("reason", text(_REASON_CHARACTERS_MAX, empty=True), False, "")),
        _kill,
    ),
    Request("shutdown", (Argument("kind", choice(*_SHUTDOWN_KINDS), False, "request"),), _shutdown),
    Request("pause", (Argument("seconds", integer(1, PAUSE_MAX_S)),), _pause),
    Request("readmit", (Argument("nodeid", NODE_ID),), _readmit, administrative=True),
    Request("reload", (Argument("local", BOOLEAN, False, False),), _reload),
)
