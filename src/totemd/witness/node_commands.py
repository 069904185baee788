"""`totemctl cluster witness status`, `remove` and `takeover`, which run on a node."""

from argparse import Namespace

from totemd.admin.configuration.witness import TAKEOVER_RISK, get_witness, remove_witness
from totemd.client import requests
from totemd.diagnosis.names import names_of
from totemd.errors import printable
from totemd.presentation.terminal.command import CommandError, ask_yes_no, print_result
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK
from totemd.presentation.terminal.interrupted import report_pending_change
from totemd.presentation.terminal.operations import local_session, print_outcome


def remove(arguments: Namespace) -> int:
    """Run `totemctl cluster witness remove`."""
    with report_pending_change(arguments), local_session(arguments) as session:
        removed = remove_witness(session, arguments.timeout)
    text = (
        f"Removed the witness in configuration version {removed.version}. Quorum now needs every voting node, "
        f"and writing to the shared files needs totemd-files running on each of them.\n{removed.advice}"
    )
    return print_outcome(arguments, session, removed, text)


def status(arguments: Namespace) -> int:
    """Run `totemctl cluster witness status`."""
    with local_session(arguments) as session:
        witness, names = get_witness(session).witness, names_of(session.daemon.nodes())
    if witness is None:
        text = (
            "This cluster has no witness. To give a two-node cluster a witness, run: totemctl cluster invite --witness"
        )
        print_result(arguments, text, witness=None)
        return EXIT_ERROR
    delay = f", round trip {witness.round_trip_s * 1000:.0f} ms" if witness.round_trip_s else ""
    holder = "none" if witness.holder is None else names.get(witness.holder, f"node {witness.holder}")
    rows = {
        "Witness": f"{witness.address} TCP port {witness.port}",
        "Id": witness.id,
        "Connection": f"up{delay}" if witness.reachable else "down",
        "State": witness.state,
        "Vote held by": holder if witness.reachable or witness.state == "holding" else "unknown",
        "Covers files": "yes" if witness.covers_files else "no",
    }
    lines = [*(f"{title + ':':<14}{value}" for title, value in rows.items()), "", witness.message]
    print_result(arguments, "\n".join(map(printable, lines)).rstrip(), witness=witness)
    return EXIT_OK if witness.reachable and witness.state not in ("unknown", "refused") else EXIT_ERROR


def takeover(arguments: Namespace) -> int:
    """Run `totemctl cluster witness takeover`."""
    with local_session(arguments) as session:
        if not arguments.yes and not ask_yes_no(f"{TAKEOVER_RISK}\nTake over? [y/N] "):
            hint = "To take over, repeat the command with --yes"
            raise CommandError(f"the takeover was not confirmed. {TAKEOVER_RISK} {hint}")
        session.progress("asking the witness for its vote")
        session.ask(requests.cluster_witness_takeover(), arguments.timeout)
    text = "This node now holds the witness's vote. Changes that the other node made while it ran alone are discarded."
    print_result(arguments, text, changed=True)
    return EXIT_OK
