"""Defines a service or changes its settings: first asks the nodes, then stores the definition."""

from collections.abc import Callable, Collection, Mapping

from totemd.client.errors import Refused
from totemd.ha.admin import storage
from totemd.ha.admin.access import Access, Writes, check_writable
from totemd.ha.admin.inquiry import assessed
from totemd.ha.admin.preview import Preview, conclude
from totemd.ha.admin.requests import changeable, log_removals, request
from totemd.ha.admin.settings import applied, needs_inquiry, same_parts, validate, validate_change
from totemd.ha.core.model.contradictions import awaits_vetting
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.guards import needs_guards, risk_id, with_guard_wait
from totemd.ha.core.model.inquiries import Assessment, Inquiry
from totemd.ha.core.model.migrations import stored_forms
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS
from totemd.ha.core.model.warning_kinds import VITAL
from totemd.ha.settings import DEFAULTS, Settings
from totemd.ha.status import View, by_text
from totemd.ids import NodeId
from totemd.limits import SERVICE_ACKNOWLEDGED_MAX
from totemd.ownership.migration import Manner
from totemd.ownership.rules import AUTOMATIC, FOLLOWING, reservation
from totemd.record import record, replace


@record
class Proposal:
    """New settings for the service `name`. `creates` and `replaces` say whether it may be new, and may exist."""

    name: str
    settings: Settings
    creates: bool = True
    replaces: bool = False
    force: bool = False
    dry_run: bool = False
    acknowledged: tuple[str, ...] = ()
    """The ids of the warnings to accept."""


@record
class Submission:
    """The result of a proposal. `version` is that of its write, and `preview` is None if no node had to be asked."""

    changes: bool
    version: int = 0
    preview: Preview | None = None


def submit(
    access: Access, proposal: Proposal, show: Callable[[Preview], None], report: Callable[[str], None]
) -> Submission:
    """Check a proposal, and store it unless it is a dry run. `show` gets the preview before anything changes."""
    name, view, preview = proposal.name, access.current_view(), None
    answers: dict[NodeId, Assessment] = {}
    checked = _definition(view, proposal, answers)
    if checked is None:
        return Submission(changes=False)

    def decide(view: View) -> Writes:
        old, new = view.snapshot.definitions.get(name), _definition(view, proposal, answers)
        if new is None:
            return {}
        if needs_inquiry(checked, new) and needs_inquiry(old, new):
            raise Refused("conflict", f"someone else has changed service {name} meanwhile: try again")
        new = storage.with_disks_to_fence(view, name, new, answers)
        if proposal.force:
            new = with_forced_units(new, answers)
        return definition_writes(view, name, new, preview, accepted=proposal.acknowledged)

    if proposal.dry_run or needs_inquiry(view.snapshot.definitions.get(name), checked):
        answers = assessed(access, view, Inquiry(name, checked), report)
        view = access.current_view()
        # After an identical add in parallel, the nodes may have objected to the service itself.
        if (informed := _definition(view, proposal, answers)) is None:
            return Submission(changes=False)
        preview = conclude(view, name, informed, answers)
        if not needs_inquiry(view.snapshot.definitions.get(name), checked):
            preview = replace(preview, refusals=())
        show(preview)
        if preview.refusals and not proposal.force:
            raise Refused("failed", f"nothing was changed: {'; '.join(preview.refusals)}; --force overrides this")
        if refusal := guard_refusal(view, name, informed, preview, proposal.acknowledged):
            raise Refused("failed", f"nothing was changed: {refusal}")
    version = 0 if proposal.dry_run else access.write(decide)
    return Submission(proposal.dry_run or bool(version), version, preview)


def guard_refusal(view: View, name: str, new: Definition, preview: Preview, accepted: Collection[str]) -> str:
    """Return which nodes would get no guard for new units or payloads, or "". --force is no way out (OWN-45)."""
    if not needs_guards(view.snapshot.definitions.get(name), new, view.snapshot.owners.get(name)):
        return ""
    absent = [node for node in preview.nodes if node.unchecked and risk_id(node.nodeid) not in accepted]
    if not absent:
        return ""
    causes = "; ".join(by_text((node.name, node.unchecked) for node in absent))
    options = " ".join(f"--acknowledge {risk_id(node.nodeid)}" for node in absent)
    return (
        f"a node would get no guard for the new units or payloads, and could start a second copy at its boot "
        f"({causes}); bring it back, remove it from the cluster, or make sure that it cannot start them "
        f"and add {options}"
    )


