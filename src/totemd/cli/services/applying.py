"""`totemctl service export` and `apply`."""

from argparse import Namespace
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from totemd.admin.given_files import read_given
from totemd.admin.service_files import AppliedServices, apply_services, export_services
from totemd.cli.services.changing import summary_lines, wait_of
from totemd.cli.services.defining import preview_lines
from totemd.cli.services.showing import open_session
from totemd.ha.admin.file_plan import ServiceAction, ServiceDifference, ServiceEffect
from totemd.ha.admin.preview import Preview
from totemd.ha.service_file.reading import FILE_BYTES_MAX
from totemd.naming import abbreviated
from totemd.presentation.terminal.command import print_result
from totemd.presentation.terminal.command_line import EXIT_OK
from totemd.presentation.terminal.operations import call, print_outcome

_EFFECTS: Final = {
    ServiceEffect.NONE: "keeps running on {node}",
    ServiceEffect.START: "starts",
    ServiceEffect.ADOPT: "already runs on {node}",
    ServiceEffect.RESTART: "restarts on {node}",
    ServiceEffect.MOVE: "moves away from {node}",
    ServiceEffect.MAY_MOVE: "leaves {node} if the followed check fails there",
    ServiceEffect.STOP: "stops on {node}",
}


def export(arguments: Namespace) -> int:
    """Run `totemctl service export`."""
    with open_session(arguments) as session:
        exported = export_services(session)
    print_result(arguments, exported.toml.removesuffix("\n"), toml=exported.toml, warnings=session.warnings)
    return EXIT_OK


def apply(arguments: Namespace) -> int:
    """Run `totemctl service apply`."""

    def show(differences: Sequence[ServiceDifference], previews: Mapping[str, Preview]) -> None:
        if arguments.json:
            return
        for difference in differences:
            print(*_difference_lines(difference, previews.get(difference.name)), "", sep="\n", flush=True)

    body = read_given(arguments.file, FILE_BYTES_MAX)
    source = "standard input" if arguments.file == "-" else arguments.file
    with open_session(arguments) as session:
        done = call(apply_services, session, arguments, body=body, source=source, wait_s=wait_of(arguments), show=show)
    return print_outcome(arguments, session, done, "\n".join(_result_lines(arguments, done)))


def _difference_lines(difference: ServiceDifference, preview: Preview | None) -> Iterator[str]:
    effect = _EFFECTS[difference.effect].format(node=difference.node)
    if difference.effect is ServiceEffect.NONE and not difference.node:
        effect = "is not running"
    yield f"{difference.action.capitalize()} {difference.name}, which {effect}:"
    for setting in difference.settings:
        for sign, value in (("-", setting.old), ("+", setting.new)):
            if value is not None:
                yield from (f"  {sign} {line}" for line in f"{setting.key} = {value}".split("\n"))
    if preview:
        yield from (f"  {line}" for line in preview_lines(preview))


def _result_lines(arguments: Namespace, done: AppliedServices) -> Iterator[str]:
    if done.unlisted:
        yield f"Not in the file, and kept without --prune: {abbreviated(done.unlisted)}"
    if not done.changed:
        yield "Nothing changed: the services already have these settings."
        return
    if arguments.dry_run:
        yield "Dry run: nothing was changed."
        return
    if not arguments.no_wait:
        names = {difference.name for difference in done.differences}
        yield from summary_lines([service for service in done.overview.services if service.name in names])
    actions = [difference.action for difference in done.differences]
    added = actions.count(ServiceAction.ADD)
    changed = actions.count(ServiceAction.CHANGE)
    removed = actions.count(ServiceAction.REMOVE)
    yield f"Applied: {added} added, {changed} changed, {removed} removed."
