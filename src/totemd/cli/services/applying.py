"""`totemctl service export`, `apply`, `diff` and `rename`."""

import os
from argparse import Namespace
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from totemd.admin.errors import CommandError
from totemd.admin.given_files import read_given
from totemd.admin.service_files import AppliedServices, apply_services, export_services, rename_service
from totemd.cli.services.changing import summary_lines, wait_of
from totemd.cli.services.defining import preview_lines
from totemd.cli.services.showing import open_session
from totemd.ha.admin.differences import ServiceAction, ServiceDifference, ServiceEffect
from totemd.ha.admin.preview import Preview
from totemd.ha.service_file.reading import FILE_BYTES_MAX
from totemd.ha.status import by_text
from totemd.naming import abbreviated
from totemd.presentation.terminal.command import print_result
from totemd.presentation.terminal.command_line import EXIT_OK, WrongUsage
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
_EFFECTS_WITHOUT_NODE: Final = {
    ServiceEffect.NONE: "is not running",
    ServiceEffect.RESTART: "starts again",
    ServiceEffect.STOP: "is not running",
}


def export(arguments: Namespace) -> int:
    """Run `totemctl service export`."""
    with open_session(arguments) as session:
        exported = export_services(session, arguments.name, arguments.stale)
    print_result(arguments, exported.toml.removesuffix("\n"), toml=exported.toml, warnings=session.warnings)
    return EXIT_OK


def apply(arguments: Namespace) -> int:
    """Run `totemctl service apply` or `diff`."""
    given = [*arguments.paths, *arguments.named_paths]
    if not given:
        raise WrongUsage("name a file or a directory, or - for standard input")
    options = {
        "body": b"",
        "files": _read_all(given),
        "source": abbreviated(map(_label, dict.fromkeys(given))),
        "wait_s": wait_of(arguments),
        "show": partial(_show, arguments),
        "acknowledge": ",".join(arguments.acknowledge),
    }
    with open_session(arguments) as session:
        done = call(apply_services, session, arguments, **options)
    lines = list(_result_lines(arguments, done))
    if arguments.dry_run and done.changed:
        lines.append(f"To apply exactly this plan, add --plan {done.plan}")
    return print_outcome(arguments, session, done, "\n".join(lines))


def rename(arguments: Namespace) -> int:
    """Run `totemctl service rename`."""
    options = {"wait_s": wait_of(arguments), "show": partial(_show, arguments)}
    with open_session(arguments) as session:
        done = call(rename_service, session, arguments, acknowledge=",".join(arguments.acknowledge), **options)
    return print_outcome(arguments, session, done, "\n".join(_result_lines(arguments, done)))


def _label(path: str) -> str:
    return "standard input" if path == "-" else path


def _read_all(given: Sequence[str]) -> dict[str, bytes]:
    contents = {}
    size = 0
    for path in dict.fromkeys(path for argument in given for path in _files_in(argument)):
        data = read_given(path, FILE_BYTES_MAX)
        contents[_label(path)] = data
        size += len(data)
        if size > FILE_BYTES_MAX:
            raise CommandError(f"the files are too large: together they have over {FILE_BYTES_MAX} bytes", "invalid")
    return contents


def _files_in(path: str) -> list[str]:
    """Return the path of a file, or the TOML files of a directory. Editors keep their lock files as hidden ones."""
    if path == "-" or not os.path.isdir(path):
        return [path]
    try:
        names = sorted(os.listdir(path))
    except OSError as error:
        raise CommandError(f"cannot read {path}: {error.strerror}", "not_exist") from None
    names = [name for name in names if name.lower().endswith(".toml") and not name.startswith(".")]
    if not names:
        raise CommandError(f"the directory {path} has no file whose name ends in .toml", "not_exist")
    return [os.path.join(path, name) for name in names]


def _show(arguments: Namespace, differences: Sequence[ServiceDifference], previews: Mapping[str, Preview]) -> None:
    if arguments.json:
        return
    givers = {handover.giver for difference in differences for handover in difference.takes}
    for difference in differences:
        preview = previews.get(difference.name)
        lines = [_headline(difference, preview, is_giver=difference.name in givers)]
        if arguments.dry_run or arguments.details:
            lines += _setting_lines(difference)
        if arguments.details and preview:
            lines += preview_lines(preview)
        print("\n  ".join(lines), flush=True)


def _headline(difference: ServiceDifference, preview: Preview | None, *, is_giver: bool) -> str:
    effect = _EFFECTS[difference.effect].format(node=difference.node)
    if not difference.node:
        effect = _EFFECTS_WITHOUT_NODE.get(difference.effect, effect)
    elif is_giver and difference.effect is ServiceEffect.RESTART:
        effect = f"stops on {difference.node} and starts again"
    if difference.action is ServiceAction.ADD and difference.effect is ServiceEffect.NONE:
        effect = "stays stopped"
    line = f"{difference.action.capitalize()} {difference.name}, which {effect}"
    if remarks := "; ".join(_remarks(difference, preview)):
        return f"{line}: {remarks}"
    return line


def _remarks(difference: ServiceDifference, preview: Preview | None) -> Iterator[str]:
    if difference.action is ServiceAction.CHANGE and difference.settings:
        yield ", ".join(setting.key for setting in difference.settings)
    for giver in dict.fromkeys(handover.giver for handover in difference.takes):
        parts = [handover.part for handover in difference.takes if handover.giver == giver]
        yield f"takes {', '.join(parts)} from {giver}"
    if difference.stopped_payloads:
        yield f"stops {', '.join(difference.stopped_payloads)}"
    nodes = preview.nodes if preview else ()
    for text in by_text((node.name, ", ".join(node.stops + node.stopped_payloads)) for node in nodes):
        yield f"stops on {text}"


def _setting_lines(difference: ServiceDifference) -> Iterator[str]:
    for setting in difference.settings:
        for sign, value in (("-", setting.old), ("+", setting.new)):
            if value is not None:
                yield from (f"{sign} {line}" for line in f"{setting.key} = {value}".split("\n"))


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
