"""`totemctl guest console` and `totemctl guest monitor`."""

import os
import signal
import sys
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from importlib import import_module
from pathlib import Path
from typing import Final

from totemd.errors import OperatorError, printable_lines
from totemd.ha.admin.requests import summary
from totemd.ha.core.model.definitions import QEMU_UNIT
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu import console, monitor, runtime
from totemd.host.paths import path_exists
from totemd.naming import abbreviated
from totemd.presentation.terminal.command import print_json
from totemd.presentation.terminal.command_line import EXIT_OK, WrongUsage
from totemd.presentation.terminal.operations import local_session
from totemd.presentation.terminal.terminfo import use_host_terminfo

LINE_MAX: Final = 1024 * 1024
_LEAVING: Final = ("q", "quit", "exit")
"""QEMU's own `quit` would cut the guest's power."""


class NotHere(OperatorError):
    """The guest does not run on this node."""

    exit_status = 3


def attach_console(arguments: Namespace) -> int:
    """Run `totemctl guest console`."""
    if arguments.json:
        raise WrongUsage("a console has no output in JSON; leave out --json")
    name = arguments.name
    directory = _locate(arguments)
    path = console.find_socket(name, directory, runtime.read_started(directory).settings.command)
    is_terminal = sys.stdin.isatty()
    with ExitStack() as stack:
        connection = stack.enter_context(console.connected(directory, path))
        if is_terminal:
            print(f"Attached to the console of {name}. Press {console.ESCAPE_KEY} to leave.", file=sys.stderr)
            stack.callback(print, file=sys.stderr)
            _treat_as_interrupt(stack)
            stack.enter_context(console.raw_terminal())
        has_left = console.relay(connection, is_terminal=is_terminal)
    if not has_left:
        raise OperatorError(f"the console has closed, because {name} has stopped or moved to another node")
    return EXIT_OK


def use_monitor(arguments: Namespace) -> int:
    """Run `totemctl guest monitor`."""
    line = " ".join(arguments.command).strip()
    if line.startswith("-"):
        raise WrongUsage(f"put {line.split()[0]} before the guest's name")
    if arguments.wait and not monitor.is_qmp(line):
        raise WrongUsage('--wait needs a command in JSON, such as {"execute": "blockdev-backup", "arguments": {...}}')
    directory = _locate(arguments)
    if arguments.wait:
        with ExitStack() as stack:
            _treat_as_interrupt(stack)
            _show(arguments, monitor.run_job(directory, line))
    elif line:
        _show(arguments, monitor.execute(directory, line))
    elif sys.stdin.isatty():
        _prompt(arguments, directory)
    else:
        for line in filter(None, _given_lines()):
            if line in _LEAVING:
                break
            _show(arguments, monitor.execute(directory, line))
    return EXIT_OK


def _given_lines() -> Iterator[str]:
    while line := sys.stdin.readline(LINE_MAX + 1):
        if len(line) > LINE_MAX:
            raise OperatorError(f"the command is too long: a line can have at most {LINE_MAX} characters")
        yield line.strip()


def _treat_as_interrupt(stack: ExitStack) -> None:
    """Also clean up after `kill`, `timeout` or a lost terminal."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, signal.default_int_handler)
            stack.callback(signal.signal, number, signal.SIG_DFL)


def _show(arguments: Namespace, answer: monitor.Answer) -> None:
    if answer.is_refusal:
        raise OperatorError(f"QEMU refuses: {printable_lines(answer.text.removeprefix('Error: '))}")
    if arguments.json:
        print_json({"result": answer.result})
    elif answer.text:
        print(printable_lines(answer.text), flush=True)


def _prompt(arguments: Namespace, directory: Path) -> None:
    use_host_terminfo()
    # This gives `input` line editing and a history.
    with suppress(ImportError):
        import_module("readline")
    print(f"This is the monitor of {arguments.name}. Type `help` for its commands. Press Ctrl-D to leave.")
    while True:
        try:
            line = input("(qemu) ").strip()
            if line in _LEAVING:
                return
            if line:
                _show(arguments, monitor.execute(directory, line))
        except EOFError:
            print()
            return
        except KeyboardInterrupt:
            print()
        except (OperatorError, OSError) as error:
            if not path_exists(directory):
                _locate(arguments)
            print(printable_lines(str(error)), file=sys.stderr)


def _locate(arguments: Namespace) -> Path:
    """Return the runtime directory of a guest that runs here. That needs neither the daemon nor the store."""
    name: str = arguments.name
    definition.check_name(name)
    if os.geteuid():
        raise OperatorError("only root may reach a guest's console or monitor")
    directory = runtime.DIRECTORIES / name
    if runtime.read_pid(directory):
        return directory
    with local_session(arguments) as session:
        view = session.services.view()
    services = {
        match[1]: service
        for service, settings in view.snapshot.definitions.items()
        for match in filter(None, map(QEMU_UNIT.fullmatch, settings.resources.units))
    }
    if name not in services:
        known = abbreviated(sorted(services)) or "none"
        raise OperatorError(f"no service has the unit ha-qemu@{name}.service; known guests: {known}")
    service = view.service(services[name])
    advice = f". Run this command on {service.node}" if service.nodeid not in (None, 0, view.ring.nodeid) else ""
    raise NotHere(f"{name} does not run on this node: the service {summary(service).rstrip('.')}{advice}")
