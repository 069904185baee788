"""Shuts the whole cluster down (OWN-21). The runners carry out the order, which ends with this connection."""

import time
from collections.abc import Callable, Collection
from contextlib import nullcontext, suppress
from math import inf
from typing import Annotated, Final

from totemd.admin.errors import CommandError
from totemd.admin.nodes.evacuation import spare_own_shell
from totemd.admin.operation import Declaration, Field, Timeout, operation
from totemd.admin.session import Session
from totemd.client import requests
from totemd.client.errors import ConnectionLost, Refused
from totemd.ha.admin.access import Access, pause
from totemd.ha.admin.inquiry import start_runners
from totemd.ha.core.node.shutdown import STAY_S
from totemd.ha.status import View
from totemd.ids import NodeId
from totemd.naming import NAMES_MAX, abbreviated
from totemd.ownership.marks import Mark, marks_in
from totemd.ownership.states import State
from totemd.record import record

ANSWER_S: Final = 30.0
"""How long a runner may take to start, or to react to an order."""
LEAVE_S: Final = 120.0
"""How long this host waits for the others to leave the ring."""
COUNT_INTERVAL_S: Final = 5.0
POLL_S: Final = 0.5

_BY_HAND: Final = "run `systemctl poweroff` on each host"
_UNDONE: Final = "no host was powered off, and the services start again"


@record
class ClusterShutdown:
    """The names of the nodes that are powering off, this one last, and of those that were not in the ring."""

    nodes: tuple[str, ...]
    absent: tuple[str, ...]

    def __str__(self) -> str:
        return (
            f"Powering off {abbreviated(self.nodes)}. The services start again once the hosts are back and have quorum."
        )


@operation(
    Declaration(
        "Shut down the cluster",
        "cluster shutdown",
        risk="All highly available services stop, and all hosts power off. totemd cannot power them on again.",
        route="POST /cluster/shutdown",
        right="cluster_shutdown",
        audit="requested a shutdown of the cluster",
        destructive=True,
        longest_s=STAY_S + LEAVE_S + 5 * ANSWER_S,
    )
)
def shut_down_cluster(
    session: Session,
    timeout_s: Timeout = STAY_S,
    before_poweroff: Annotated[Callable[[], object], Field("Before the poweroff", local=True)] = lambda: None,
) -> ClusterShutdown:
    """Stop all highly available services in order, and then power off all hosts, this one last."""
    order = _Order(session)
    order.check()
    spare_own_shell(session)
    try:
        order.announce()
        order.await_services(timeout_s)
        # A node that has been cut off meanwhile sees nobody who still has services.
        order.check()
    except KeyboardInterrupt:
        session.warn(_UNDONE)
        raise
    view = order.view
    absent = tuple(view.label(node.nodeid) for node in view.nodes if node.nodeid not in view.members)
    if absent:
        session.warn(f"not in the ring, and so not powered off: {', '.join(absent)}")
    others = sorted(view.members - {view.ring.nodeid})
    before_poweroff()
    try:
        order.power_off(others)
    except KeyboardInterrupt:
        session.warn(f"some hosts are powering off: start them again, or {_BY_HAND} that is still on")
        raise
    return ClusterShutdown(tuple(map(view.label, (*others, view.ring.nodeid))), absent)


def _remaining(find: Callable[[], Collection[NodeId]], timeout_s: float) -> list[NodeId]:
    """Wait until `find` returns no node. Return those that are left after `timeout_s`."""
    deadline = time.monotonic() + timeout_s
    polled_at = time.monotonic()
    while True:
        pause(polled_at, POLL_S)
        polled_at = time.monotonic()
        if not (found := find()) or time.monotonic() >= deadline:
            return sorted(found)


