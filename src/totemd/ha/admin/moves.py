"""Says how services would move, and how their guests have moved. No IO."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from enum import StrEnum
from shlex import quote
from typing import Final

from totemd.client.errors import Refused
from totemd.errors import printable
from totemd.ha.core.guests.departure import has_guests, why_not_live
from totemd.ha.core.model.inquiries import Assessment, Barrier
from totemd.ha.core.model.job_runs import INTERRUPTED, RUNNING
from totemd.ha.core.model.warning_kinds import MOVE_REFUSED
from totemd.ha.core.placing.layout import Destination
from totemd.ha.status import View
from totemd.ids import NodeId
from totemd.ownership.migration import REVERSIBLE, Ending, Manner, Migration
from totemd.record import record


class MoveMethod(StrEnum):
    """How a service gets to another node. All but "restart" are for virtual machines."""

    LIVE = "live"
    SAVED = "saved"
    SHUTDOWN = "shutdown"
    RESTART = "restart"
    UNKNOWN = "unknown"
    REFUSED = "refused"
    """The guest stays until its block job has ended, or its images are put right."""


_NO_ANSWER: Final = Assessment(problem="it has not answered")
_WORDS: Final = {
    MoveMethod.LIVE: "moves live to",
    MoveMethod.SAVED: "is saved, and resumes on",
    MoveMethod.SHUTDOWN: "shuts down, and boots on",
    MoveMethod.RESTART: "stops, and starts on",
    MoveMethod.UNKNOWN: "may or may not move live to",
    MoveMethod.REFUSED: "cannot yet move to",
}


@record
class PlannedMove:
    """How a service is expected to move. `reason` says why a guest does not move live, and `text` says it all."""

    name: str
    nodeid: NodeId
    method: MoveMethod
    reason: str
    text: str


def forecast(
    view: View, name: str, destination: Destination, answers: Mapping[NodeId, Assessment], manner: Manner
) -> PlannedMove:
    """Conclude from the nodes' reports and answers. The owner decides again when it moves the service."""
    method, reason = _method(view, name, destination, answers, manner)
    reason = printable(reason)
    words = _WORDS[method]
    if method is MoveMethod.UNKNOWN and manner is Manner.SAVE:
        words = "is either saved or shut down, and moves to"
    text = f"{name} {words} {view.label(destination.nodeid)}"
    if reason:
        text += f", because {reason}"
    return PlannedMove(name, destination.nodeid, method, reason, text)


def _method(
    view: View, name: str, destination: Destination, answers: Mapping[NodeId, Assessment], manner: Manner
) -> tuple[MoveMethod, str]:
    placement = view.placement(name)
    if not has_guests(placement):
        return MoveMethod.RESTART, ""
    if not placement.standing.owner:
        return MoveMethod.UNKNOWN, "it runs on no node now"
    source = answers.get(placement.standing.owner, _NO_ANSWER)
    if source.why_not_now:
        return MoveMethod.REFUSED, source.why_not_now
    barrier = _barrier(source, destination)
    if source.why_it_stays:
        return MoveMethod.REFUSED, source.why_it_stays
    if barrier and barrier.keeps_guest:
        return MoveMethod.REFUSED, barrier.cause
    if manner is Manner.SAVE:
        return _method_without_copy(view, name, source)
    target = answers.get(destination.nodeid, Assessment())
    obstacle = source.why_not_live or why_not_live(placement, destination, view.label)
    if barrier and not obstacle:
        if barrier.is_unforeseen:
            return MoveMethod.UNKNOWN, barrier.cause
        obstacle = barrier.cause
    if target.why_not_live and not obstacle:
        obstacle = f"{view.label(destination.nodeid)} cannot receive it: {target.why_not_live}"
    if obstacle and source.why_not_saved:
        return MoveMethod.SHUTDOWN, ", and ".join(dict.fromkeys([obstacle, source.why_not_saved]))
    if obstacle:
        return MoveMethod.SAVED, obstacle
    for nodeid in (placement.standing.owner, destination.nodeid):
        answer = answers.get(nodeid, _NO_ANSWER)
        if answer.problem and not answer.is_problem_of_boot:
            return MoveMethod.UNKNOWN, f"{view.label(nodeid)} cannot tell: {answer.problem}"
    return MoveMethod.LIVE, ""


def _barrier(source: Assessment, destination: Destination) -> Barrier | None:
    return next((one for one in source.barriers if one.nodeid == destination.nodeid), None)


def _method_without_copy(view: View, name: str, source: Assessment) -> tuple[MoveMethod, str]:
    if source.why_not_saved:
        return MoveMethod.SHUTDOWN, source.why_not_saved
    if view.migration(name).is_under_way:
        return MoveMethod.UNKNOWN, "it cannot be examined during its live move"
    if source.problem and not source.is_problem_of_boot:
        return MoveMethod.UNKNOWN, f"{view.label(view.placement(name).standing.owner)} cannot tell: {source.problem}"
    return MoveMethod.SAVED, ""


