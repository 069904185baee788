"""Waits for the result of `service add`, `set` and `apply`, and watches it. `ha.admin.judgement` decides."""

import time
from collections.abc import Collection
from contextlib import suppress

from totemd.admin.errors import CommandError
from totemd.admin.session import Session, find_node
from totemd.client.errors import Refused
from totemd.ha.admin import judgement
from totemd.ha.admin.operations import Operation as Change
from totemd.ha.status import View
from totemd.ids import NodeId
from totemd.record import replace


def await_definitions(
    session: Session, change: Change, wait_s: float, before: View, changed: Collection[str], removed: Collection[str]
) -> View:
    """Return the view once the change has proved harmless. Otherwise raise Refused, which says how to go back."""
    admin = session.services
    watch = judgement.Watch(before, changed)
    watching = replace(change, pending=lambda view: watch.pending(view, time.monotonic()))
    deadline = time.monotonic() + wait_s
    try:
        admin.wait(change, wait_s, session.progress, is_patient=session.is_patient)
        # A short time limit must not turn the watch itself into a timeout.
        left_s = max(0.0, deadline - time.monotonic()) + judgement.WATCH_MAX_S + judgement.DOWN_S
        return admin.wait(watching, round(left_s), session.progress)
    except Refused as error:
        if error.code not in ("failed", "timeout"):
            raise
        commands = judgement.way_back(before, admin.view(), changed, removed, node_names(before))
        advice = f"\nThe change is stored. To go back, run:\n{commands}" if commands else ""
        raise Refused(error.code, error.message + advice) from None


def node_names(view: View) -> dict[NodeId, str]:
    """Return the names that identify a node unambiguously."""
    names = {}
    for node in view.nodes:
        if node.name:
            with suppress(CommandError):
                names[find_node(view.nodes, node.name).nodeid] = node.name
    return names
