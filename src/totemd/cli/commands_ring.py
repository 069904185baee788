"""`totemctl` commands for the ring, votes and the daemon itself. Each takes the parsed arguments."""

import os
import sys
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from totemd.admin.monitoring.state import quick_results
from totemd.client.errors import TotemdClientError
from totemd.client.records import Status
from totemd.diagnosis.detector_messages import quorum_blocker
from totemd.diagnosis.failure_timeout import timeout_lines
from totemd.diagnosis.finding import Finding
from totemd.diagnosis.names import counted, names_of, names_or_addresses, node_label, with_names
from totemd.naming import join_texts, mentions_of
from totemd.presentation import render
from totemd.presentation.health_summary import problem_texts, service_texts, verdict_facts, verdict_text
from totemd.presentation.terminal.command import (
    NOT_QUORATE,
    QUORATE,
    configured_votes,
    connect,
    find_node,
    forced_text,
    print_json,
    print_result,
    print_warning,
)
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK
lazy from totemd.admin.nodes import daemons
lazy from totemd.cli.developer import decode as decoder
lazy from totemd.cli.developer import demo as demonstration
lazy from totemd.presentation import outcomes
lazy from totemd.presentation.terminal.operations import local_session, print_outcome


def status(arguments: Namespace) -> int:
    with connect(arguments) as client:
        found = client.status()
        results = (
            () if _output_is_discarded() and not arguments.json else quick_results(client, found, arguments.socket)
        )
        notes = [] if arguments.json else list(_notes(found, results))
        names = names_of(found.members)
        if any(map(mentions_of, notes)):
            with suppress(TotemdClientError):
                names = names_of(client.nodes())
    if arguments.json:
        print_json({**render.jsonable(found), "health": verdict_facts(results)})
    else:
        sys.stdout.write(render.status_text(found))
        sys.stdout.flush()
        # Notes go to standard error because scripts parse standard output in corosync-quorumtool's layout.
        for note in notes:
            print(with_names(note, names), file=sys.stderr)
    return QUORATE if found.quorate else NOT_QUORATE


def _notes(found: Status, results: Sequence[Finding]) -> Iterator[str]:
    """Yield the notes and warnings that `totemctl status` prints in addition to corosync-quorumtool's output."""
    if not _output_is_discarded():
        yield from timeout_lines(found.failure_timeout)
        if found.witness is not None:
            yield f"witness: {found.witness.message}"
    if found.forced is not None:
        yield f"warning: {forced_text(found.forced)}"
    if blocker := quorum_blocker(found):
        yield join_texts(": ", ("warning: no quorum although enough votes are present", blocker))
    yield from (join_texts(": ", ("warning", text)) for text in problem_texts(found, results))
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
            print_warning(warnings[0])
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
        f"{label} has {counted(arguments.votes, 'vote')} now.",
        nodeid=node.nodeid,
        votes=arguments.votes,
        changed=True,
    )
    return 0


def reload(arguments: Namespace) -> int:
    with local_session(arguments) as session:
        others = daemons.reload(session, arguments.local, arguments.node)
        if arguments.node is not None:
            for key in (*others.after_restart, *others.all_at_once):
                session.warn(f"{key} takes effect after a restart")
            return print_outcome(
                arguments, session, others, f"The configuration file of {arguments.node} was reloaded."
            )
        configuration = session.daemon.status().configuration
        known = session.daemon.nodes() if others.refused or others.silent else ()
    names, in_json = names_of(known), names_or_addresses(known)
    text = outcomes.reload(others, list(render.pending_restart_lines(configuration)), names)
    refused = {int(nodeid): reason for nodeid, reason in others.refused.items()}
    facts = render.jsonable(others) | {
        "refused": [{"nodeid": nodeid, "name": in_json.get(nodeid), "reason": why} for nodeid, why in refused.items()]
    }
    print_result(arguments, text, reloaded=True, **facts, changed=True)
    for line in () if arguments.json else outcomes.reload_refusals(others, names):
        print(f"totemctl: {line}", file=sys.stderr)
    return EXIT_ERROR if others.refused else EXIT_OK


def decode(arguments: Namespace) -> int:
    return decoder.run(
        arguments.source, as_json=arguments.json, limit=arguments.limit, keyfiles=arguments.key, out=sys.stdout
    )


def demo(arguments: Namespace) -> int:
    return demonstration.run(as_json=arguments.json)
