"""Works out what a file of services would change, and checks the state that would result. No IO."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from totemd.client.errors import Refused
from totemd.ha.admin import storage
from totemd.ha.admin.access import Writes, check_writable, fits_one_transaction
from totemd.ha.admin.defining import definition_writes, with_forced_units
from totemd.ha.admin.differences import ServiceAction, ServiceDifference, ServiceEffect, SettingDifference, digest
from totemd.ha.admin.handovers import Handover, find_handovers, is_wanted, present_units
from totemd.ha.admin.order import holdup
from totemd.ha.admin.preview import Preview, conclude
from totemd.ha.admin.requests import changeable, deletions, is_at_rest, removal, stop_request
from totemd.ha.admin.settings import (
    applied,
    has_new_followed_check,
    keeps_running,
    needs_inquiry,
    validate,
    validate_change,
)
from totemd.ha.core.model.definitions import Definition, payloads_beyond
from totemd.ha.core.model.guards import needs_guards
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.migrations import with_named_mounts
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.model.warning_kinds import LATE_STOP, VITAL, is_momentary, kind_of
from totemd.ha.service_file.reading import ServiceFile, describe_errors
from totemd.ha.service_file.writing import EXCERPT_LINE, written_settings
from totemd.ha.settings import BLANK, DEFAULTS, SETTINGS, canonical, settings_of
from totemd.ha.status import View
from totemd.ids import NodeId
from totemd.naming import abbreviated
from totemd.record import record, replace

type Answers = Mapping[str, Mapping[NodeId, Assessment]]
"""What the nodes have said about each service."""


@record
class FileProposal:
    """A file, with nodes by id, and how to apply it."""

    file: ServiceFile
    prune: bool = False
    force: bool = False
    dry_run: bool = False
    is_token: bool = False
    digest: str | None = None
    """That of the only plan which may be carried out."""
    renamed: str = ""
    """The one service to remove without `prune`. The file's new service starts only if this one is to run."""
    acknowledged: tuple[str, ...] = ()
    """The ids of the nodes' risks to accept for the services that get new units or payloads."""

    def refusal(self, code: str, errors: list[tuple[str, str]]) -> Refused:
        """Return one error for pairs of a service of the file and a complaint."""
        located = []
        for name, text in errors:
            written = self.file.services[name]
            located.append((written.source, written.line_for(text), f"service {name}: {text}"))
        return Refused(code, f"nothing was changed:\n{describe_errors(located)}")


