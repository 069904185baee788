"""The operations on running daemons. They work in managed and in manually configured clusters."""

import time
from typing import Annotated, Any, Final

from totemd.admin.errors import CommandError
from totemd.admin.nodes.quorum_guard import quorum_refusal, spare_quorum
from totemd.admin.operation import Declaration, Field, NodeName, OnNode, Timeout, operation
from totemd.admin.service_units import RUNNER_TRIGGER, has_runner, stop_runner, systemctl
from totemd.admin.session import Session, find_node
from totemd.client import requests
from totemd.client._blocking_connection import Subscription
from totemd.client._decoding import decode, expect_map
from totemd.client.errors import Refused
from totemd.client.records import ConfigurationInForce, Membership, nothing
from totemd.diagnosis.detector_messages import exclusion_text
from totemd.diagnosis.names import names_of, node_label, with_names
from totemd.ids import NodeId
from totemd.record import record
from totemd.services.pauses import PAUSE_MAX_S
lazy from totemd.admin.nodes import evacuation

MOVE_TIMEOUT_S: Final = 80.0
"""How long a shutdown waits for a drain."""
ANSWER_S: Final = 30.0
"""How long another member may take to answer."""

_Force = Annotated[bool, Field("Force it, even if the cluster loses quorum")]

_CLIENT: Final = "It acts as a client program of this node's daemon."
_SERVER: Final = "It runs a service or its handlers on this host."

LOCAL: Final = (
    Declaration("Join a process group", "cpg join GROUP", local=_CLIENT),
    Declaration("Send to a process group", "cpg send GROUP", local=_CLIENT),
    Declaration("Set a cmap key", "cmap set KEY", local="Some keys overrule quorum."),
    Declaration("Delete a cmap key", "cmap delete KEY", local="Some keys overrule quorum."),
    Declaration("Serve the web UI", "web serve", local=_SERVER),
    Declaration("Send alerts", "alerts run", local=_SERVER),
    Declaration("Send a test alert", "alerts test", local=_SERVER),
)


@record
class Readmission:
    """The node that may leave quarantine."""

    nodeid: NodeId
    name: str

    def __str__(self) -> str:
        return (
            f"{node_label(self.nodeid, {self.nodeid: self.name})} may leave quarantine now. "
            "It rejoins if its links pass a test, which takes about a second."
        )


@record
class Killed:
    """The node whose daemon has exited, and how long that took."""

    nodeid: NodeId
    name: str
    took_s: float
    local: bool

    def __str__(self) -> str:
        label, gone = node_label(self.nodeid, {self.nodeid: self.name}), "exited" if self.local else "left"
        return f"{label} was told to exit; it {gone} after {self.took_s:.1f} s."


@record
class Shutdown:
    """The node that has shut down."""

    nodeid: NodeId
    name: str = ""

    def __str__(self) -> str:
        return f"{self.name or f'Node {self.nodeid}'} has left the ring; its daemon is exiting."


@record
class AnnouncedPause:
    """The pause that all members know of."""

    seconds: int

    def __str__(self) -> str:
        return f"The other members will wait up to {self.seconds} s for the node before they take over its work."


@record
class Reloaded:
    """The result of a configuration reload.

    `refused` has the reason for each node that rejected its corosync.conf, by node id. `silent` lists the nodes that
    did not reply. The settings in `after_restart` need a restart, and those in `all_at_once` one of all nodes together.
    """

    refused: dict[str, str]
    silent: tuple[NodeId, ...]
    after_restart: tuple[str, ...]
    all_at_once: tuple[str, ...]


def _has_left(tracker: Subscription[Any], nodeid: NodeId, deadline: float) -> bool:
    while (remaining_s := deadline - time.monotonic()) > 0:
        event = tracker.next_event(remaining_s)
        if isinstance(event, Membership) and event.kind == "regular" and nodeid not in event.members:
            return True
    return False


