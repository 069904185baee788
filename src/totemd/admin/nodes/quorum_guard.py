"""Keeps operations that stop nodes from costing quorum, alone or together. Each counts until its session ends."""

import random
import time
from itertools import count
from typing import Final

from totemd.admin.errors import CommandError
from totemd.admin.session import Session
from totemd.client._decoding import decode
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.requests import Request
from totemd.diagnosis.names import names_of, node_label, node_list
from totemd.ids import NodeId
from totemd.record import record

AGREE_S: Final = 30.0
FORCED_S: Final = 2.0
"""How long a forced stop waits to learn its effect on quorum."""
POLL_S: Final = 0.1


@record
class _Verdict:
    loses_quorum: bool = False
    stopping: tuple[NodeId, ...] = ()
    paused: tuple[NodeId, ...] = ()
    without_witness: tuple[NodeId, ...] = ()
    only_removals: bool = False


def spare_quorum(session: Session, nodeid: NodeId, *, force: bool) -> None:
    """Refuse a stop that would cost quorum; with `force`, warn."""
    verdict = _intend(session, nodeid, force=force)
    if verdict.loses_quorum:
        text = _explain(session, nodeid, verdict)
        if not force:
            raise quorum_refusal(text)
        session.warn(text)


def quorum_refusal(text: str) -> CommandError:
    """Return the error for a stop that would cost quorum."""
    return CommandError(f"{text}. The node keeps running; to stop it anyway, use --force (API: force)", "loses_quorum")


def spare_quorum_in_removal(session: Session, nodeid: NodeId, timeout_s: float) -> None:
    """Refuse to remove a running node if that costs quorum together with a stop. The daemon checks the rest."""
    # Removals take turns, because each lowers the quorum. A refused intent does not count against the other one.
    deadline = time.monotonic() + timeout_s
    for attempt in count():
        verdict = _intend(session, nodeid, force=False, removal=True)
        if verdict.loses_quorum and not _is_obstructed(verdict):
            verdict = _intend(session, nodeid, force=True, removal=True)
        if not _is_obstructed(verdict):
            return
        if not (verdict.stopping and verdict.only_removals) or time.monotonic() >= deadline:
            raise CommandError(f"nothing was changed: {_explain(session, nodeid, verdict)}", "loses_quorum")
        if not attempt:
            session.progress(f"waiting up to {timeout_s:g} s for another node's removal")
        time.sleep(random.uniform(POLL_S, 5 * POLL_S))


def _is_obstructed(verdict: _Verdict) -> bool:
    return verdict.loses_quorum and bool(verdict.stopping or verdict.paused)


def _intend(session: Session, nodeid: NodeId, *, force: bool, removal: bool = False) -> _Verdict:
    must_know = removal or not force
    request = Request(
        "stop_intent", {"nodeid": nodeid, "force": force, "removal": removal}, lambda it: decode(_Verdict, it)
    )
    timeout_s = AGREE_S if must_know else FORCED_S
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            return session.daemon.call(request, timeout_s=timeout_s)
        except TotemdClientError as error:
            code = error.code if isinstance(error, Refused) else ""
            if code == "try_again" and time.monotonic() < deadline:
                time.sleep(POLL_S)
            elif code == "access":
                raise
            elif not must_know:
                return _Verdict()
            else:
                raise CommandError(f"the node was not stopped, as its effect on quorum is unknown: {error}") from None


def _explain(session: Session, nodeid: NodeId, verdict: _Verdict) -> str:
    names = names_of(session.daemon.nodes())
    beside = f", since a stop of {node_list(verdict.stopping, names)} is under way" if verdict.stopping else ""
    if verdict.paused:
        beside += f", during the announced pause of {node_list(verdict.paused, names)}"
    if verdict.without_witness:
        beside += f", because {node_list(verdict.without_witness, names)} has not confirmed the witness's vote"
    return f"the cluster loses quorum without {node_label(nodeid, names)}{beside}"
