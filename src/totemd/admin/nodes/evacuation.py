"""Moves the highly available services off a node that is about to stop or be removed."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

from totemd.admin.errors import CommandError
from totemd.admin.progress import Progress
from totemd.admin.replica_setup import REPLY_TIMEOUT_S
from totemd.admin.service_units import has_runner
from totemd.admin.services import warn_of_fallbacks
from totemd.admin.session import Session, find_node
from totemd.client.errors import Refused, TotemdClientError
from totemd.ha.admin import own_shell
from totemd.ha.admin.moves import interruptions, outcomes
from totemd.ha.admin.operations import Admin
from totemd.ha.status import View
from totemd.ids import NodeId

UNDRAIN_S: Final = 10.0
"""How long to retry the end of a drain. The files are read-only while the ring re-forms without a removed node."""
POLL_S: Final = 0.1


def spare_own_shell(session: Session) -> None:
    """Raise CommandError if the stop of this node's services would end the caller's shell."""
    try:
        if session.is_local and has_runner(session.socket):
            own_shell.check_host()
    except Refused as error:
        raise CommandError(error.message, error.code) from None


def move_before_shutdown(session: Session, nodeid: NodeId, timeout_s: float) -> None:
    """Move a node's services to other nodes, unless they are in maintenance. Raise CommandError if one stays."""
    if not (found := _inspect(session)):
        return
    admin, view = found
    if all(map(view.in_maintenance, view.owned_by(nodeid))):
        return
    # The drain must end while the daemon can still write. Failback waits much longer than the shutdown takes.
    with ExitStack() as drain:
        try:
            _drain(session, admin, view, nodeid, timeout_s, drain)
        except Refused as error:
            raise CommandError(
                f"{view.label(nodeid)} cannot shut down before its services have moved or stopped: {error.message}"
            ) from None


def move_if_scheduled(session: Session, nodeid: NodeId, timeout_s: float) -> None:
    """Move a node's services if one has a timer: a drain waits for a running job, and the runner's exit does not."""
    if not (found := _inspect(session)):
        return
    admin, view = found
    if not any(view.service(name).timers and not view.in_maintenance(name) for name in view.owned_by(nodeid)):
        return
    with ExitStack() as drain:
        try:
            _drain(session, admin, view, nodeid, timeout_s, drain)
        except TotemdClientError as error:
            session.warn(f"the shutdown does not wait for scheduled jobs, because the drain has failed: {error}")


@contextmanager
def evacuated(session: Session, node: str | None, timeout_s: float, *, moves: bool) -> Iterator[None]:
    """Move the services off a node before the `with` block removes it. `node` is None for the local node.

    A failed move raises CommandError only for the local node. After the block, warn about each service that did not
    move or has no allowed node left.
    """
    if node is None:
        spare_own_shell(session)
    if not (found := _inspect(session)):
        yield
        return
    admin, view = found
    nodeid = view.ring.nodeid if node is None else 0
    # The daemon has its own errors for an unknown node, and for removing the local one.
    with suppress(CommandError):
        if node is not None and not (other := find_node(view.nodes, node)).local:
            nodeid = other.nodeid
    with ExitStack() as drain:
        try:
            if moves:
                view = _drain(session, admin, view, nodeid, timeout_s, drain, is_leaving=node is None)
        except Refused as error:
            if node is None:
                raise CommandError(
                    f"this node cannot leave the cluster before its services have moved: {error.message}"
                ) from None
        yield
    for name, definition in view.snapshot.definitions.items() if nodeid else ():
        label = view.label(nodeid)
        if definition.allow == (nodeid,):
            session.warn(
                f"service {name} may run only on the removed node {label}: "
                f"allow other nodes with `totemctl service set {name} --allow NODES"
                + (" --prefer NODES`" if definition.prefer else "`")
            )
        elif name in view.owned_by(nodeid):
            session.warn(
                f"service {name} was not moved off {label} before that node was removed: "
                f"see `totemctl service status {name}`"
            )


def _inspect(session: Session) -> tuple[Admin, View] | None:
    """Return None if the store does not answer: a cluster need not have shared files."""
    try:
        admin = Admin(session.daemon, session.connect_store(REPLY_TIMEOUT_S))
        return admin, admin.view()
    except TotemdClientError:
        return None


def _drain(
    session: Session,
    admin: Admin,
    view: View,
    nodeid: NodeId,
    timeout_s: float,
    until: ExitStack,
    *,
    is_leaving: bool = False,
) -> View:
    """Drain a running node until `until` closes, and return the view after its services have moved."""
    if not (view.owned_by(nodeid) and view.ring.quorate and nodeid in view.present.values()):
        return view
    session.progress(f"moving the highly available services off {view.label(nodeid)}")
    draining = admin.drain(nodeid, manner=view.snapshot.policy.manner_of(nodeid))
    is_new_drain = draining.changed and nodeid not in view.snapshot.policy.drained
    warn_of_fallbacks(session, draining)
    if is_new_drain and is_leaving:
        # This works only if the node is still a member. Otherwise the drain no longer matters.
        until.callback(_try_undrain, admin, nodeid)
    elif is_new_drain:
        until.callback(_undrain, session, admin, nodeid, view.label(nodeid))
    if not any(one.has_guests or one.timers for one in map(view.service, view.owned_by(nodeid))):
        return admin.wait(draining, timeout_s)
    after = admin.wait(draining, timeout_s, Progress(session.progress).update, is_patient=True)
    for text in outcomes(view, after, view.owned_by(nodeid)):
        session.progress(text)
    for text in interruptions(view, after, view.owned_by(nodeid)):
        session.warn(text)
    return after


def _undrain(session: Session, admin: Admin, nodeid: NodeId, label: str) -> None:
    deadline = time.monotonic() + UNDRAIN_S
    while not _try_undrain(admin, nodeid):
        if time.monotonic() >= deadline:
            session.warn(f"{label} may still be drained: run `totemctl node undrain {nodeid}`")
            return
        time.sleep(POLL_S)


def _try_undrain(admin: Admin, nodeid: NodeId) -> bool:
    with suppress(TotemdClientError):
        if admin.view().ring.quorate:
            admin.undrain(nodeid)
            return True
    return False
