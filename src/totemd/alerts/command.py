"""Implementation of the `totemctl alerts` commands."""

import signal
import sys
from argparse import Namespace
from collections.abc import Mapping
from typing import Any

import trio

from totemd.alerts import delivery
from totemd.alerts.document import sample_alert
from totemd.alerts.programs import Outcome, outcome_lines, programs
from totemd.client.errors import CannotConnect, Refused
from totemd.diagnosis.names import names_or_addresses
from totemd.errors import printable
from totemd.host.loop import run_trio
from totemd.presentation.terminal.command import CommandError, connect, print_json
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK
lazy from totemd.alerts.monitor import AlertMonitor
lazy from totemd.host.service_manager import notify_service_manager, send_watchdog_and_status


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
    """Run `totemctl alerts test`, which sends a test alert to the handlers and prints their results."""
    try:
        with connect(arguments) as client:
            alert = sample_alert(client.welcome.cluster_name, client.welcome.nodeid, names_or_addresses(client.nodes()))
    except CannotConnect, Refused:
        # Handlers can be tested without a cluster.
        alert = sample_alert("", 0, {})
    outcomes = run_trio(_deliver, arguments, alert, arguments.program)
    if arguments.json:
        print_json({"outcomes": outcomes})
    else:
        for line in outcome_lines(outcomes):
            print(line)
        if not outcomes:
            raise CommandError(
                "no alert handler can be run: see `totemctl alerts` for the installed handlers and their problems"
            )
    return EXIT_ERROR if not outcomes or any(outcome.problem for outcome in outcomes) else EXIT_OK


def run(arguments: Namespace) -> int:
    """Run `totemctl alerts run`: read an alert from standard input, run the handlers and print their results."""
    request = sys.stdin.buffer.read(delivery.SIZE_MAX)
    sys.stdout.buffer.write(run_trio(delivery.run, request, arguments.directory))
    return EXIT_OK


def follow(arguments: Namespace) -> int:
    """Run `totemctl alerts follow`: monitor the cluster and pass alerts to the handlers until SIGTERM or Ctrl-C."""

    async def hand_over(alert: Mapping[str, Any]) -> tuple[Outcome, ...]:
        return await _deliver(arguments, alert, None)

    follower = AlertMonitor(arguments.state_dir / "alerts.json", hand_over, _log)

    async def main() -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(follower.run, arguments.socket)
                nursery.start_soon(send_watchdog_and_status, follower.summary)
                notify_service_manager("READY=1")
                async for _ in signals:
                    break
                notify_service_manager("STOPPING=1")
                nursery.cancel_scope.cancel()

    try:
        run_trio(main)
    except BaseExceptionGroup as group:
        raise _innermost(group) from None
    return EXIT_OK


async def _deliver(arguments: Namespace, alert: Mapping[str, Any], only: str | None) -> tuple[Outcome, ...]:
    if arguments.here:
        return await delivery.run_here(alert, only, arguments.directory)
    return await delivery.hand_over(alert, only, arguments.programs_socket)


def _innermost(error: BaseException) -> BaseException:
    """Return the first leaf exception of a nested exception group."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def _log(text: str) -> None:
    print(f"totemctl: {text}", file=sys.stderr, flush=True)
