"""Handlers for the client requests that kill, shut down or pause a node, end its quarantine, or reload
corosync.conf.
"""

from functools import partial
from typing import Final

from totemd.errors import Code, ServiceError
from totemd.ipc.native.arguments import BOOLEAN, NODE_ID, Argument, Arguments, choice, integer, text
from totemd.ipc.native.client import Client
from totemd.ipc.native.cluster_requests import deferred_answer
from totemd.ipc.native.management.addressed import addressed
from totemd.ipc.native.management.stops import StopIntent, spares_quorum
from totemd.ipc.native.ports import Done
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import LATER, Request
from totemd.services.base import Listener
from totemd.services.cfg import ShutdownKind
from totemd.services.pauses import PAUSE_MAX_S
from totemd.services.reload_results import ReloadOutcome

_SHUTDOWN_KINDS: Final = {kind.name.lower(): kind for kind in ShutdownKind}
# This is only a first check. The cfg service enforces a lower limit, in bytes, with its own error message.
_REASON_CHARACTERS_MAX: Final = 4096
"""The maximum length, in characters, of the reason that a client gives for killing a node."""
HISTORY_S: Final = 10.0
"""How long a hanging disk can delay a node's kill of itself."""


def _kill(services: Services, client: Client, ident: int, given: Arguments) -> object:
    target = given["nodeid"]
    intent, force = StopIntent(services, target), not spares_quorum(client, target)
    # Only this daemon has the history's entry about a token's request so far.
    history = services.history if client.token_digest and target == services.node.nodeid else None

    def kill() -> None:
        services.cfg.kill_node(target, given["reason"])
        intent.grant_until_gone()

    if force and history is None:
        kill()
        return {}
    answer = deferred_answer(client, ident)

    def kill_and_answer() -> None:
        kill()
        answer({})

    carry_out = partial(intent.carry_out, kill_and_answer, answer, force=force)
    if history is None:
        carry_out()
    else:
        history.when_shared(carry_out, HISTORY_S)
    return LATER


def _shutdown(services: Services, caller: Listener, given: Arguments, done: Done) -> None:
    intent = StopIntent(services, services.node.nodeid)

    def decided(code: Code) -> None:
        if code is Code.OK:
            intent.grant()
            done({})
        else:
            intent.disconnect()
            done(ServiceError(code, "a client vetoed the shutdown or did not answer in time"))

    stop = partial(services.cfg.try_shutdown, _SHUTDOWN_KINDS[given["kind"]], caller, decided)
    if given["on"]:
        # A caller on another node may have given up by now, which has ended its intent.
        intent.carry_out(stop, done, force=given["force"])
    else:
        stop()


def _reload(services: Services, caller: Listener, given: Arguments, done: Done) -> None:
    def ended(outcome: ReloadOutcome) -> None:
        if outcome.error is None:
            refused = [{"nodeid": nodeid, "reason": reason} for nodeid, reason in outcome.refused]
            # A client on another node cannot ask for this node's status.
            active = {"configuration": services.node.status()["configuration"]} if given["on"] else {}
            done({"refused": refused, "silent": list(outcome.silent), **active})
        else:
            done(ServiceError(Code.FAILED_OPERATION, outcome.error))

    if given["local"]:
        services.cfg.reload_here(lambda error: ended(ReloadOutcome(error, (), ())))
    else:
        services.cfg.reload_everywhere(ended)


def _pause(services: Services, caller: Listener, given: Arguments, done: Done) -> None:
    services.pauses.announce(given["seconds"], lambda: done({}), hold=not given["step_out"])


def _readmit(services: Services, client: Client, ident: int, given: Arguments) -> object:
    readmissions = services.readmissions
    if readmissions is None:
        raise ServiceError(Code.NOT_SUPPORTED, "this daemon does not support readmitting quarantined nodes")
    readmissions.request(given["nodeid"])
    return {}


CFG_REQUESTS = (
    Request(
        "kill",
        (Argument("nodeid", NODE_ID), Argument("reason", text(_REASON_CHARACTERS_MAX, empty=True), False, "")),
        _kill,
    ),
    addressed(
        "shutdown",
        (Argument("kind", choice(*_SHUTDOWN_KINDS), False, "request"), Argument("force", BOOLEAN, False, False)),
        _shutdown,
    ),
    addressed(
        "pause", (Argument("seconds", integer(1, PAUSE_MAX_S)), Argument("step_out", BOOLEAN, False, False)), _pause
    ),
    Request("readmit", (Argument("nodeid", NODE_ID),), _readmit, administrative=True),
    addressed("reload", (Argument("local", BOOLEAN, False, False),), _reload),
)
