"""`totemctl` commands for the ring, votes and the daemon itself. Each takes the parsed arguments."""

import os
import sys
import time
from argparse import Namespace
from collections.abc import Iterator, Sequence
from pathlib import Path

from totemd.admin.service_units import RUNNER_TRIGGER, has_runner, stop_runner, systemctl
from totemd.cli.monitoring.health_state import quick_results
from totemd.cli.monitoring.health_summary import problem_texts, service_texts, verdict_facts, verdict_text
from totemd.client import blocking
from totemd.client.errors import Refused
from totemd.client.records import ExpectedVotes, Membership, QuorumStatus, Status, Synchronized
from totemd.diagnosis.detector_messages import quorum_blocker
from totemd.diagnosis.health.model import Result
from totemd.diagnosis.names import counted, names_of, node_label, with_names
from totemd.errors import printable
from totemd.presentation import render
from totemd.presentation.failure_timeout import timeout_lines
from totemd.presentation.terminal.command import (
    NOT_QUORATE,
    QUORATE,
    CommandError,
    configured_votes,
    connect,
    find_node,
    forced_text,
    print_json,
    print_result,
    progress,
)
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK


def status(arguments: Namespace) -> int:
    with connect(arguments) as client:
        found = client.status()
        results = (
            () if _output_is_discarded() and not arguments.json else quick_results(client, found, arguments.socket)
        )
    if arguments.json:
        print_json({**render.jsonable(found), "health": verdict_facts(results)})
    else:
        sys.stdout.write(render.status_text(found))
        sys.stdout.flush()
        # Notes go to standard error because scripts parse standard output in corosync-quorumtool's layout.
        for note in _notes(found, results):
            print(with_names(note, names_of(found.members)), file=sys.stderr)
    return QUORATE if found.quorate else NOT_QUORATE


def _notes(found: Status, results: Sequence[Result]) -> Iterator[str]:
    """Yield the notes and warnings that `totemctl status` prints in addition to corosync-quorumtool's output."""
    if not _output_is_discarded():
        yield from timeout_lines(found.failure_timeout)
        if found.witness is not None:
            yield f"witness: {found.witness.message}"
    if found.forced is not None:
        yield f"warning: {forced_text(found.forced)}"
    if blocker := quorum_blocker(found):
        yield f"warning: no quorum although enough votes are present: {blocker}"
    yield from (f"warning: {text}" for text in problem_texts(found, results))
    yield from (f"services: {text}" for text in service_texts(results))
    if results:
        yield f"health: {verdict_text(results)}"


def _output_is_discarded() -> bool:
    """Return whether standard output is /dev/null, which suggests a script that wants only the exit status."""
    try:
        return os.path.samestat(os.fstat(sys.stdout.fileno()), Path(os.devnull).stat())
    except OSError:
        return False


def nodes(arguments: Namespace) -> int:
    with connect(arguments) as client:
        if arguments.json:
            print_json({"nodes": client.nodes()})
        elif arguments.all:
            sys.stdout.write(render.all_nodes_text(client.nodes()))
        else:
            sys.stdout.write(render.members_text(client.status().members))
    return 0


def expected(arguments: Namespace) -> int:
    with connect(arguments) as client:
        configured = configured_votes(client.status())
        client.expected(arguments.votes)
    warnings = []
    if arguments.votes < configured:
        warnings.append(
            f"quorum is forced: {counted(arguments.votes, 'vote')} expected instead of {configured}, without a time "
            "limit. Absent nodes that still run may have quorum too (split brain): make sure that they are off. To "
            "force quorum for a limited time instead, use: totemctl cluster expected N --for SECONDS --yes"
        )
        if not arguments.json:
            print(f"totemctl: warning: {warnings[0]}", file=sys.stderr)
    print_result(
        arguments,
        f"All members were told to expect {counted(arguments.votes, 'vote')}.",
        expected_votes=arguments.votes,
        warnings=warnings,
        changed=True,
    )
    return 0


def votes(arguments: Namespace) -> int:
    with connect(arguments) as client:
        known = client.nodes()
        node = find_node(known, arguments.node)
        client.set_votes(node.nodeid, arguments.votes)
    label = node_label(node.nodeid, names_of(known))
    print_result(
        arguments,
        f"Node {label} has {counted(arguments.votes, 'vote')} now.",
        nodeid=node.nodeid,
        votes=arguments.votes,
        changed=True,
    )
    return 0