@operation(
    Declaration(
        "Readmit",
        "node readmit NODE",
        risk="The node is quarantined again if its network is still faulty.",
        route="POST /nodes/{nodeid}/readmit",
        right="readmit",
        no_content=True,
    )
)
def readmit_node(session: Session, node: NodeName) -> Readmission:
    """Let a node that was quarantined for unreliable links try to rejoin now. Repair its network first."""
    status, known = session.daemon.status(), session.daemon.nodes()
    found, names = find_node(known, node), names_of(known)
    label = node_label(found.nodeid, names)
    if status.excluded_by:
        raise CommandError(
            f"cannot run this command on a quarantined node ({with_names(exclusion_text(status), names)}): "
            f"run totemctl node readmit on a node that imposed the quarantine"
        )
    if any(member.nodeid == found.nodeid for member in status.members):
        raise CommandError(f"{label} is not quarantined: it is a member of this node's ring", "not_exist")
    try:
        session.daemon.readmit(found.nodeid)
    except Refused as refusal:
        text = str(refusal)
        if refusal.code == "not_exist":
            text = f"{label} is not quarantined; run `totemctl why` to see why it is not in the ring"
        raise CommandError(text, refusal.code) from None
    return Readmission(found.nodeid, found.name)


@operation(
    Declaration(
        "Kill the daemon",
        "node kill NODE",
        risk="This action ends the daemon without first stopping the highly available services that run on the node.",
        route="POST /nodes/{nodeid}/kill",
        right="kill",
        destructive=True,
        no_content=True,
    )
)
def kill_node(
    session: Session,
    node: NodeName,
    reason: Annotated[str, Field("Reason", local=True)] = "an HTTP API client asked to stop this daemon",
    wait: Timeout = 10.0,
    force: _Force = False,
) -> Killed:
    """Make a node's daemon exit, so that the node leaves the ring at once."""
    client = session.daemon
    known = client.nodes()
    found = find_node(known, node)
    label = node_label(found.nodeid, names_of(known))
    if found.state not in ("member", "leaving"):
        raise CommandError(f"cannot kill {label}: it is not a member", "not_exist")
    spare_quorum(session, found.nodeid, force=force)
    if found.local:
        session.exiting(Killed(found.nodeid, found.name, 0.0, True))
    tracker = client.track()
    try:
        client.call(requests.kill(found.nodeid, reason), timeout_s=ANSWER_S)
    except Refused as refusal:
        if refusal.code != "busy":
            raise
        raise quorum_refusal(f"{label} was not stopped: {refusal.message}") from None
    begin = time.monotonic()
    if not (client.wait_closed(wait) is not None if found.local else _has_left(tracker, found.nodeid, begin + wait)):
        raise CommandError(f"{label} was told to exit, but has not left the ring within {wait:g} s", "timeout")
    return Killed(found.nodeid, found.name, round(time.monotonic() - begin, 3), found.local)


