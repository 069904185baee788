"""The operations that export services as a file, apply such a file, and rename a service."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Annotated, Final

from totemd.admin import services
from totemd.admin.errors import CommandError
from totemd.admin.operation import Declaration, Field, Name, Stale, operation
from totemd.admin.service_watch import await_definitions, node_names
from totemd.admin.session import Session
from totemd.client.errors import Refused, TotemdClientError
from totemd.errors import OperatorError, printable
from totemd.ha.admin.differences import DIGEST_LENGTH, ServiceDifference
from totemd.ha.admin.file_plan import FilePlan, FileProposal
from totemd.ha.admin.operations import Operation as Change
from totemd.ha.admin.preview import Preview
from totemd.ha.admin.renaming import Renaming
from totemd.ha.admin.requests import find_service, summary
from totemd.ha.core.model.public import has_withheld
from totemd.ha.core.model.urls import WITHHELD
from totemd.ha.core.model.warning_kinds import NO_GUARD, kind_of
from totemd.ha.service_file.reading import ServiceFile, describe_errors, parse_all
from totemd.ha.service_file.writing import export
from totemd.ha.settings import BLANK
from totemd.ha.status import Overview, View
from totemd.ownership.states import State
from totemd.record import record, replace

APPLY_S: Final = 900.0

type _Show = Callable[[Sequence[ServiceDifference], Mapping[str, Preview]], None]
_Shown = Annotated[_Show, Field("Receives the differences before any change", local=True)]
_Force = Annotated[bool, Field("Go ahead although the nodes object, or none can run a service")]
_DryRun = Annotated[bool, Field("Only check, and return the differences")]
_Plan = Annotated[
    str | None,
    Field("The `plan` of a dry run. Any other plan changes nothing", pattern=f"^[0-9a-f]{{{DIGEST_LENGTH}}}$"),
]


@record
class ExportedServices:
    """The settings of all services, as TOML."""

    toml: str


@record
class AppliedServices:
    """What a file has changed, or would change in a dry run.

    `unlisted` names the services that stay although the file lacks them. `overview` is as for other changes.
    `plan` is the digest of the differences.
    """

    changed: bool
    differences: tuple[ServiceDifference, ...]
    unlisted: tuple[str, ...]
    overview: Overview
    plan: str


@operation(Declaration("Export the services", "service export", route="GET /service-file", right="files_get"))
def export_services(
    session: Session,
    name: Annotated[str | None, Field("The only service to export", 1, 255)] = None,
    stale: Stale = False,
) -> ExportedServices:
    """Get the settings of all services, or of one, as TOML, without live state or the files of guests and agents."""
    session.check_current(stale)
    if session.store.status()["writable"]:
        try:
            session.store.barrier()
        except Refused as error:
            # A viewer may not wait for the latest change, and reads the local replica, as in `service list`.
            if error.code != "access":
                raise
    view = session.services.view()
    definitions = {}
    for exported in view.names if name is None else [name]:
        service = find_service(view, exported)
        if service.definition is None or exported not in view.snapshot.definitions:
            # --prune would remove a service that the file silently lacked.
            raise CommandError(f"nothing was exported, because {summary(service)}", "invalid")
        definitions[exported] = view.snapshot.definitions[exported]
    if any(map(has_withheld, definitions.values())):
        session.warn(f"the file cannot be applied, because checks are shown as {WITHHELD}: export it as root")
    return ExportedServices(export(definitions, node_names(view), is_excerpt=name is not None))


@operation(
    Declaration(
        "Apply a file of services",
        "service apply FILE",
        "Services whose units change, or that hand a part to another service, are restarted.",
        "POST /service-file",
        "service_change",
        "requested that a file of services be applied",
        longest_s=APPLY_S,
    )
)
def apply_services(
    session: Session,
    body: bytes,
    prune: Annotated[bool, Field("Stop and remove the services that the file lacks")] = False,
    force: _Force = False,
    dry_run: _DryRun = False,
    wait_s: services.Wait = services.WAIT_S,
    plan: _Plan = None,
    acknowledge: services.Risks = None,
    source: Annotated[str, Field("The name of the file or files in errors", local=True)] = "the file",
    files: Annotated[Mapping[str, bytes] | None, Field("Files by name, in place of the body", local=True)] = None,
    show: _Shown = lambda *_: None,
) -> AppliedServices:
    """Add and change services as a TOML file says, in one transaction. Omitted settings get their defaults.

    An error in the file names its line, and changes nothing. A stopped service stays stopped. A service that hands a
    unit, address or payload to another is stopped first. Repeat a request that has not finished.
    """
    source = printable(source)
    contents = {printable(path): data for path, data in (files or {source: body}).items()}
    try:
        file = parse_all(contents, source)
    except OperatorError as error:
        raise CommandError(f"nothing was changed:\n{error}", "invalid") from None
    before = session.services.view()
    proposal = FileProposal(with_node_ids(before, file), prune, force, dry_run, not session.is_local, plan)
    proposal = replace(proposal, acknowledged=_node_risks(acknowledge))
    return _carry_out(session, before, proposal, wait_s, show)


@operation(
    Declaration(
        "Rename a service",
        "service rename NAME NEW_NAME",
        "A running service is stopped, and started again under its new name.",
        "POST /services/{name}/rename",
        "service_change",
        "requested that service {name} be renamed to {new_name}",
        longest_s=APPLY_S,
    )
)
def rename_service(
    session: Session,
    name: Name,
    new_name: Annotated[str, Field("New name", 1, 255)],
    force: _Force = False,
    dry_run: _DryRun = False,
    wait_s: services.Wait = services.WAIT_S,
    acknowledge: services.Risks = None,
    show: _Shown = lambda *_: None,
) -> AppliedServices:
    """Give a service another name, also in the settings of the services that name it. A stopped one stays stopped."""
    before = session.services.view()
    renaming = Renaming(before, name, new_name)
    session.services.require(renaming.check_current)
    file = with_node_ids(before, renaming.file())
    proposal = FileProposal(file, force=force, dry_run=dry_run, is_token=not session.is_local, renamed=name)
    proposal = replace(proposal, acknowledged=_node_risks(acknowledge))
    return replace(_carry_out(session, before, proposal, wait_s, show), unlisted=())


def _node_risks(acknowledge: str | None) -> tuple[str, ...]:
    ids = services.risk_ids(acknowledge)
    for one in ids:
        if kind_of(one) != NO_GUARD:
            text = f"--acknowledge takes only {NO_GUARD}:NODEID here: put {one} into the service's key `acknowledge`"
            raise CommandError(text, "invalid")
    return ids


def _carry_out(session: Session, before: View, proposal: FileProposal, wait_s: float, show: _Show) -> AppliedServices:
    file = proposal.file
    names = node_names(before)

    def previewed(plan: FilePlan) -> None:
        nonlocal before
        # What has happened during the inquiry is not the file's doing.
        before = plan.view
        show(tuple(plan.differences(names)), plan.previews)
        for source in file.empty_files:
            session.warn(f"{source} defines no service")
        for name in plan.displaced():
            session.warn(f"{name} is unchanged, but will move because of the changes to other services")
        taken = {unit for definition in plan.changed.values() for unit in definition.resources.units}
        named = [payload for definition in plan.changed.values() for payload in definition.payloads]
        for name, preview in plan.previews.items():
            shared = plan.changed[name].resources.shared
            services.review_preview(
                session, before, name, preview, shared, forced=proposal.force, prefix=f"{name}: ", taken=taken
            )
            services.warn_of_held_payloads(session, before, name, named)
        for name in plan.pruned:
            if not plan.is_renamed(name) and (advice := services.removal_advice(before, name)):
                session.warn("\n  ".join([f"after the removal of {name}:", *advice]))

    plan, change = session.services.apply(
        proposal, session.connect, previewed, session.progress, wait_s or services.WAIT_S
    )
    view = _finish(session, before, plan, change, wait_s) if change.changed and not proposal.dry_run else plan.view
    for text in _unchanged_failures(view, file.services.keys() - plan.changed.keys()):
        session.warn(text)
    unlisted = tuple(name for name in plan.unlisted if name not in plan.pruned)
    for name in unlisted:
        if view.snapshot.definitions.get(name, BLANK).stopped_for_handover:
            session.warn(summary(view.service(name)))
    overview = services.bounded_overview(view, plan.changed)
    return AppliedServices(change.changed, tuple(plan.differences(names)), unlisted, overview, plan.digest)


def _finish(session: Session, before: View, plan: FilePlan, change: Change, wait_s: float) -> View:
    admin = session.services
    try:
        admin.remove_once_stopped(plan.stopping, wait_s or services.WAIT_S, session.progress)
    except TotemdClientError as error:
        raise _unfinished("not all services were removed; apply it again when they have stopped", error) from None
    try:
        if wait_s:
            view = await_definitions(session, change, wait_s, before, plan.requested(), plan.pruned)
        else:
            view = admin.view()
    except TotemdClientError as error:
        raise _unfinished("not all services are known to run", error) from None
    defined = [name for name in plan.changed if name in view.names]
    for name in defined:
        for text in services.final_warnings(view, name, waited=wait_s > 0):
            session.warn(f"{name}: {text}")
    for text in services.waiting_warnings(view, defined):
        session.warn(text)
    return view


def _unchanged_failures(view: View, names: Iterable[str]) -> Iterator[str]:
    """Otherwise the repeat of a failed run would look like a cure."""
    for name in sorted(view.snapshot.definitions.keys() & names):
        if view.placement(name).standing.runs:
            continue
        service = view.service(name)
        if service.state in (State.FAILED, State.BLOCKED, State.LOST) or _awaits_check(view, name):
            yield summary(service)


def _awaits_check(view: View, name: str) -> bool:
    return view.snapshot.definitions[name].started and view.awaits_check(name)


def _unfinished(what: str, error: TotemdClientError) -> Refused:
    text = f"the file was applied, but {what}"
    if isinstance(error, Refused) and error.code in ("failed", "timeout"):
        return Refused(error.code, f"{text}: {error.message}")
    # Other codes would tell the caller that nothing was changed.
    return Refused("open", f"{text}: {error}")


def with_node_ids(view: View, file: ServiceFile) -> ServiceFile:
    """Replace the names of nodes by their ids. Raise CommandError with the lines of unknown ones."""
    resolved = {}
    errors = []
    for name, written in file.services.items():
        settings = {}
        for key, value in written.settings.items():
            try:
                settings[key] = services.spelled_out(view, key, value)
            except CommandError as error:
                errors.append((written.source, written.lines[key], error.message))
        resolved[name] = replace(written, settings=settings)
    if errors:
        raise CommandError(f"nothing was changed:\n{describe_errors(errors)}", "invalid")
    return replace(file, services=resolved)