def kill(arguments: Namespace) -> int:
    with connect(arguments) as client:
        known = client.nodes()
        node = find_node(known, arguments.node)
        label = node_label(node.nodeid, names_of(known))
        if node.state not in ("member", "leaving"):
            raise CommandError(f"cannot kill node {label}: it is not a member")
        tracker = client.track()
        begin_s = time.monotonic()
        client.kill(node.nodeid, arguments.reason)
        if node.local:
            gone = client.wait_closed(arguments.wait) is not None
        else:
            gone = _wait_until_gone(tracker, node.nodeid, arguments.wait)
        took_s = time.monotonic() - begin_s
    if not gone:
        raise CommandError(f"node {label} was told to exit, but has not left the ring within {arguments.wait:g} s")
    if node.local:
        text = f"Node {label} was told to exit; it exited after {took_s:.1f} s."
    else:
        text = f"Node {label} was told to exit; it left after {took_s:.1f} s."
    print_result(arguments, text, nodeid=node.nodeid, took_s=round(took_s, 3), changed=True)
    return 0


def _wait_until_gone(
    tracker: "blocking.Subscription[Membership | QuorumStatus | ExpectedVotes | Synchronized]",
    nodeid: int,
    timeout_s: float,
) -> bool:
    deadline = time.monotonic() + timeout_s
    while (remaining_s := deadline - time.monotonic()) > 0:
        event = tracker.next_event(remaining_s)
        if isinstance(event, Membership) and event.kind == "regular" and nodeid not in event.members:
            return True
    return False


def shutdown(arguments: Namespace) -> int:
    with connect(arguments) as client:
        nodeid = client.welcome.nodeid
        if runs_services := has_runner(arguments.socket):
            progress(arguments, "moving this node's highly available services to other nodes")
            if not stop_runner():
                raise CommandError(
                    "cannot move highly available services to other nodes before the shutdown: run this command as root"
                )
        try:
            client.shutdown()
        except Refused:
            if runs_services:
                systemctl("start", RUNNER_TRIGGER)
            raise
        reason = client.wait_closed(arguments.wait)
    if reason is None:
        raise CommandError(f"the daemon did not exit within {arguments.wait:g} s; check its log")
    print_result(arguments, f"Node {nodeid} has left the ring; its daemon is exiting.", nodeid=nodeid, changed=True)
    return 0


def pause(arguments: Namespace) -> int:
    with connect(arguments) as client:
        client.pause(arguments.seconds)
    text = (
        f"The other members will wait up to {arguments.seconds} s for this node. No messages flow while it is paused."
    )
    print_result(arguments, text, seconds=arguments.seconds, changed=True)
    return 0


def reload(arguments: Namespace) -> int:
    with connect(arguments) as client:
        try:
            others = client.reload(local=arguments.local)
        except Refused as refusal:
            if refusal.code != "bad_request":
                raise
            raise CommandError(
                "the running daemon is an older version that can only reload together with all nodes: "
                "run totemctl reload without --local, or restart the daemon"
            ) from None
        configuration = client.status().configuration
        names = names_of(client.nodes()) if others.refused or others.silent else {}
    waiting = list(render.pending_restart_lines(configuration))
    if others.refused or others.silent:
        text = (
            "The configuration file of this node was reloaded."
            if waiting
            else "The configuration file of this node was reloaded and is in effect."
        )
    elif waiting:
        text = "The configuration file was reloaded."
    else:
        text = "The configuration file was reloaded and is in effect."
    if others.silent:
        unknown = ", ".join(node_label(nodeid, names) for nodeid in others.silent)
        waiting.append(f"No reload result from {unknown}. Check the log there to see whether the file was reloaded.")
    after_restart, all_at_once = (configuration.after_restart, configuration.all_at_once) if configuration else ((), ())
    facts = {"reloaded": True, "after_restart": after_restart, "all_at_once": all_at_once}
    refused = [{"nodeid": nodeid, "name": names.get(nodeid), "reason": reason} for nodeid, reason in others.refused]
    print_result(arguments, "\n".join([text, *waiting]), **facts, refused=refused, silent=others.silent, changed=True)
    for nodeid, reason in () if arguments.json else others.refused:
        print(
            f"totemctl: {node_label(nodeid, names)} rejected its configuration file and keeps its "
            f"previous settings: {printable(reason)}",
            file=sys.stderr,
        )
    return EXIT_ERROR if others.refused else EXIT_OK


def decode(arguments: Namespace) -> int:
    from totemd.cli.developer import decode as decoder

    return decoder.run(
        arguments.source, as_json=arguments.json, limit=arguments.limit, keyfiles=arguments.key, out=sys.stdout
    )


def demo(arguments: Namespace) -> int:
    from totemd.cli.developer import demo as demonstration

    return demonstration.run(as_json=arguments.json)
