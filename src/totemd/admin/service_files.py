"""The operations that export all services as a file, and apply such a file."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Annotated, Final, TypeAlias

from totemd.admin import services
from totemd.admin.errors import CommandError
from totemd.admin.operation import Declaration, Field, operation
from totemd.admin.session import Session, find_node
from totemd.client.errors import Refused, TotemdClientError
from totemd.errors import OperatorError, printable
from totemd.ha.admin import Operation as Change
from totemd.ha.admin import summary
from totemd.ha.admin.file_plan import FilePlan, FileProposal, ServiceDifference
from totemd.ha.admin.preview import Preview
from totemd.ha.service_file.reading import ServiceFile, describe_errors, parse
from totemd.ha.service_file.writing import export
from totemd.ha.status import Overview, View
from totemd.ids import NodeId
from totemd.ownership.states import State
from totemd.record import record, replace
from totemd.written import decode_text

APPLY_S: Final = 900.0

_Show: TypeAlias = Callable[[Sequence[ServiceDifference], Mapping[str, Preview]], None]


@record
class ExportedServices:
    """The settings of all services, as TOML."""

    toml: str


@record
class AppliedServices:
    """What a file has changed, or would change in a dry run.

    `unlisted` names the services that stay although the file lacks them. `overview` is as for other changes.
    """

    changed: bool
    differences: tuple[ServiceDifference, ...]
    unlisted: tuple[str, ...]
    overview: Overview


@operation(Declaration("Export the services", "service export", route="GET /service-file", right="files_get"))
def export_services(session: Session) -> ExportedServices:
    """Get the settings of all services as TOML, without live state or the files of guests and agents."""
    if not session.store.status()["writable"]:
        session.warn("this node lacks quorum or writable shared files, so the settings may be out of date")
    else:
        try:
            session.store.barrier()
        except Refused as error:
            # A viewer may not wait for the latest change, and reads the local replica, as in `service list`.
            if error.code != "access":
                raise
    view = session.services.view()
    for name in view.names:
        if name not in view.snapshot.definitions:
            # --prune would remove a service that the file silently lacked.
            raise CommandError(f"nothing was exported, because {summary(view.service(name))}", "invalid")
    return ExportedServices(export(view.snapshot.definitions, node_names(view)))


@operation(
    Declaration(
        "Apply a file of services",
        "service apply FILE",
        "Services whose units or addresses change are restarted.",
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
    force: Annotated[bool, Field("Go ahead although the nodes object, or none can run a service")] = False,
    dry_run: Annotated[bool, Field("Only check the file, and return the differences")] = False,
    wait_s: services.Wait = services.WAIT_S,
    source: Annotated[str, Field("The file's name in errors", local=True)] = "the file",
    show: Annotated[_Show, Field("Receives the differences before any change", local=True)] = lambda *_: None,
) -> AppliedServices:
    """Add and change services as a TOML file says, in one transaction. Omitted settings get their defaults.

    An error in the file names its line, and changes nothing. A stopped service stays stopped.
    """
    source = printable(source)
    try:
        file = parse(decode_text(body, source), source)
    except OperatorError as error:
        raise CommandError(f"nothing was changed:\n{error}", "invalid") from None
    before = session.services.view()
    names = node_names(before)

    def previewed(plan: FilePlan) -> None:
        show(tuple(plan.differences(names)), plan.previews)
        if not file.services:
            session.warn(f"{source} defines no service")
        for name in plan.displaced():
            session.warn(f"{name} is unchanged, but will move because of the changes to other services")
        for name, preview in plan.previews.items():
            shared = plan.changed[name].resources.shared
            services.review_preview(session, before, name, preview, shared, forced=force, prefix=f"{name}: ")
        for name in plan.pruned:
            if advice := services.removal_advice(before, name):
                session.warn("\n  ".join([f"after the removal of {name}:", *advice]))

    proposal = FileProposal(with_node_ids(before, file), prune, force, dry_run, is_token=not session.is_local)
    plan, change = session.services.apply(proposal, session.connect, previewed, session.progress)
    view = _finish(session, plan, change, wait_s) if change.changed and not dry_run else plan.view
    for text in _unchanged_failures(view, file.services.keys() - plan.changed.keys()):
        session.warn(text)
    unlisted = () if prune else tuple(plan.unlisted)
    overview = services.bounded_overview(view, plan.changed)
    return AppliedServices(change.changed, tuple(plan.differences(names)), unlisted, overview)


def _finish(session: Session, plan: FilePlan, change: Change, wait_s: float) -> View:
    admin = session.services
    try:
        admin.remove_once_stopped(plan.stopping, wait_s or services.WAIT_S, session.progress)
    except TotemdClientError as error:
        raise _unfinished("not all services were removed; apply it again when they have stopped", error) from None
    try:
        view = admin.wait(change, wait_s, session.progress) if wait_s else admin.view()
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
        if service.state in (State.FAILED, State.BLOCKED, State.LOST):
            yield summary(service)


def _unfinished(what: str, error: TotemdClientError) -> Refused:
    text = f"the file was applied, but {what}"
    if isinstance(error, Refused) and error.code in ("failed", "timeout"):
        return Refused(error.code, f"{text}: {error.message}")
    # Other codes would tell the caller that nothing was changed.
    return Refused("open", f"{text}: {error}")


def node_names(view: View) -> dict[NodeId, str]:
    """Return the names that identify a node unambiguously."""
    names = {}
    for node in view.nodes:
        if node.name:
            with suppress(CommandError):
                names[find_node(view.nodes, node.name).nodeid] = node.name
    return names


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
                errors.append((written.lines[key], error.message))
        resolved[name] = replace(written, settings=settings)
    if errors:
        raise CommandError(f"nothing was changed:\n{describe_errors(file.source, errors)}", "invalid")
    return replace(file, services=resolved)