def save_advice(view: View, name: str, target: NodeId = 0) -> str:
    """Return what to append to the error about a guest that has stayed, if `--save` may move it."""
    migration = view.migration(name)
    if not migration.save_may_help:
        return ""
    names = {node.nodeid: quote(node.name) for node in view.nodes if node.name}
    subject = f"{name} {names.get(target, target)}" if target else name
    commands = f"`totemctl service move {subject} --save`"
    if migration.source in view.snapshot.policy.drained:
        commands += f" or `totemctl node drain {names.get(migration.source, migration.source)} --save`"
    return f"; {commands} saves and resumes it instead, or reboots it if it cannot be saved"


def awaits_job(answers: Mapping[NodeId, Assessment]) -> bool:
    """Return whether the nodes' answers about a service show a block job."""
    return any(answer.why_not_now for answer in answers.values())


def check_now(plan: Iterable[PlannedMove], answers: Mapping[NodeId, Assessment]) -> None:
    """Raise Refused if a guest is known to refuse its move."""
    for move in plan:
        if move.method is MoveMethod.REFUSED:
            advice = "wait for the job's end, or cancel it" if awaits_job(answers) else "the guest keeps running"
            raise Refused("invalid", f"nothing was changed: {move.text}; {advice}")


def check_save(
    view: View, name: str, destination: Destination, answers: Mapping[NodeId, Assessment], manner: Manner
) -> None:
    """Raise Refused if a guest would be saved for a node with other images. Its owner looks only before a copy."""
    placement = view.placement(name)
    source = answers.get(placement.standing.owner, _NO_ANSWER)
    barrier = _barrier(source, destination)
    if barrier is None or not barrier.keeps_guest:
        return
    if manner is Manner.SAVE or source.why_not_live or why_not_live(placement, destination, view.label):
        check_now([forecast(view, name, destination, answers, manner)], answers)


def check_live(plan: Iterable[PlannedMove]) -> None:
    """Raise Refused if a guest is known not to move live. The owner refuses in the other cases."""
    for move in plan:
        if move.method in (MoveMethod.SAVED, MoveMethod.SHUTDOWN, MoveMethod.REFUSED):
            raise Refused("invalid", f"nothing was changed: {move.name} cannot move live, because {move.reason}")


def is_refused(view: View, name: str) -> bool:
    """Return whether the owner has given a move up, and does not try again yet."""
    placement = view.placement(name)
    report = placement.sightings.fitness.get(placement.standing.owner)
    return report is not None and any(warning.id == f"{MOVE_REFUSED}:{name}" for warning in report.conditions)


def has_move_to_cancel(view: View, name: str) -> bool:
    """Return whether a live move is under way or waits for its turn. Raise Refused if it is too late."""
    placement = view.placement(name)
    migration = view.migration(name)
    if migration.is_under_way:
        if migration.progress.phase not in REVERSIBLE:
            raise too_late(name)
        return True
    owner = placement.standing.owner
    wants_to_leave = placement.target not in (0, owner) or placement.eligibility.ban(owner) or placement.reason_to_move
    if not (owner and wants_to_leave) or is_refused(view, name):
        return False
    if not (has_guests(placement) and placement.standing.runs):
        raise Refused("invalid", f"only a live move can be cancelled, and {name} is not moving live")
    return True


def too_late(name: str) -> Refused:
    return Refused("failed", f"it is too late to cancel the move: {name} has left its node")


def under_way(view: View, source: NodeId) -> dict[str, Migration]:
    """Return the live moves from a node, or from all if `source` is 0, by service."""
    migrations = {name: view.migration(name) for name in view.names}
    return {name: move for name, move in migrations.items() if move.is_under_way and source in (0, move.source)}


def interruptions(before: View, after: View, names: Collection[str]) -> Iterator[str]:
    """Yield a sentence for each job of these services whose run was interrupted between the two views."""
    known = {run.ticket for one in before.snapshot.jobs.jobs for run in one.interrupted}
    for one in after.snapshot.jobs.jobs:
        if one.service not in names or one.service not in after.names:
            continue
        # The status shows it before the next owner has recorded it.
        timers = after.service(one.service).timers if one.last.result == RUNNING else ()
        is_left_behind = any(timer.job == one.job and timer.result == INTERRUPTED for timer in timers)
        if is_left_behind or any(run.ticket not in known for run in one.interrupted):
            yield f"the move of {one.service} has interrupted {printable(one.job)}, and that run is not repeated"


def outcomes(before: View, after: View, names: Iterable[str]) -> Iterator[str]:
    """Yield a sentence for each of these services whose guests have moved between the two views."""
    for name in names:
        migration = after.migration(name)
        if migration != before.migration(name) and migration.ending in (Ending.LIVE, Ending.NOT_LIVE):
            yield f"{name}: {migration.describe(after.label)}"