@operation(
    Declaration(
        "Shut down the daemon",
        "node shutdown NODE",
        risk="Highly available services move to other nodes first. Other programs on the host that need the cluster "
        "are not stopped. The web UI cannot start the daemon again.",
        route="POST /shutdown",
        node_route="POST /nodes/{nodeid}/shutdown",
        right="shutdown",
        audit="requested the shutdown of {node}",
        destructive=True,
        no_content=True,
    )
)
def shut_down(session: Session, wait: Timeout = 10.0, node: OnNode = None, force: _Force = False) -> Shutdown:
    """Make a node's daemon leave the ring cleanly and exit, unless one of its clients objects."""
    client = session.daemon
    nodeid = client.welcome.nodeid if node is None else session.member(node).nodeid
    if is_here := nodeid == client.welcome.nodeid:
        evacuation.spare_own_shell(session)
    # Scripts use the plain command to stop one host after the other, like `systemctl stop totemd`.
    force = force or (session.is_local and node is None)
    spare_quorum(session, nodeid, force=force)
    if stops_runner := is_here and session.is_local and has_runner(session.socket):
        evacuation.move_if_scheduled(session, nodeid, MOVE_TIMEOUT_S)
        # Unlike a drain, this also works without quorum, and stops a service that no other node can run.
        session.progress("moving this node's highly available services to other nodes")
        if not stop_runner(is_going=True):
            raise CommandError(
                "cannot move highly available services to other nodes before the shutdown: run this command as root"
            )
    else:
        evacuation.move_before_shutdown(session, nodeid, MOVE_TIMEOUT_S)
    result = Shutdown(nodeid, names_of(client.nodes()).get(nodeid) or "")
    try:
        # A node may have failed while the services moved.
        spare_quorum(session, nodeid, force=force)
        if is_here:
            session.exiting(result)
            client.shutdown()
            has_stopped = client.wait_closed(wait) is not None
        else:
            has_stopped = _shut_down_other(session, node, nodeid, wait, force=force)
    except (Refused, CommandError) as refusal:
        if stops_runner:
            systemctl("start", RUNNER_TRIGGER)
        # After a 503, a client or proxy might try another node, and shut that one down.
        raise CommandError(str(refusal), "rejected" if refusal.code == "busy" else refusal.code) from None
    if not has_stopped:
        raise CommandError(f"the daemon did not exit within {wait:g} s; check its log", "timeout")
    return result


def _shut_down_other(session: Session, node: str | None, nodeid: NodeId, wait_s: float, *, force: bool) -> bool:
    tracker = session.daemon.track()
    try:
        session.ask(session.on(node, requests.Request("shutdown", {"force": force}, nothing)), ANSWER_S)
    except CommandError as error:
        # The node may leave before it answers.
        if error.code != "timeout":
            raise
    return _has_left(tracker, nodeid, time.monotonic() + wait_s)


@operation(
    Declaration(
        "Announce a pause",
        "node pause SECONDS",
        risk="Message delivery stops on all nodes while the node is paused, unless it steps out.",
        route="POST /pause",
        node_route="POST /nodes/{nodeid}/pause",
        right="pause",
        no_content=True,
    )
)
def pause(
    session: Session,
    seconds: Annotated[int, Field("Seconds", 1, PAUSE_MAX_S)],
    node: OnNode = None,
    step_out: Annotated[bool, Field("Step out: let the others go on without it")] = False,
) -> AnnouncedPause:
    """Let a node keep its services and locks while its host is frozen, for example during a snapshot."""
    session.daemon.call(session.on(node, requests.pause(seconds, step_out=step_out)), timeout_s=ANSWER_S)
    return AnnouncedPause(seconds)


@operation(
    Declaration(
        "Reload",
        "reload",
        risk="In a manually configured cluster, copy corosync.conf to all nodes before you reload: "
        "each node reads only its own file.",
        route="POST /reload",
        node_route="POST /nodes/{nodeid}/reload",
        right="reload",
    )
)
def reload(session: Session, local: Annotated[bool, Field("Only this node")] = False, node: OnNode = None) -> Reloaded:
    """Make all members read their configuration file again, or only the one that is named."""
    if node is not None and not session.member(node).local:
        request = requests.Request(
            "reload", {"local": True}, lambda it: expect_map(it, "the reply").get("configuration")
        )
        there = decode(ConfigurationInForce, session.ask(session.on(node, request), ANSWER_S))
        return Reloaded({}, (), there.after_restart, there.all_at_once)
    others = session.daemon.reload(local=local or node is not None)
    status = session.daemon.status()
    if status.failure_timeout is not None and status.failure_timeout.pending:
        session.warn("the new failure timeout is not in force yet. To see which timeout the ring uses: totemctl status")
    active = status.configuration
    waiting = (active.after_restart, active.all_at_once) if active else ((), ())
    return Reloaded({str(nodeid): reason for nodeid, reason in others.refused}, others.silent, *waiting)