def with_forced_units(new: Definition, answers: Mapping[NodeId, Assessment]) -> Definition:
    """Record the vital units that --force takes over, so that the service does not wait after a restore (OWN-44)."""
    forced = {f"{VITAL}:{unit}" for answer in answers.values() for unit in answer.vital_units}
    acknowledged = forced.union(new.acknowledged)
    if not forced or len(acknowledged) > SERVICE_ACKNOWLEDGED_MAX:
        return new
    return replace(new, acknowledged=tuple(sorted(acknowledged)))


def definition_writes(
    view: View, name: str, new: Definition, preview: Preview | None, target: NodeId = 0, accepted: Collection[str] = ()
) -> Writes:
    """Return the writes that store a checked definition.

    `target` is that of a move which is to go on, and `accepted` has the ids that were given with the command.
    """
    old = view.snapshot.definitions.get(name)
    owner = view.snapshot.owners.get(name)
    writes = dict(log_removals(view, name))
    # A command's inquiry does not probe the addresses that the service has already.
    is_unchecked = awaits_vetting(old, owner)
    # Release 0.6 reads this; it goes with the next release.
    mode = FOLLOWING if new.follow else AUTOMATIC
    new = replace(new, is_unchecked=is_unchecked, terms=replace(new.terms, mode=mode))
    if preview and preview.adopt and name not in view.names and not view.held(name):
        # The running copy has no deadline yet, so no other node may start the service until it is adopted.
        path = f"{OWNERS}/{name}"
        new = replace(new, adopt=preview.adopt)
        writes[path] = reservation(new.adopt, new.terms, previous=view.snapshot.versions.get(path, 0))
    # No report or owner record may have reached this revision. Another cluster's can exceed all file versions.
    used = [0, *view.snapshot.versions.values(), *(entry.revision for entry in view.snapshot.reports_on(name))]
    used += old.revision if old else 0, owner.examined if owner else 0
    new = with_guard_wait(old, replace(new, revision=max(used) + 1), owner, accepted)
    manner = new.manner if target else Manner.ANY
    return {**writes, **request(view, name, new, target, manner=manner)}


def _definition(view: View, proposal: Proposal, answers: Mapping[NodeId, Assessment]) -> Definition | None:
    """Return the definition that the proposal gives, or None if it changes nothing. Raise Refused if it is invalid."""
    name = proposal.name
    old = view.snapshot.definitions.get(name) if proposal.creates else changeable(view, name)
    settings = proposal.settings if old else {**dict.fromkeys(DEFAULTS), **proposal.settings}
    draft = applied(settings, old)
    stateful = storage.is_stateful(view, name, draft, answers)
    if stateful and old and proposal.creates and same_parts(old, draft):
        settings = storage.keeping_times(settings, old, replaces=proposal.replaces)
    elif old and not (answers or stateful):
        # Until the nodes have answered, assume that the disk stays.
        stateful = storage.is_stateful(view, name, old, {})
    others = (one for other, one in view.snapshot.definitions.items() if other != name)
    new = applied(settings, old, others, stateful=stateful)
    is_same = old in stored_forms(new)
    if ids := set(proposal.acknowledged):
        new = replace(new, acknowledged=tuple(sorted(ids.union(new.acknowledged))))
    validate(view, name, new)
    if new == old:
        return None
    if name in view.names and not (proposal.replaces or is_same):
        advice = f"change some with `totemctl service set {name}`, or add" if old else "add"
        raise Refused("exists", f"service {name} exists with other settings: {advice} --replace to replace them all")
    validate_change(view, name, new)
    check_writable(view, [f"{DEFINITIONS}/{name}"])
    return new
