"""The results of operations as text, for totemctl's commands and the web UI's agent."""

from collections.abc import Mapping, Sequence
from typing import Final

from totemd.diagnosis.names import node_label
from totemd.errors import printable
from totemd.naming import in_ranges, node_name
from totemd.presentation.times import moment
lazy from totemd.admin.nodes.daemons import Reloaded
lazy from totemd.admin.nodes.nodelist import Departure, Removal
lazy from totemd.admin.nodes.tickets import NewTicket

SECRETS_NAMED_MAX: Final = 20
CONFIRMED: Final = "Confirmed: the cluster has quorum with the new configuration."


def invitation(made: NewTicket, *, uses: int = 1, witness: bool = False, issuer: str | None = None) -> str:
    """Return a new ticket, with the instructions for its use."""
    option = "" if issuer is None else f" --issuer {issuer}"
    address, port = made.contacts[0]
    host, times = ("the", "once") if uses == 1 else ("each", f"{uses} times in all")
    return (
        f"{made.ticket}\n\nOn {host} new host, before {moment(made.expires)}, run:\n"
        f"  totemctl {'witness' if witness else 'cluster'} join\n"
        f"The command prompts for the ticket and must be able to reach {address} at TCP port {port}.\n"
        f"Anyone who has the ticket can join with it, {times}. "
        f"To revoke the ticket: totemctl cluster invite --revoke {made.id}{option}"
    )


def removal(done: Removal) -> str:
    """Describe the removal of another node."""
    text = f"Removed {node_name(done.nodeid, done.name)} in configuration version {done.version}. "
    text += "The remaining nodes have a new cluster key. " if done.sealed else ""
    return f"{text}The removed host can return only as a new node, with a new ticket.{_advice(done)}"


def departure(done: Departure) -> str:
    """Describe the removal of this node."""
    text = f"{node_name(done.nodeid, done.name)} is leaving the cluster and no longer counts towards quorum. "
    text += "The local daemon has stopped. " if done.ended else "The local daemon is still running: stop it. "
    text += "The other nodes will now remove this node permanently. "
    text += "The cluster key will be rotated. " if done.sealed else ""
    return f"{text}To join a cluster again: totemctl cluster join --replace{_advice(done)}"


def _advice(done: Removal) -> str:
    text = f"\n{done.advice}." if done.advice else ""
    if done.secrets:
        text += "\nReplace the secrets in these shared files, because the removed node may have seen them:"
        text += "".join(f"\n  {printable(path)}" for path in done.secrets[:SECRETS_NAMED_MAX])
    if (more := len(done.secrets) - SECRETS_NAMED_MAX) > 0:
        text += f"\n  and {more} more"
    return text


def restart_notice(keys: Sequence[str]) -> str:
    """Say that the settings `keys` take effect only after a restart."""
    return (
        f"These settings need a daemon restart: {', '.join(map(printable, keys))}.\n"
        "Packet settings (transport, ciphers, sizes) must change on all nodes at once: stop all daemons,"
        "\nthen start them. A node that is restarted alone loses contact with the others."
    )


def reload(done: Reloaded, waiting: Sequence[str], names: Mapping[int, str]) -> str:
    """Describe a reload, apart from its refusals. `waiting` has the lines about settings that need a restart."""
    whose = " of this node" if done.refused or done.silent else ""
    lines = [f"The configuration file{whose} was reloaded{'' if waiting else ' and is in effect'}.", *waiting]
    if done.silent:
        unknown = in_ranges(node_label(nodeid, names) for nodeid in done.silent)
        lines.append(f"No reload result from {unknown}. Check the log there to see whether the file was reloaded.")
    return "\n".join(lines)


def reload_refusals(done: Reloaded, names: Mapping[int, str]) -> list[str]:
    """Return a line for each node that rejected its file."""
    return [
        f"{node_label(int(nodeid), names)} rejected its configuration file and keeps its "
        f"previous settings: {printable(reason)}"
        for nodeid, reason in done.refused.items()
    ]
