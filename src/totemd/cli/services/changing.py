"""The commands that change highly available services, and wait until the nodes have carried the change out."""

import sys
from argparse import Namespace
from collections.abc import Sequence
from shlex import quote
from typing import Final

from totemd.admin import services
from totemd.admin.operation import Operation
from totemd.admin.services import ServiceChange
from totemd.cli.services.parsers import TIMEOUT_S
from totemd.cli.services.showing import open_session
from totemd.ha.admin.moves import MoveMethod
from totemd.ha.admin.preview import warning_lines
from totemd.ha.admin.requests import find_service, summary
from totemd.ha.forecast.results import Event
from totemd.ha.status import ServiceStatus, by_text
from totemd.naming import NAMES_MAX
from totemd.ownership.states import State
from totemd.presentation.forecast import forecast_lines
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import CommandError, ask_yes_no, print_result
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK, WrongUsage
from totemd.presentation.terminal.interrupted import report_interrupt
from totemd.presentation.terminal.operations import call
from totemd.record import replace
lazy from totemd.admin.disasters import lost_disk

_DRY_RUN: Final = "Dry run: nothing was changed."


def change(arguments: Namespace) -> int:
    """Run a command whose parser names its operation, such as `totemctl service start`."""
    return _run(arguments, getattr(services, arguments.operation))


def move(arguments: Namespace) -> int:
    """Run `totemctl service move`."""
    if arguments.cancel and arguments.node is not None:
        raise WrongUsage("--cancel takes no NODE")
    return _move(arguments, services.move_service, services.cancel_move, f"service move {quote(arguments.name)}")


def drain(arguments: Namespace) -> int:
    """Run `totemctl node drain`."""
    if arguments.as_failure:
        return _forecast_failure(arguments)
    return _move(arguments, services.drain_node, services.undrain_node, f"node drain {quote(arguments.node)}")


def _forecast_failure(arguments: Namespace) -> int:
    if not arguments.dry_run:
        raise WrongUsage("--as-failure needs --dry-run")
    if arguments.live or arguments.save or arguments.cancel:
        raise WrongUsage("--as-failure cannot be combined with --live, --save or --cancel")
    with open_session(arguments) as session:
        view = session.services.view_for_forecast()
        forecast = services.forecast_in(view, arguments.node, Event.FAILURE)
    affected = tuple(row.name for row in forecast.services)
    done = ServiceChange(False, services.bounded_overview(view, affected), affected=affected, forecast=forecast)
    lines = [f"If {forecast.name} fails now:", *(f"  {line}" for line in forecast_lines(forecast)), _DRY_RUN]
    return print_change(arguments, done, "\n".join(lines))


def rebalance(arguments: Namespace) -> int:
    """Run `totemctl service rebalance`."""
    if arguments.dry_run:
        return _rehearse(arguments, services.rebalance_services)
    with report_interrupt(arguments, lambda: "the moves that were requested go on"):
        return _run(arguments, services.rebalance_services)


def _move(
    arguments: Namespace, begin: Operation[..., ServiceChange], cancel: Operation[..., ServiceChange], command: str
) -> int:
    if arguments.cancel:
        if arguments.live or arguments.save or arguments.dry_run:
            raise WrongUsage("--cancel cannot be combined with --live, --save or --dry-run")
        return _run(arguments, cancel)
    if arguments.dry_run:
        return _rehearse(arguments, begin)
    hint = f"a move that was requested goes on. To cancel a live migration: totemctl {command} --cancel"
    with report_interrupt(arguments, lambda: hint):
        return _run(arguments, begin)


def _rehearse(arguments: Namespace, operation: Operation[..., ServiceChange]) -> int:
    with open_session(arguments) as session:
        done = call(operation, session, arguments)
    lines = [planned.text for planned in done.plan] or ["No move would begin."]
    print_change(arguments, done, "\n".join([*lines, _DRY_RUN]))
    return EXIT_ERROR if any(planned.method is MoveMethod.REFUSED for planned in done.plan) else EXIT_OK


def maintenance(arguments: Namespace) -> int:
    """Run `totemctl service maintenance`."""
    on = arguments.mode == "on"
    if arguments.name is None:
        return _run(arguments, services.begin_maintenance if on else services.end_maintenance)
    return _run(arguments, services.begin_service_maintenance if on else services.end_service_maintenance)


