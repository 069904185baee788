"""The commands `totemctl witness status` and `totemctl witness forget`.

They run on the witness: an external host that casts the tie-breaking vote for a two-node cluster.
"""

from argparse import Namespace
from typing import Any

from totemd.diagnosis.names import counted
from totemd.errors import printable
from totemd.presentation.terminal.command import CommandError, ask_yes_no, print_result
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK
from totemd.witness.control import ask_server


def status(arguments: Namespace) -> int:
    """Run `totemctl witness status`."""
    found = ask_server(arguments.state_dir, "status")
    clusters = found["clusters"]
    where = f"TCP port {found['port']} at {found['listen'] or 'all addresses'}"
    lines = [f"This witness listens on {where} and serves {counted(len(clusters), 'cluster')}."]
    if found["rejected"]:
        lines.append(
            f"This witness has rejected {counted(found['rejected'], 'connection')} since it started: see its log."
        )
    for cluster in clusters:
        lines += ["", _label(cluster), *map(_node_line, cluster["nodes"])]
        if cluster["problem"]:
            lines.append(f"  {cluster['problem']}")
        elif not cluster["enrolled"]:
            lines.append("  The nodes have not started to use this witness yet.")
    print_result(arguments, "\n".join(map(printable, lines)), **found)
    return EXIT_ERROR if any(cluster["problem"] for cluster in clusters) else EXIT_OK


def forget(arguments: Namespace) -> int:
    """Run `totemctl witness forget`."""
    clusters = ask_server(arguments.state_dir, "status")["clusters"]
    found = [cluster for cluster in clusters if arguments.cluster in (cluster["id"], cluster["name"])]
    known = ", ".join(map(_label, found or clusters)) or "none"
    if not found:
        raise CommandError(f"cluster {arguments.cluster!r} is not served by this witness; known clusters: {known}")
    if len(found) > 1:
        raise CommandError(f"{arguments.cluster!r} matches several clusters; give the id of one: {known}")
    (cluster,) = found
    label = _label(cluster)
    if any(node["connected_from"] for node in cluster["nodes"]):
        raise CommandError(f"{label} still uses this witness; first run `totemctl cluster witness remove` on a node")
    warning = (
        f"This deletes the witness's record of {label}. "
        "If that cluster still needs the witness, failover between its nodes will stop working."
    )
    if not arguments.yes and not ask_yes_no(f"{warning}\nDelete the record? [y/N] "):
        raise CommandError(f"not confirmed: to make this witness stop serving {label}, repeat with --yes")
    ask_server(arguments.state_dir, "forget", bytes.fromhex(cluster["id"]))
    print_result(arguments, f"Deleted the record of {label}.", id=cluster["id"], cluster_name=cluster["name"])
    return EXIT_OK


def _label(cluster: dict[str, Any]) -> str:
    return printable(f"{cluster['name'] or 'unknown cluster'} (id {cluster['id']})")


def _node_line(node: dict[str, Any]) -> str:
    data = "current, holds the vote" if node["holder"] else "current" if node["current"] else "stale"
    link = f"connected from {node['connected_from']}" if node["connected_from"] else "not connected"
    return f"  {node['name'] or 'new node'}: {data}; {link}"
