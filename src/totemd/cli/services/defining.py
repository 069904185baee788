"""`totemctl service add` and `set`."""

from argparse import Namespace
from collections.abc import Iterator
from typing import Any

from totemd.cli.services.changing import finish
from totemd.cli.services.showing import open_admin, unit_lines, warn, warning_lines
from totemd.ha.admin import Proposal, find_service
from totemd.ha.admin.preview import Preview
from totemd.ha.admin.settings import DEFAULTS
from totemd.ha.status import View, by_text, failure_logs
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import Reminder, find_node, print_result
from totemd.presentation.terminal.command_line import EXIT_OK, WrongUsage
from totemd.record import replace


def add(arguments: Namespace) -> int:
    """Run `totemctl service add`."""
    if not (arguments.units or arguments.addresses):
        raise WrongUsage("a service needs at least one --unit or --address")
    if arguments.interface and not arguments.addresses:
        raise WrongUsage("--interface needs --address")
    return _define(arguments, Proposal(arguments.name, DEFAULTS, replaces=arguments.replace))


def set_(arguments: Namespace) -> int:
    """Run `totemctl service set`."""
    cleared = {key: DEFAULTS[key] for key in arguments.cleared}
    given = {key for key in DEFAULTS if getattr(arguments, key) is not None}
    if not (given or cleared):
        raise WrongUsage("name at least one setting to change, such as --prefer NODES")
    if given & cleared.keys():
        raise WrongUsage("a setting cannot be both given and cleared")
    return _define(arguments, Proposal(arguments.name, cleared, creates=False, replaces=True))


def _given(arguments: Namespace, view: View) -> Iterator[tuple[str, Any]]:
    for key in DEFAULTS:
        value = getattr(arguments, key)
        if value is None:
            continue
        if key in ("units", "shared"):
            value = [unit if "." in unit else f"{unit}.service" for unit in value]
        elif key in ("prefer", "allow"):
            words = (word.strip() for one in value for word in one.split(","))
            nodeids = dict.fromkeys(find_node(view.nodes, word).nodeid for word in words)
            value = sorted(nodeids) if key == "allow" else list(nodeids)
        yield key, tuple(value) if isinstance(value, list) else value


def _define(arguments: Namespace, base: Proposal) -> int:
    name, warned = base.name, set[str]()

    def warn_once(texts: Iterator[str]) -> None:
        for text in texts:
            if text not in warned:
                warned.add(text)
                warn(text)

    def show(preview: Preview) -> None:
        for line in _effects(preview):
            print(line, flush=True)
        warn_once(_preview_warnings(name, preview, forced=arguments.force))

    with open_admin(arguments) as admin:
        settings = {**base.settings, **dict(_given(arguments, admin.view()))}
        proposal = replace(base, settings=settings, force=arguments.force, dry_run=arguments.dry_run)
        operation = admin.define(proposal) if arguments.json else admin.define(proposal, show, Reminder())
        if arguments.dry_run:
            text = "Dry run: nothing was changed." if operation.changed else f"{name} already has these settings."
            overview = admin.overview()
            overview = replace(overview, services=tuple(one for one in overview.services if one.name == name))
            print_result(arguments, text, **jsonable(overview), changed=operation.changed, preview=operation.preview)
            return EXIT_OK
        view = finish(arguments, admin, operation, [name])
        if not arguments.json:
            warn_once(_final_warnings(view, name, waited=not arguments.no_wait))
    return EXIT_OK


def _effects(preview: Preview) -> Iterator[str]:
    yield from (f"Manages on {line}" for line in unit_lines(preview.nodes))
    if preview.addresses:
        yield f"Adds on the owner: {', '.join(preview.addresses)}"
    for node in preview.nodes:
        if node.nodeid == preview.adopt:
            yield f"Keeps running on {node.name}, without a restart"
    yield from (f"Stops on {line}" for line in by_text((node.name, ", ".join(node.stops)) for node in preview.nodes))


def _preview_warnings(name: str, preview: Preview, *, forced: bool) -> Iterator[str]:
    allowed = [node for node in preview.nodes if node.allowed]
    yield from (f"not checked on {line}" for line in by_text((node.name, node.unchecked) for node in preview.nodes))
    if forced or not preview.refusals:
        yield from (f"despite this: {text}" for text in preview.refusals)
        yield from (f"{node.name} cannot run {name}: {node.problem}" for node in allowed if node.problem)
        yield from (f"on {line}" for line in warning_lines(allowed, acknowledged=False))


def _final_warnings(view: View, name: str, *, waited: bool) -> Iterator[str]:
    service = find_service(view, name)
    allow = service.definition.allow if service.definition else ()
    allowed = [node for node in service.nodes if waited and (not allow or node.nodeid in allow)]
    for node in allowed:
        if node.problem:
            yield "\n".join([f"{node.name} cannot run {name}: {node.problem}", *failure_logs([node])])
    yield from (f"on {line}" for line in warning_lines(allowed, acknowledged=False))
    if cause := service.no_takeover if waited else view.ring.quorum_overlap:
        yield f"no automatic takeover because {cause}"