class _Order:
    """The steps of one shutdown. Each raises CommandError if it fails."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._access = Access(session.daemon, session.store)
        self.view = self._access.view()
        self._shown: dict[str, str] = {}
        self._counted_at = -inf

    def _look(self) -> View:
        self.view = self._access.view()
        return self.view

    def _lacking(self, mark: Mark) -> set[NodeId]:
        return {one.nodeid for one in self._session.daemon.member_records() if not marks_in(one.entries) & mark}

    def _without_runner(self) -> set[NodeId]:
        idle = self.view.members
        if self.view.names:
            idle = idle.difference(self.view.present.values())
        # In a cluster without services, this starts the runners. The order then keeps them. A daemon may refuse.
        with suppress(Refused):
            if idle:
                start_runners(self._access, idle, POLL_S)
        view = self._look()
        return view.members.difference(view.present.values()) | (view.members & view.too_old)

    def check(self) -> None:
        view = self.view
        if not view.ring.quorate:
            raise CommandError(f"no host was powered off, because this node has no quorum: {_BY_HAND}", "no_resources")
        if frozen := next(filter(view.in_maintenance, view.names), ""):
            scope = "" if view.snapshot.policy.maintenance else f" {frozen}"
            raise CommandError(
                f"service {frozen} is in maintenance, so it would neither stop in order nor start again: "
                f"run `totemctl service maintenance off{scope}` first",
                "rejected",
            )

    def announce(self) -> None:
        self._session.progress("waiting for totemd-services on all nodes")
        if missing := _remaining(self._without_runner, ANSWER_S):
            raise CommandError(
                f"nothing was changed, because totemd-services is not running on {self.view.label(*missing)}, "
                f"or its release is too old: start or upgrade it, or {_BY_HAND}",
                "rejected",
            )
        self._session.ask(requests.cluster_shutdown("stop"))
        if silent := _remaining(lambda: self._lacking(Mark.STOPPING | Mark.DONE), ANSWER_S):
            raise CommandError(f"totemd-services on {self.view.label(*silent)} does not react; {_UNDONE}", "timeout")

    def await_services(self, timeout_s: float) -> None:
        if busy := _remaining(self._still_stopping, timeout_s):
            raise CommandError(
                f"the services on {self.view.label(*busy)} have not stopped within {timeout_s:g} s; {_UNDONE}",
                "timeout",
            )
        for service in self.view.overview().services:
            if service.state == State.BLOCKED:
                self._session.warn(f"service {service.name} did not stop on {service.node}; the poweroff ends it")

    def _still_stopping(self) -> set[NodeId]:
        busy, view = self._lacking(Mark.DONE), self._look()
        if len(view.names) <= NAMES_MAX:
            self._report_services(view)
        elif time.monotonic() >= self._counted_at + COUNT_INTERVAL_S:
            self._counted_at = time.monotonic()
            if left := [name for name in view.names if view.held(name)]:
                self._session.progress(
                    f"{len(left)} of {len(view.names)} services have yet to stop: {abbreviated(left)}"
                )
        return busy

    def _report_services(self, view: View) -> None:
        for service in view.overview().services:
            text = f"{service.state} on {service.node}" if service.node else "stopped"
            if text != self._shown.get(service.name):
                self._shown[service.name] = text
                self._session.progress(f"service {service.name} is {text}")

    def power_off(self, others: Collection[NodeId]) -> None:
        session, view = self._session, self.view
        staying = self._switch_off("others", others) if others else []
        going = set(others).difference(staying)
        if slow := _remaining(lambda: going & {one.nodeid for one in session.daemon.status().members}, LEAVE_S):
            session.warn(f"still shutting down after {LEAVE_S:g} s: {view.label(*slow)}")
        if staying := staying + self._switch_off("self", [view.ring.nodeid]):
            raise CommandError(
                f"{view.label(*staying)} did not begin to power off: see `journalctl -u totemd-services` there, "
                f"and {_BY_HAND} that is still on",
                "timeout",
            )

    def _switch_off(self, step: str, nodeids: Collection[NodeId]) -> list[NodeId]:
        """Return the nodes that do not react."""
        self._session.progress(f"powering off {self.view.label(*nodeids)}")
        self._session.ask(requests.cluster_shutdown(step))
        # The local daemon may stop before its mark is seen.
        with suppress(ConnectionLost) if step == "self" else nullcontext():
            return _remaining(lambda: self._lacking(Mark.GOING).intersection(nodeids), ANSWER_S)
        return []
