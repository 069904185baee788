"""Implementation of the `totemctl alerts` commands."""

import signal
import sys
from argparse import Namespace
from collections.abc import Mapping
from typing import Any

import trio

from totemd.alerts import handing
from totemd.alerts.document import trial
from totemd.alerts.programs import Outcome, programs, told
from totemd.cli.command import CommandError, connect, names_of, print_json
from totemd.cli.command_line import EXIT_ERROR, EXIT_OK
from totemd.client.errors import CannotConnect, Refused
from totemd.errors import printable


def alerts(arguments: Namespace) -> int:
    """Run `totemctl alerts`, which lists the alert handlers."""
    found = programs(arguments.directory)
    if arguments.json:
        print_json({"directory": str(arguments.directory), "programs": found})
    elif not found:
        print(f"No alert handlers in {arguments.directory}: alerts are not delivered. See totemctl alerts --help.")
    else:
        for program in found:
            state = f"not run: {program.problem}" if program.problem else "enabled"
            print(f"{printable(program.name):<20} {printable(state)}")
    return EXIT_ERROR if any(program.problem for program in found) else EXIT_OK


def test(arguments: Namespace) -> int:
    """Run `totemctl alerts test`."""
    try:
        with connect(arguments) as client:
            alert = trial(client.welcome.cluster_name, client.welcome.nodeid, names_of(client.nodes()))
    except (CannotConnect, Refused):
        # Handlers can be tested without a cluster.
        alert = trial("", 0, {})
    outcomes = trio.run(_deliver, arguments, alert, arguments.program)
    if arguments.json:
        print_json({"outcomes": outcomes})
    else:
        for line in told(outcomes):
            print(line)
        if not outcomes:
            raise CommandError("no alert handler can be run: see totemctl alerts")
    return EXIT_ERROR if not outcomes or any(outcome.problem for outcome in outcomes) else EXIT_OK


def run(arguments: Namespace) -> int:
    """Run `totemctl alerts run`: read an alert from standard input, run the handlers and print their results."""
    request = sys.stdin.buffer.read(handing.SIZE_MAX)
    sys.stdout.buffer.write(trio.run(handing.run, request, arguments.directory))
    return EXIT_OK


def follow(arguments: Namespace) -> int:
    """Run `totemctl alerts follow`: monitor the cluster and pass alerts to the handlers until SIGTERM or Ctrl-C."""
    from totemd.alerts.following import Follower
    from totemd.host.service_manager import keep_informed, notify_service_manager

    async def hand_over(alert: Mapping[str, Any]) -> tuple[Outcome, ...]:
        return await _deliver(arguments, alert, None)

    follower = Follower(arguments.state_dir / "alerts.json", hand_over, _log)

    async def main() -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(follower.run, arguments.socket)
                nursery.start_soon(keep_informed, follower.summary)
                notify_service_manager("READY=1")
                async for _ in signals:
                    break
                notify_service_manager("STOPPING=1")
                nursery.cancel_scope.cancel()

    try:
        trio.run(main)
    except BaseExceptionGroup as group:
        raise _innermost(group) from None
    return EXIT_OK


async def _deliver(arguments: Namespace, alert: Mapping[str, Any], only: str | None) -> tuple[Outcome, ...]:
    if arguments.here:
        return await handing.run_here(alert, only, arguments.directory)
    return await handing.hand_over(alert, only, arguments.programs_socket)


def _innermost(error: BaseException) -> BaseException:
    """Return the first leaf exception of a nested exception group."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def _log(text: str) -> None:
    print(f"totemctl: {text}", file=sys.stderr, flush=True)
