"""`totemctl cluster witness status`, `remove` and `takeover`, which run on a node."""

from argparse import Namespace

from totemd.cli.cluster.members import ask, check_witness_support
from totemd.client import requests
from totemd.diagnosis.names import names_of
from totemd.errors import printable
from totemd.presentation.terminal.command import CommandError, ask_yes_no, connect, print_result, progress
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK
from totemd.presentation.terminal.interrupted import report_pending_change


def remove(arguments: Namespace) -> int:
    """Run `totemctl cluster witness remove`."""
    check_witness_support(arguments)
    progress(arguments, f"removing the witness from the configuration, waiting up to {arguments.timeout:g} s")
    with report_pending_change(arguments):
        found = ask(arguments, requests.cluster_remove_witness(), arguments.timeout)
    text = (
        f"Removed the witness in configuration version {found['version']}. Quorum now needs every voting node, "
        "and writing to the shared files needs totemd-files running on each of them.\n"
        f"The witness still has a record of this cluster. To delete it, run on {found['address']}:\n"
        f"  totemctl witness forget {found['id']}"
    )
    print_result(arguments, text, **found, changed=True)
    return EXIT_OK


def status(arguments: Namespace) -> int:
    """Run `totemctl cluster witness status`."""
    check_witness_support(arguments)
    with connect(arguments) as client:
        witness, names = client.status().witness, names_of(client.nodes())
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
    check_witness_support(arguments)
    warning = (
        "A takeover discards every change that the other node made while it ran alone. That node must be powered off: "
        "if it is still running, both nodes have quorum (split brain)."
    )
    if not arguments.yes and not ask_yes_no(f"{warning}\nTake over? [y/N] "):
        raise CommandError(f"the takeover was not confirmed. {warning} To take over, repeat the command with --yes")
    progress(arguments, "asking the witness for its vote")
    ask(arguments, requests.cluster_witness_takeover(), arguments.timeout)
    text = "This node now holds the witness's vote. Changes that the other node made while it ran alone are discarded."
    print_result(arguments, text, changed=True)
    return EXIT_OK
