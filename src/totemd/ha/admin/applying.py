"""Applies a file of services: asks the nodes about the new definitions, and stores them in one transaction.

An earlier transaction stops the services that hand a part over.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial

from totemd.client.errors import Refused, TotemdClientError
from totemd.ha.admin.access import Access, Writes
from totemd.ha.admin.defining import guard_refusal
from totemd.ha.admin.file_plan import Answers, FilePlan, FileProposal, same_settings
from totemd.ha.admin.handovers import stop_writes, why_not_at_rest
from totemd.ha.admin.requests import is_at_rest
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.inquiries import Assessment, Inquiry, Neighbour
from totemd.ha.settings import BLANK
from totemd.ha.status import View
from totemd.ids import NodeId
from totemd.naming import abbreviated
from totemd.record import replace

type Ask = Callable[[View, Sequence[Inquiry]], Answers]
type Wait = Callable[[Callable[[View], str]], object]
"""Returns once its argument names nothing more to wait for, or raises Refused."""


def submit_file(
    access: Access, proposal: FileProposal, ask: Ask, show: Callable[[FilePlan], None], wait: Wait
) -> tuple[FilePlan, int]:
    """Return the plan that was carried out, and the version of its write, or 0. `show` gets the plan beforehand."""
    first = FilePlan(access.current_view(), proposal, {})
    answers = _examine(first, proposal, ask)

    def replan(view: View) -> FilePlan:
        plan = FilePlan(view, proposal, answers)
        _check_undisturbed(first, plan)
        return plan

    plan = replan(access.current_view()) if answers else first

    def begin(view: View) -> Writes:
        nonlocal plan
        plan = replan(view)
        _check_digest(plan, proposal)
        _check_objections(plan, proposal)
        return stop_writes(view, plan.awaited) if plan.awaited else plan.writes

    def hand_over(view: View) -> Writes:
        nonlocal plan
        plan = replan(view)
        if plan.awaited:
            raise Refused("conflict", f"someone else has started service {plan.awaited[0]} meanwhile")
        _check_objections(plan, proposal)
        return plan.writes

    show(plan)
    _check_digest(plan, proposal)
    _check_objections(plan, proposal)
    access.review(plan.view, {**plan.writes, **stop_writes(plan.view, plan.awaited)})
    if proposal.dry_run or not plan.writes:
        return plan, 0
    version = access.write(begin)
    if givers := plan.awaited:
        try:
            wait(partial(why_not_at_rest, givers))
            version = access.write(hand_over)
        except TotemdClientError as error:
            raise _unfinished(givers, error) from None
    return plan, version


def _unfinished(givers: Sequence[str], error: TotemdClientError) -> Refused:
    code = "open"
    cause = str(error)
    if isinstance(error, Refused):
        cause = error.message.removeprefix("nothing was changed").lstrip(":, \n")
        # Other codes would tell the caller that nothing was changed.
        code = error.code if error.code in ("failed", "timeout") else code
    advice = "Repeat the command to finish it, or give it up with `totemctl service start NAME`."
    return Refused(code, f"the handover is unfinished, and may leave {abbreviated(givers)} stopped: {cause}\n{advice}")


def _check_digest(plan: FilePlan, proposal: FileProposal) -> None:
    """With nothing left to change, the repeat of a run succeeds."""
    if proposal.digest is not None and plan.writes and proposal.digest != plan.digest:
        text = f"nothing was changed, because the plan is now {plan.digest}, not {proposal.digest}"
        raise Refused("precondition_failed", f"{text}: the file or the cluster has changed, so review a new dry run")


def _check_undisturbed(first: FilePlan, plan: FilePlan) -> None:
    """Refuse to overwrite a change that was made meanwhile. The same file, applied in parallel, leaves none to make."""
    expected = {*first.changed, *first.pruned}.difference(plan.unexamined())
    # The nodes have answered as if the givers' units were free, including those that are only pulled in.
    expected -= _givers(first) - _givers(plan)
    for name in (*plan.changed, *plan.pruned):
        before = first.view.snapshot.definitions.get(name)
        if name not in expected or not same_settings(before, plan.view.snapshot.definitions.get(name)):
            text = f"nothing was changed, because someone else has changed service {name} meanwhile: try again"
            raise Refused("conflict", text)


def _check_objections(plan: FilePlan, proposal: FileProposal) -> None:
    errors = []
    for name, preview in plan.previews.items():
        if preview.refusals and not proposal.force:
            errors.append((name, f"{'; '.join(preview.refusals)}; --force overrides this"))
        elif refusal := guard_refusal(plan.view, name, plan.changed[name], preview, proposal.acknowledged):
            errors.append((name, refusal))
    if errors:
        raise proposal.refusal("failed", errors)


def _examine(plan: FilePlan, proposal: FileProposal, ask: Ask) -> Answers:
    """Ask about each service by itself, and again beside those with which it shares a unit or a disk.

    Sending the whole file with each question would make the nodes' work grow with the square of its size.
    """
    view = plan.view
    definitions = plan.unexamined()
    if not definitions:
        return {}
    renewed = {name for name in definitions if _has_other_units(plan, name)}
    givers = _givers(plan)

    def inquiry(name: str, others: set[str]) -> Inquiry:
        beside = (_neighbour(other, plan.changed.get(other, BLANK)) for other in sorted(others - {name}))
        return Inquiry(name, definitions[name], tuple(beside))

    answers = ask(view, [inquiry(name, givers) for name in definitions])
    related = _related({name: answers[name] for name in answers.keys() & renewed})
    together = ask(view, [inquiry(name, others | givers) for name, others in related.items()])
    return {**answers, **{name: _combined(answers[name], together[name]) for name in together}}


def _combined(alone: Mapping[NodeId, Assessment], together: Mapping[NodeId, Assessment]) -> dict[NodeId, Assessment]:
    """Keep the first answers' refusals. Only they saw the units that a running neighbour has yet to give up."""
    combined = {}
    for nodeid, answer in together.items():
        first = alone.get(nodeid, answer)
        objections = tuple(dict.fromkeys(first.objections + answer.objections))
        hazards = tuple(dict.fromkeys(first.hazards + answer.hazards))
        combined[nodeid] = replace(answer, objections=objections, hazards=hazards)
    return combined


def _neighbour(name: str, definition: Definition) -> Neighbour:
    return Neighbour(name, definition.resources.units, definition.resources.shared)


def _has_other_units(plan: FilePlan, name: str) -> bool:
    old = plan.view.snapshot.definitions.get(name, BLANK)
    return _neighbour(name, old) != _neighbour(name, plan.changed.get(name, BLANK))


def _givers(plan: FilePlan) -> set[str]:
    """Return the services whose present parts may pass to others, because they are stopped or will be."""
    view = plan.view
    names = view.snapshot.definitions.keys() & {*plan.changed, *plan.pruned}
    return plan.givers | {name for name in names if _has_other_units(plan, name) and is_at_rest(view, name)}


def _related(answers: Answers) -> dict[str, set[str]]:
    """Return, by service, the others that claim one of its units or disks on some node."""
    claimants = defaultdict(set)
    for name, by_node in answers.items():
        for claim in _claims(by_node):
            claimants[claim].add(name)
    related: dict[str, set[str]] = defaultdict(set)
    for names in claimants.values():
        if len(names) > 1:
            for name in names:
                related[name] |= names - {name}
    return related


def _claims(answers: Mapping[NodeId, Assessment]) -> Iterator[tuple[NodeId, str]]:
    for nodeid, answer in answers.items():
        for source in answer.mounted_disks:
            yield nodeid, source
        for unit in answer.units:
            yield nodeid, unit.name
