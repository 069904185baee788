"""`totemctl service add` and `set`."""

from argparse import Namespace
from collections.abc import Callable, Iterator
from functools import partial

from totemd.admin.services import ServiceChange, put_service, set_service
from totemd.cli.services.changing import print_change, wait_of
from totemd.cli.services.showing import open_session, unit_lines
from totemd.documents import InvalidDocument
from totemd.ha.admin.preview import Preview
from totemd.ha.settings import DEFAULTS, Settings, with_implied
from totemd.ha.status import by_text
from totemd.presentation.terminal.command_line import WrongUsage


def add(arguments: Namespace) -> int:
    """Run `totemctl service add`."""
    if not (arguments.units or arguments.addresses):
        raise WrongUsage("a service needs at least one --unit or --address")
    if arguments.interface and not arguments.addresses:
        raise WrongUsage("--interface needs --address")
    return _define(arguments, partial(put_service, replaces=arguments.replace), dict.fromkeys(DEFAULTS))


def set_(arguments: Namespace) -> int:
    """Run `totemctl service set`."""
    cleared = dict.fromkeys(arguments.cleared)
    given = {key for key in DEFAULTS if getattr(arguments, key) is not None}
    if not (given or cleared or arguments.acknowledge):
        raise WrongUsage("name at least one setting to change, such as --prefer NODES")
    if given & cleared.keys():
        raise WrongUsage("a setting cannot be both given and cleared")
    return _define(arguments, set_service, cleared)


def _define(arguments: Namespace, operation: Callable[..., ServiceChange], base: Settings) -> int:
    def show(preview: Preview) -> None:
        for line in () if arguments.json else preview_lines(preview):
            print(line, flush=True)

    name, dry_run = arguments.name, arguments.dry_run
    given = {key: value for key in DEFAULTS if (value := getattr(arguments, key)) is not None}
    try:
        settings = with_implied({**base, **given})
    except InvalidDocument as error:
        raise WrongUsage(str(error)) from None
    with open_session(arguments) as session:
        options = {"force": arguments.force, "dry_run": dry_run, "wait_s": wait_of(arguments), "show": show}
        done = operation(session, name, settings, acknowledge=",".join(arguments.acknowledge), **options)
    text = "Dry run: nothing was changed." if done.changed else f"{name} already has these settings."
    return print_change(arguments, done, text if dry_run else "")


def preview_lines(preview: Preview) -> Iterator[str]:
    """Say what the nodes expect of a definition."""
    yield from (f"Manages on {line}" for line in unit_lines(preview.nodes))
    if preview.addresses:
        yield f"Adds on the owner: {', '.join(preview.addresses)}"
    for node in preview.nodes:
        if node.nodeid == preview.adopt:
            yield f"Keeps running on {node.name}, without a restart"
    for line in by_text((node.name, ", ".join(node.stops + node.stopped_payloads)) for node in preview.nodes):
        yield f"Stops on {line}"
    yield preview.failover
    yield from preview.failed_check
