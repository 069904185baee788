"""The commands that change highly available services, and wait until the nodes have carried the change out."""

import shlex
from argparse import Namespace
from collections.abc import Callable, Sequence

from totemd.cli.services.showing import open_admin, warn, warning_lines
from totemd.client.errors import Refused
from totemd.ha.admin import Admin, Operation, find_service, summary
from totemd.ha.core.service import FAILBACK_S
from totemd.ha.status import View
from totemd.ids import NodeId
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import CommandError, Reminder, ask_yes_no, find_node, print_result
from totemd.presentation.terminal.command_line import EXIT_OK
from totemd.record import replace


def start(arguments: Namespace) -> int:
    """Run `totemctl service start`."""
    with open_admin(arguments) as admin:
        finish(arguments, admin, admin.start(arguments.name), [arguments.name])
    return EXIT_OK


def restart(arguments: Namespace) -> int:
    """Run `totemctl service restart`."""
    with open_admin(arguments) as admin:
        finish(arguments, admin, admin.restart(arguments.name), [arguments.name])
    return EXIT_OK


def acknowledge(arguments: Namespace) -> int:
    """Run `totemctl service acknowledge`."""
    name = arguments.name
    with open_admin(arguments) as admin:
        operation = admin.acknowledge(name, arguments.ids, undo=arguments.undo)
        lines = [f"On {line}" for line in warning_lines(find_service(admin.view(), name).nodes)]
        finish(arguments, admin, operation, [name], *(lines or [f"{name} has no warnings."]))
    return EXIT_OK


def stop(arguments: Namespace) -> int:
    """Run `totemctl service stop`."""
    with open_admin(arguments) as admin:
        finish(arguments, admin, admin.stop(arguments.name), [arguments.name])
    return EXIT_OK


def move(arguments: Namespace) -> int:
    """Run `totemctl service move`."""
    name = arguments.name
    with open_admin(arguments) as admin:
        nodeid = 0 if arguments.node is None else find_node(admin.view().nodes, arguments.node).nodeid
        view = finish(arguments, admin, admin.move(name, nodeid), [name])
    found = view.snapshot.definitions.get(name)
    if found and found.failback and found.target not in (0, *found.prefer[:1]) and not arguments.json:
        warn(
            f"service {name} has failback enabled, so it will move to a more preferred node "
            f"once that node has been available for {FAILBACK_S:g} s"
        )
    return EXIT_OK


def remove(arguments: Namespace) -> int:
    """Run `totemctl service remove`."""
    name = arguments.name
    with open_admin(arguments) as admin:
        if definition := admin.view().snapshot.definitions.get(name):
            try:
                _wait(arguments, admin, admin.stop(name))
            except Refused as error:
                error.message = f"{name} was not removed, because it must stop first: {error.message}"
                raise
        removal = admin.remove(name)
        text = f"Removed service {name}." if removal.changed else f"There is no service {name!r}."
        if definition and (units := definition.resources.units):
            text += (
                f"\nIts units stay stopped. To run them by hand, on one node: systemctl start {shlex.join(units)}"
                "\nUnits that are enabled will start at boot again, on every node."
            )
        finish(arguments, admin, removal, [], text)
    return EXIT_OK


def takeover(arguments: Namespace) -> int:
    """Run `totemctl service takeover`."""
    with open_admin(arguments) as admin:
        view = admin.view()
        service = find_service(view, arguments.name)
        risk = (
            f"if {service.name} still runs on {service.node}, "
            "a takeover makes it run on two nodes, which can destroy shared data"
        )
        question = f"Warning: {risk}. Is {service.node} powered off? [y/N] "
        if service.nodeid and not (arguments.yes or ask_yes_no(question)):
            raise CommandError(f"nothing was changed: {risk}. Make sure that {service.node} is off, then add --yes")
        finish(arguments, admin, admin.takeover(service.name, service.nodeid or 0), [service.name])
    return EXIT_OK


def maintenance(arguments: Namespace) -> int:
    """Run `totemctl service maintenance`."""
    with open_admin(arguments) as admin:
        name, on = arguments.name, arguments.mode == "on"
        operation, view = admin.maintenance(name, on=on), admin.view()
        names, scope = (view.names, "") if name is None else ([name], f" for {name}")
        finish(arguments, admin, operation, names, f"Maintenance is {arguments.mode}{scope}.")
    for one in () if on or arguments.json else filter(view.in_maintenance, names):
        command = "totemctl service maintenance off" + ("" if name else f" {one}")
        warn(f"{one} stays in maintenance until `{command}`")
    return EXIT_OK


def drain(arguments: Namespace) -> int:
    """Run `totemctl cluster drain`."""
    return _change_node(arguments, Admin.drain, "is drained until `totemctl cluster undrain`")


def undrain(arguments: Namespace) -> int:
    """Run `totemctl cluster undrain`."""
    return _change_node(arguments, Admin.undrain, "may run services")


def _change_node(arguments: Namespace, change: Callable[[Admin, NodeId], Operation], result: str) -> int:
    with open_admin(arguments) as admin:
        view = admin.view()
        nodeid = find_node(view.nodes, arguments.node).nodeid
        finish(arguments, admin, change(admin, nodeid), view.owned_by(nodeid), f"{view.label(nodeid)} {result}.")
    return EXIT_OK


def _wait(arguments: Namespace, admin: Admin, operation: Operation) -> View:
    return admin.wait(operation, arguments.timeout, (lambda _: None) if arguments.json else Reminder())


def finish(arguments: Namespace, admin: Admin, operation: Operation, names: Sequence[str], *lines: str) -> View:
    """Wait for an operation on highly available services to finish, then print the state of the services in `names`.

    With --no-wait, only report that the request was submitted.
    """
    view = admin.view() if arguments.no_wait else _wait(arguments, admin, operation)
    overview = view.overview()
    overview = replace(overview, services=tuple(one for one in overview.services if one.name in names))
    text = "\n".join([*lines, *map(summary, overview.services)])
    if not operation.changed:
        text = f"Nothing changed. {text}"
    elif arguments.no_wait:
        text = "The request was submitted. `totemctl service status` shows its progress."
    print_result(arguments, text, **jsonable(overview), changed=operation.changed, preview=operation.preview)
    return view