class FilePlan:
    """The changes that bring the services of `view` in line with a file. Raises Refused if they are not allowed."""

    def __init__(self, view: View, proposal: FileProposal, answers: Answers) -> None:
        self.view = view
        self._proposal = proposal
        self._services = proposal.file.services
        self._stored = view.snapshot.definitions
        self._answers = answers
        self._errors: list[tuple[str, Refused]] = []
        self.unlisted = [name for name in view.names if name not in self._services]
        self.pruned = [name for name in self.unlisted if proposal.prune or name == proposal.renamed]
        self.changed = self._changed_definitions()
        self._handovers = find_handovers(view, self.changed, self.pruned)
        self.givers = {handover.giver for taken in self._handovers.values() for handover in taken}
        self.awaited = sorted(name for name in self.givers if not is_at_rest(view, name))
        """The givers that have yet to stop. While there are any, `writes` must not be stored."""
        self.stopping = [name for name in self.pruned if self._stops_afterwards(name)]
        """The other pruned services that keep their definitions until they have stopped."""
        for name in self.changed:
            self.changed[name] = replace(self.changed[name], started=self._is_to_run(name))
        self.previews: dict[str, Preview] = {}
        self.writes = dict(self._pruning())
        self._future = self._future_view()
        self._resumed = self._resumed_view()
        self._given_units = {unit: name for name in self.givers for unit in present_units(view, name)}
        """The givers' present units, each with its service."""
        for name in self._services:
            with self._collecting(name):
                self._check_references(name)
                if name in self.changed:
                    self._check(name)
                    self.writes.update(self._definition_writes(name))
        if self._errors:
            raise proposal.refusal(self._errors[0][1].code, [(name, error.message) for name, error in self._errors])
        if not fits_one_transaction(self.writes):
            raise Refused(
                "invalid",
                "nothing was changed, because these changes are too many for one transaction: "
                "add, change or remove some of the services first, and then apply the whole file",
            )

    @contextmanager
    def _collecting(self, name: str) -> Iterator[None]:
        try:
            yield
        except Refused as error:
            self._errors.append((name, error))

    # The definitions

    def _changed_definitions(self) -> dict[str, Definition]:
        drafts = {name: applied(written.settings, None) for name, written in self._services.items()}
        final = {name: stored for name, stored in self._stored.items() if name not in self.pruned} | drafts
        with_watchdog = [definition for definition in final.values() if definition.terms.watchdog_s]
        changed = {}
        for name, draft in drafts.items():
            old = self._stored.get(name)
            stateful = storage.is_stateful(self.view, name, draft, self._answers.get(name, {}))
            new = applied(self._settings(name), old, with_watchdog, stateful=stateful)
            new = replace(new, acknowledged=self._acknowledged(name, new))
            if not same_settings(old, new) or self._resumes(name):
                changed[name] = new
        return changed

    def _resumes(self, name: str) -> bool:
        """Return whether an unfinished handover has left the service stopped. Any file that has it starts it again."""
        old = self._stored.get(name, BLANK)
        return is_wanted(old) and not old.started

    def _is_to_run(self, name: str) -> bool:
        if name in self._stored:
            return is_wanted(self._stored[name])
        # A file starts each new service, even with the parts of a stopped one. Only `service rename` keeps the stop.
        former = self._stored.get(self._proposal.renamed)
        return former is None or is_wanted(former)

    def _stops_afterwards(self, name: str) -> bool:
        return name in self._stored and name not in self.givers and not is_at_rest(self.view, name)

    def _settings(self, name: str) -> dict[str, object]:
        """Return the settings to replace. The order or spelling in which a list was stored is no difference."""
        settings = {**dict.fromkeys(DEFAULTS), **self._services[name].settings}
        for key, value in settings_of(self._stored.get(name, BLANK)).items():
            if isinstance(value, tuple) and canonical(key, value) == (settings[key] or ()):
                del settings[key]
        return settings

    def _acknowledged(self, name: str, new: Definition) -> tuple[str, ...]:
        before = self._stored.get(name, BLANK).acknowledged
        warnings = with_named_mounts(self._services[name].acknowledged, before)
        warnings.update(filter(is_momentary, before))
        # These come from --force, and not from the file.
        warnings.update(warning for warning in before if kind_of(warning) == VITAL)
        if needs_guards(self._stored.get(name), new, self.view.snapshot.owners.get(name)):
            warnings.update(self._proposal.acknowledged)
        return tuple(sorted(warnings))

    def _future_view(self) -> View:
        replaced = {*self.changed, *self.pruned}
        # The changed ones come last, so that a conflict is reported at their lines.
        definitions = {name: stored for name, stored in self._stored.items() if name not in replaced}
        definitions |= {name: replace(self._stored[name], started=False) for name in self.stopping}
        return self.view.with_definitions(definitions | self.changed)

    def _resumed_view(self) -> View:
        """Return the present services, so that the previews are the same before and after the givers' stop."""
        if not (self.givers or any(map(self._resumes, self.changed))):
            return self.view
        definitions = dict(self._stored)
        for name in self._stored.keys() & self.changed.keys():
            definitions[name] = replace(self._stored[name], started=self.changed[name].started)
        for name in self.givers.intersection(self.pruned):
            definitions[name] = replace(self._stored[name], started=False)
        return self.view.with_definitions(definitions)

    # The checks

    def _check_references(self, name: str) -> None:
        new = self._future.snapshot.definitions[name]
        new_partners = set(new.apart_from).difference(self._stored.get(name, BLANK).apart_from)
        for option, others in (("--after", set(new.after)), ("--apart-from", new_partners)):
            if gone := others.intersection(self.pruned):
                raise Refused("invalid", f"{option} names {min(gone)}, which --prune would remove")

    def _check(self, name: str) -> None:
        old = self._stored.get(name, BLANK)
        new = self.changed[name]
        if self._proposal.is_token:
            _check_token(old, new)
        if new.resources.interface not in ("", old.resources.interface) and not new.resources.addresses:
            raise Refused("invalid", "--interface needs --address")
        for warning in new.acknowledged:
            if ":" not in warning and warning not in old.acknowledged:
                text = f"--acknowledge takes ids from `totemctl service status`, like unfenced:UNIT, not {warning!r}"
                raise Refused("invalid", text)
        self._check_not_in_use(old, new)
        for handover in self._handovers[name]:
            self._check_giver(handover)
        validate(self.view, name, new, self._future)
        validate_change(self.view, name, new, self._future)
        check_writable(self.view, [f"{DEFINITIONS}/{name}"])

    def _check_not_in_use(self, old: Definition, new: Definition) -> None:
        snapshot = self.view.snapshot
        users = [(part, snapshot.user_of(part)) for part in sorted(new.resources.exclusive - old.resources.exclusive)]
        for payload in payloads_beyond(new, old):
            users += [(str(payload), namer) for namer in snapshot.namers_of(payload).values()]
        for part, user in users:
            if user in self.unlisted and user not in self.pruned:
                text = f"{part} already belongs to service {user}, which is not in the file"
                raise Refused("invalid", f"{text}; to rename or replace {user}, apply all services with --prune")

    def _check_giver(self, handover: Handover) -> None:
        if handover.giver in self.awaited:
            changeable(self.view, handover.giver)

    def _objections_to_stop(self, name: str, new: Definition) -> tuple[str, ...]:
        """Object if what a handover stops would stay down."""
        involved = {name, *(handover.giver for handover in self._handovers[name])}
        running = [other for other in involved.intersection(self.awaited) if self.view.placement(other).standing.runs]
        if running and new.started and (cause := holdup(self._resumed, new)):
            return (f"{min(running)} would stop, and {name} cannot start without {cause}",)
        return ()

    # The writes

    def _pruning(self) -> Writes:
        if self.pruned and (empty_files := self._proposal.file.empty_files):
            text = f"{empty_files[0]} defines no service, and --prune would remove {abbreviated(self.pruned)}"
            advice = "to do that, leave the file out, or use `totemctl service remove`"
            raise Refused("invalid", f"nothing was changed: {text}; {advice}")
        if self.pruned and self._proposal.file.is_excerpt:
            text = f"{self._proposal.file.source} is an export of some services, so --prune would remove the others"
            advice = f'if that is intended, delete its line "{EXCERPT_LINE}"'
            raise Refused("invalid", f"nothing was changed: {text} ({abbreviated(self.pruned)}); {advice}")
        writes: Writes = {}
        for name in self.pruned:
            decide = stop_request if name in self.stopping else removal
            if name in self.awaited:
                decide = deletions
            try:
                check_writable(self.view, [f"{DEFINITIONS}/{name}"])
                if name in self.givers:
                    self._check_no_late_stop(name)
                writes = {**writes, **decide(self.view, name)}
            except Refused as error:
                raise Refused(error.code, f"nothing was changed: cannot remove {name}: {error.message}") from None
        return writes

    def _check_no_late_stop(self, name: str) -> None:
        """That warning ends with the service's name, while the data that it is about passes on."""
        for node in self.view.service(name).nodes:
            for warning in node.warnings:
                if kind_of(warning.id) == LATE_STOP and not warning.acknowledged:
                    command = f"totemctl service acknowledge {name} {warning.id}"
                    raise Refused(
                        "invalid", f"its warning of a late stop would be lost: check its data, and run `{command}`"
                    )

    def _definition_writes(self, name: str) -> Writes:
        view = self.view
        old = self._stored.get(name)
        new = self.changed[name]
        path = f"{DEFINITIONS}/{name}"
        if old and self._only_acknowledges(name):
            # Like `service acknowledge`, this is no request, which would resume a suspended service.
            return {path: replace(old, acknowledged=new.acknowledged)}
        if needs_inquiry(old, new) and name not in self._answers:
            # This only counts towards the transaction's size. `unexamined` keeps it from being stored.
            return {path: new}
        answers = self._answers_after_stops(name)
        new = storage.with_disks_to_fence(view, name, new, answers)
        if needs_inquiry(old, new):
            ordered = replace(new, after=self._awaited(new))
            preview = conclude(self._resumed, name, ordered, answers)
            refusals = preview.refusals or self._objections_to_stop(name, ordered)
            self.previews[name] = replace(preview, refusals=refusals)
            # With a vital unit, only --force stores the plan.
            new = with_forced_units(new, answers)
        target = view.placement(name).target if old else 0
        writes = definition_writes(view, name, new, self.previews.get(name), target, self._proposal.acknowledged)
        return self._after_givers(name, writes)

    def _after_givers(self, name: str, writes: Writes) -> Writes:
        """Make the definition a later request than any of the services from which it gets units.

        A guest's saved memory has the number of its request. That must show the stop, after which the disk may change.
        """
        path = f"{DEFINITIONS}/{name}"
        new = writes[path]
        assert isinstance(new, Definition)
        units = set(new.resources.units)
        units.update(unit.name for answer in self._answers.get(name, {}).values() for unit in answer.units)
        givers = {self._given_units[unit] for unit in self._given_units.keys() & units} - {name}
        if not givers:
            return writes
        stored = self.view.snapshot.definitions
        number = max([new.request, *(stored[giver].request + 1 for giver in givers)])
        return {**writes, path: replace(new, request=number, started_since=number if new.started else 0)}

    def _answers_after_stops(self, name: str) -> dict[NodeId, Assessment]:
        """What the nodes have found running for a giver is not there to be adopted."""
        answers = dict(self._answers.get(name, {}))
        for nodeid, answer in answers.items():
            if self._given_units.keys() & answer.active:
                answers[nodeid] = replace(answer, running=False)
        return answers

    def _awaited(self, new: Definition) -> tuple[str, ...]:
        """Return `after`, and what the services that the file adds to it wait for in turn."""
        awaited = list(new.after)
        for name in awaited:
            if name in self.changed and name not in self._stored:
                awaited += [other for other in self.changed[name].after if other not in awaited]
        return tuple(awaited)

    def _only_acknowledges(self, name: str) -> bool:
        if name not in self._stored or self._resumes(name):
            return False
        return settings_of(self._stored[name]) == settings_of(self.changed[name])

    def requested(self) -> list[str]:
        """Return the changed services on which the runners have to act."""
        return [name for name in self.changed if not self._only_acknowledges(name)]

    def unexamined(self) -> dict[str, Definition]:
        """Return the definitions about which the nodes have yet to be asked."""
        unexamined = {}
        for name, new in self.changed.items():
            old = self._stored.get(name)
            # The default times depend on the units, of which the nodes' reports may not tell yet.
            has_other_times = old and (old.terms.grace_s, old.terms.stop_s) != (new.terms.grace_s, new.terms.stop_s)
            if name not in self._answers and (needs_inquiry(old, new) or has_other_times):
                unexamined[name] = new
        return unexamined

    # The description

    def differences(self, node_names: Mapping[NodeId, str]) -> Iterator[ServiceDifference]:
        """Yield what changes, in the order of the file, and then what is removed."""
        for name in (*self.changed, *self.pruned):
            before = written_settings(self._stored[name], node_names) if name in self._stored else {}
            after = written_settings(self.changed[name], node_names) if name in self.changed else {}
            keys = [key for key in after | before if before.get(key) != after.get(key)]
            settings = tuple(SettingDifference(key, before.get(key), after.get(key)) for key in keys)
            nodeid = self._node_of(name)
            node = self.view.label(nodeid) if nodeid else None
            effect = self._effect(name, nodeid)
            taken = tuple(self._handovers.get(name, ()))
            yield ServiceDifference(
                name, self._action(name), effect, node, settings, taken, self._stopped_payloads(name)
            )

    @property
    def digest(self) -> str:
        """Identifies the differences. The givers' stop leaves it as it is."""
        return digest(self.differences({}))

    def _stopped_payloads(self, name: str) -> tuple[str, ...]:
        if name not in self.awaited and name not in self.stopping:
            return ()
        return self._stored[name].payloads

    def is_renamed(self, name: str) -> bool:
        """Return whether all units of a pruned service pass to other services."""
        parts = {handover.part for taken in self._handovers.values() for handover in taken}
        return name in self.givers and parts.issuperset(self._stored[name].resources.units)

    def displaced(self) -> list[str]:
        """Return the unchanged services that will move because of the changes to others."""
        names = sorted(self._stored.keys() - {*self.changed, *self.pruned})
        moving = [name for name in names if self._future.placement(name).reason_to_move]
        return [name for name in moving if not self.view.placement(name).reason_to_move]

    def _node_of(self, name: str) -> NodeId | None:
        if held := self.view.held(name):
            return held.owner.nodeid
        return self.previews[name].adopt if name in self.previews else None

    def _action(self, name: str) -> ServiceAction:
        if name not in self.changed:
            return ServiceAction.REMOVE
        return ServiceAction.CHANGE if name in self.view.names else ServiceAction.ADD

    def _effect(self, name: str, nodeid: NodeId | None) -> ServiceEffect:
        """Ask the functions by which the runners decide."""
        old = self._stored.get(name)
        new = self.changed.get(name)
        if name in self.givers and is_wanted(self._stored[name]):
            return ServiceEffect.RESTART if new else ServiceEffect.STOP
        if new is None:
            return ServiceEffect.STOP if nodeid else ServiceEffect.NONE
        if not new.started or self._only_acknowledges(name):
            return ServiceEffect.NONE
        if not nodeid:
            return ServiceEffect.START
        if old is None:
            # Only the runners know the last valid form of a damaged definition.
            return ServiceEffect.RESTART if self.view.held(name) else ServiceEffect.ADOPT
        placement = self._future.placement(name)
        if placement.eligibility.ban(nodeid) or placement.reason_to_move:
            return ServiceEffect.MOVE
        restarts = not keeps_running(self.view, name, old, new)
        needs_more = restarts or not new.resources.exclusive <= old.resources.exclusive
        gains_watchdog = new.terms.watchdog_s and not old.terms.watchdog_s
        answer = self._answers.get(name, {}).get(nodeid, Assessment())
        if answer.problem and (needs_more or gains_watchdog):
            allowed = [reply for other, reply in self._answers[name].items() if not new.allow or other in new.allow]
            fits_nowhere = all(reply.problem for reply in allowed)
            return ServiceEffect.STOP if needs_more and fits_nowhere else ServiceEffect.MOVE
        if restarts:
            return ServiceEffect.RESTART
        if has_new_followed_check(old, new):
            return ServiceEffect.MAY_MOVE
        return ServiceEffect.NONE


def same_settings(old: Definition | None, new: Definition | None) -> bool:
    """Return whether both would be exported alike. None stands for a service that does not exist."""
    if old is None or new is None:
        return old is new
    return written_settings(old, {}) == written_settings(new, {})


def _check_token(old: Definition, new: Definition) -> None:
    """The store enforces this, but names no line, and does not see a dry run."""
    for setting in SETTINGS:
        if setting.root_only and settings_of(old)[setting.key] != settings_of(new)[setting.key]:
            raise Refused("access", f"only root on a node may set, change or clear --{setting.option}")