def acknowledge(arguments: Namespace) -> int:
    """Run `totemctl service acknowledge`."""
    name = arguments.name
    with open_session(arguments) as session:
        done = services.acknowledge_warnings(session, name, tuple(arguments.ids), arguments.undo)
    lines = [f"On {line}" for one in done.overview.services if one.name == name for line in warning_lines(one.nodes)]
    return print_change(arguments, replace(done, advice="\n".join(lines) or f"{name} has no warnings."))


def takeover(arguments: Namespace) -> int:
    """Run `totemctl service takeover`."""
    with open_session(arguments) as session:
        view = session.services.view()
    # A service whose definition was deleted may still have an owner.
    held = view.held(arguments.name)
    if held is None:
        find_service(view, arguments.name)
        return _run(arguments, services.take_over_service, nodeid=0)
    node = view.label(held.owner.nodeid)
    risk = (
        f"if {arguments.name} still runs on {node}, a takeover makes it run on two nodes, which can destroy shared data"
    )
    if not (arguments.yes or ask_yes_no(f"Warning: {risk}. Is {node} powered off? [y/N] ")):
        raise CommandError(f"nothing was changed: {risk}. Make sure that {node} is off, then add --yes")
    return _run(arguments, services.take_over_service, nodeid=held.owner.nodeid)


def accept_data_loss(arguments: Namespace) -> int:
    """Run `totemctl service accept-data-loss`."""
    with open_session(arguments) as session:
        done = lost_disk.accept_data_loss(session, arguments.name, arguments.yes)
    needs_yes = done.losses and not done.changed
    advice = " If the other disk is lost for good, add --yes." if needs_yes else ""
    print_result(arguments, f"{done}{advice}", **jsonable(done))
    return EXIT_ERROR if needs_yes else EXIT_OK


def _run(arguments: Namespace, operation: Operation[..., ServiceChange], **further: object) -> int:
    with open_session(arguments) as session:
        # As in argparse, identity tells the default from an equal value that was typed.
        session.is_patient = arguments.timeout is TIMEOUT_S
        return print_change(arguments, call(operation, session, arguments, wait_s=wait_of(arguments), **further))


def wait_of(arguments: Namespace) -> float:
    """Return the `wait_s` of an operation. With `--timeout 0`, it still looks once whether the change is complete."""
    return 0.0 if arguments.no_wait else max(float(arguments.timeout), sys.float_info.min)


def summary_lines(statuses: Sequence[ServiceStatus]) -> list[str]:
    """Return a line for each service. Many that run or are stopped share a line."""
    if len(statuses) <= NAMES_MAX:
        return [summary(service) for service in statuses]
    settled = (State.RUNNING, State.STOPPED)
    lines = by_text((service.name, service.state) for service in statuses if service.state in settled)
    return lines + [summary(service) for service in statuses if service.state not in settled]


def _is_told(outcome: str, summaries: Sequence[str]) -> bool:
    name, _, clause = outcome.partition(": ")
    return any(line.startswith(f"{name} ") and clause in line for line in summaries)


def print_change(arguments: Namespace, done: ServiceChange, text: str = "") -> int:
    """Print the state of the services that a change affects, or `text`. With --no-wait, say that it was submitted."""
    affected = set(done.affected)
    overview = replace(done.overview, services=tuple(s for s in done.overview.services if s.name in affected))
    summaries = summary_lines(overview.services)
    outcomes = [outcome for outcome in done.outcomes if not _is_told(outcome, summaries)]
    state = "\n".join(filter(None, [done.advice, *summaries, *outcomes]))
    if not done.changed:
        state = f"Nothing changed. {state}"
    elif arguments.no_wait:
        state = "The request was submitted. `totemctl service status` shows its progress."
    facts = {
        "changed": done.changed,
        "preview": done.preview,
        "warnings": done.warnings,
        "plan": done.plan,
        "outcomes": done.outcomes,
        "forecast": done.forecast,
    }
    print_result(arguments, text or state, **jsonable(overview), **facts)
    return EXIT_OK
