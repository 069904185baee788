"""`totemctl why`: explain what is wrong with the cluster and how to fix it or, if it is healthy, what changed last."""

from argparse import Namespace
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.admin.service_units import advice_for_unit
from totemd.cli.daemon import check_key, missing_address, state_dir_of
from totemd.cli.monitoring import health_state
from totemd.cli.monitoring.health_state import measured
from totemd.cli.monitoring.start_failure import cannot_start
from totemd.client.errors import CannotConnect
from totemd.client.records import HistoryEvent, decode_history_event
from totemd.diagnosis.explanation import Explanation
from totemd.diagnosis.health.registry import diagnose, evaluate
from totemd.diagnosis.names import names_of, with_names
from totemd.errors import BadPacket, MachineError, OperatorError
from totemd.host.configuration import read_configuration
from totemd.host.core_files import disable_core_dumps
from totemd.ipc.native.events import history_map
from totemd.limits import STATE_FILE_BYTES_MAX
from totemd.presentation.events import line
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import connect, print_json
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK
from totemd.record import replace

EVENTS: Final = health_state.EVENTS


def why(arguments: Namespace) -> int:
    """Run `totemctl why`."""
    found, names = _diagnose(arguments)
    _print_diagnosis(arguments, found, names)
    return EXIT_OK if names else EXIT_ERROR


def reason(arguments: Namespace) -> list[dict[str, object]]:
    """Return the diagnosis of `totemctl why` as a list of JSON objects, most important first."""
    return [jsonable(explanation) for explanation in _diagnose(arguments)[0]]


def _diagnose(arguments: Namespace) -> tuple[tuple[Explanation, ...], Mapping[int, str]]:
    """Diagnose the cluster for `totemctl why`, and return the findings and a map from node id to name.

    An unreachable daemon is reported as a finding, with an empty map.
    """
    try:
        with connect(arguments) as client:
            state = measured(client, arguments, EVENTS)
        return tuple(map(with_daemon_unit, diagnose(state, evaluate(state)))), names_of(state.nodes)
    except CannotConnect as error:
        if isinstance(error.__context__, PermissionError):
            # The daemon may well be running; this user just has no access to it.
            raise
        if isinstance(error.__context__, TimeoutError):
            text = "the daemon is running but does not answer: it is suspended or hung"
            remedy = "check the daemon's log with `journalctl -u totemd`; to restart it, run: systemctl restart totemd"
            return (with_daemon_unit(Explanation("hang", text, remedy)),), {}
        return (with_daemon_unit(_without_daemon(arguments, str(error))),), {}


def with_daemon_unit(explanation: Explanation) -> Explanation:
    """Return `explanation` with the right systemd unit name in its suggested commands.

    The daemon may run as either totemd.service or corosync.service.
    """
    return replace(explanation, remedy=advice_for_unit(explanation.remedy))


def _print_diagnosis(arguments: Namespace, found: tuple[Explanation, ...], names: Mapping[int, str]) -> None:
    if arguments.json:
        first, *others = found
        print_json({**jsonable(first), "others": others})
    else:
        print("\n".join(explanation_lines(found, names)))


def explanation_lines(found: Sequence[Explanation], names: Mapping[int, str]) -> Iterator[str]:
    """Yield the output lines of `totemctl why`: the main diagnosis, its evidence and remedy, then other findings."""
    first, *others = found
    yield sentence(first.sentence, names)
    if first.evidence:
        yield "\nEvidence:"
        yield from (f"  {line(event, names)}" for event in first.evidence)
    if first.ruled_out:
        yield f"\nRuled out: {', '.join(first.ruled_out)}."
    if first.undecided:
        yield f"\nStill uncertain: {with_names(first.undecided, names)}."
    if first.remedy:
        yield f"\nTo do: {with_names(first.remedy, names)}."
    if others:
        yield "\nOther findings:"
        yield from (f"  {sentence(other.sentence, names)}" for other in others)


def sentence(text: str, names: Mapping[int, str]) -> str:
    """Capitalize `text`, end it with a full stop, and add node names to the node ids in it."""
    named = with_names(text, names)
    return f"{named[:1].upper()}{named[1:]}." if text[:5] != "node " else f"{named}."


def _without_daemon(arguments: Namespace, problem: str) -> Explanation:
    """Explain why no daemon is running, using corosync.conf and the last event that the daemon recorded.

    `problem` is the error message from the attempt to connect.
    """
    disable_core_dumps()
    # This comes first: a host that has another node's address would be taken for that node.
    if missing := missing_address(arguments.config, arguments.state_dir):
        return Explanation("file", *missing)
    if (fault := cannot_start(arguments)) is not None:
        return fault
    from totemd.diagnosis.startup import HostFiles

    host = HostFiles(arguments.config, state_dir_of(arguments.config, arguments.state_dir))
    try:
        configuration = host.configuration or read_configuration(arguments.config, None)
        check_key(configuration)
    except (OperatorError, MachineError) as error:
        text = f"the daemon is not running and cannot start: {error}"
        return Explanation("file", text, "fix the error (check with totemd -t), then: systemctl start totemd")
    last = _last_event(host.state_dir, configuration.local.nodeid)
    remedy = "check the daemon's log with `journalctl -u totemd`; to start it, run: systemctl start totemd"
    if last is None:
        # Drop the rest of the error, which is advice for users who chose another socket.
        return Explanation("no_daemon", f"the daemon is not running: {problem.partition('. ')[0]}", remedy)
    if last.kind == "stopped":
        return Explanation("stopped", f"the daemon is not running: {last.text}", remedy, "", (last.node,), (last,))
    text = f"the daemon of node {last.node} is not running and did not shut down cleanly: it crashed or was killed"
    return Explanation("crash", text, remedy, "", (last.node,), (last,))


def _last_event(state_dir: Path, nodeid: int) -> HistoryEvent | None:
    """Return the last event in this node's history file, if any."""
    from totemd.host.state import read_file
    from totemd.services.history.node_log import NodeLog
    from totemd.services.history.service import own_file

    log = NodeLog(nodeid)
    with suppress(MachineError, BadPacket):
        log.read(read_file(state_dir / own_file(nodeid), STATE_FILE_BYTES_MAX))
    events = [decode_history_event(history_map(event)) for event in log.events()]
    return events[-1] if events else None
