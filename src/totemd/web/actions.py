"""The management actions that the web UI offers, each with its risk, its API request and its totemctl command."""

import argparse
import re
from collections.abc import Sequence
from typing import Final

from totemd.client.records import Node, Status
from totemd.diagnosis.names import counted
from totemd.record import record

NODE: Final = "NODE"
"""The placeholder for a node's name in a command."""

_SAFE_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
"""The pattern for node names that are safe in a shell command. A node with any other name is referred to by id."""


@record
class Offer:
    """The template for a management action in the web UI: its description, risk, totemctl command and API request.

    The placeholder NODE in the command and the request is replaced with the affected node.
    """

    title: str
    summary: str
    risk: str
    command: str
    request: str = ""
    """The method and path of the API request; empty if there is none."""
    role: str = "admin"
    destructive: bool = False
    """Whether the user must confirm by typing the name of the node or cluster."""
    fields: tuple[tuple[str, str, int | str], ...] = ()
    """The name, label and default of each field of the request's body."""


@record
class Action:
    """A totemctl command that the web UI offers, with its description and its risk."""

    command: str
    what: str
    risk: str
    entry: str
    """The command template that the Run button submits, such as "totemctl kill NODE".

    It is empty if the web UI may not run the command, so that the user must type it in a terminal.
    """
    nodeid: int | None = None
    offer: Offer | None = None


_CLUSTER_ACTIONS: Final = (
    Offer(
        "Invite a node",
        "Create a ticket, then run totemctl cluster join on the new host.",
        "Until the ticket expires, anyone who has it can join as a node and obtain the cluster's key.",
        "totemctl cluster invite",
        "POST /tickets",
        fields=(
            ("node_name", "Name of the new node (optional)", ""),
            ("ttl_s", "Seconds until the ticket expires", 600),
        ),
    ),
    Offer(
        "Download a report",
        "Collect this node's state and history for a support request.",
        "The report contains host names and IP addresses, but no encryption keys. "
        "Creating the report changes nothing in the cluster.",
        "totemctl report",
        "GET /report",
        "viewer",
    ),
    Offer(
        "Rotate the key",
        "Replace the cluster's encryption key without an interruption.",
        "An offline node gets the new key when it is back.",
        "totemctl cluster rotate-key",
        "POST /rotate-key",
    ),
    Offer(
        "Reload",
        "Make all members read their configuration file again.",
        "In a manually configured cluster, copy corosync.conf to all nodes before you reload: "
        "each node reads only its own file.",
        "totemctl reload",
        "POST /reload",
        "operator",
    ),
    Offer(
        "Edit the configuration",
        "Change corosync.conf for the whole cluster. You can also do this on the Configuration page.",
        "The change takes effect on all nodes at once. If quorum is then lost, the change is rolled back, "
        "unless it affects votes, quorum options or keys.",
        "totemctl cluster config edit",
    ),
    Offer(
        "Roll back the configuration",
        "Restore an earlier version of corosync.conf. You can also do this on the Configuration page.",
        "The rollback takes effect on all nodes at once. It undoes all changes made after the version you restore.",
        "totemctl cluster config rollback",
        destructive=True,
    ),
    Offer(
        "Force quorum",
        "Regain quorum by lowering the expected votes. First make sure that the missing nodes are powered off.",
        "If you confirm with --yes while the missing nodes still run, "
        "both partitions may have quorum and change the same data.",
        "totemctl cluster expected N",
    ),
    Offer(
        "Test the network",
        "Run all diagnostic checks, including those that send packets to the other nodes.",
        "None.",
        "totemctl cluster doctor",
    ),
)

_KILL: Final = Offer(
    "Stop the daemon",
    "Make this node's daemon exit, so that the node leaves the ring at once.",
    "This action ends the daemon without first stopping the highly available services that run on the node.",
    "totemctl kill NODE",
    "POST /nodes/NODE/kill",
    destructive=True,
)
_READMIT: Final = Offer(
    "Readmit",
    "Let a node that was quarantined for unreliable links try to rejoin now. Repair its network first.",
    "The node is quarantined again if its network is still faulty.",
    "totemctl cluster readmit NODE",
    "POST /nodes/NODE/readmit",
    "operator",
)
_REMOVE: Final = Offer(
    "Remove",
    "Delete this node from the cluster, and replace the encryption key. Stop its daemon first.",
    "Removal cannot be undone. To return, the host must be invited again and join as a new node.",
    "totemctl cluster remove NODE",
    "DELETE /nodes/NODE",
    destructive=True,
)

_LOCAL_ACTIONS: Final = (
    Offer(
        "Shut down the daemon",
        "Make this node's daemon leave the ring cleanly and exit. The web UI cannot start it again.",
        "This action does not stop the services on this host that need the cluster. Stop or move them first.",
        "totemctl shutdown",
        "POST /shutdown",
        destructive=True,
    ),
    Offer(
        "Announce a pause",
        "Keep this node in the ring while its host is frozen, for example during a snapshot.",
        "Message delivery stops on all nodes while this node is paused.",
        "totemctl pause 15",
        "POST /pause",
        "operator",
        fields=(("seconds", "Seconds", 15),),
    ),
    Offer(
        "Leave the cluster",
        "Remove this node from the cluster, and delete its key and configuration.",
        "Permanent: this host can only rejoin as a new node, with a ticket.",
        "totemctl cluster leave",
        destructive=True,
    ),
)

_TERMINAL_ONLY: Final = ("totemctl cluster config edit", "totemctl cluster expected N")
"""Commands that the web UI shows but cannot run, because they are interactive or need an argument from the user."""


def arguments_for(entry: object, nodeid: object) -> list[str] | None:
    """Convert a command chosen in the web UI into an argument list for totemctl.

    `entry` is the command line, in which the placeholder NODE stands for `nodeid`. Return None if the web UI may not
    run the command, or if a required node id is missing.
    """
    offers = (*_CLUSTER_ACTIONS, _KILL, _READMIT, _REMOVE, *_LOCAL_ACTIONS)
    allowed = [offer.command for offer in offers if offer.command not in _TERMINAL_ONLY]
    if entry not in allowed or (NODE in str(entry) and type(nodeid) is not int):
        return None
    return [str(nodeid) if word == NODE else word for word in str(entry).split()[1:]]


def cluster_actions(parser: argparse.ArgumentParser) -> list[Action]:
    """Return the totemctl commands that the web UI offers for the cluster as a whole."""
    found = []
    for offer in _CLUSTER_ACTIONS:
        entry = "" if offer.command in _TERMINAL_ONLY else offer.command
        found.append(Action(offer.command, _description(parser, offer.command), offer.risk, entry, None, offer))
    return found


def node_actions(parser: argparse.ArgumentParser, node: Node, status: Status) -> list[Action]:
    """Return the totemctl commands that the web UI offers for `node`, with the node's name filled in."""
    found = []
    name = node.name if _SAFE_NAME.fullmatch(node.name) else str(node.nodeid)
    for offer in _LOCAL_ACTIONS if node.local else (_KILL if node.state == "member" else _READMIT, _REMOVE):
        risk = f"{offer.risk} {_quorum_effect(node, status)}".rstrip() if offer.destructive else offer.risk
        what = _description(parser, offer.command).replace(NODE, name)
        found.append(Action(offer.command.replace(NODE, name), what, risk, offer.command, node.nodeid, offer))
    return found


def _quorum_effect(node: Node, status: Status) -> str:
    """Return a sentence that says whether the cluster would keep quorum without `node`; "" if that does not apply."""
    if status.provider is None or not status.quorate or node.state != "member":
        return ""
    left, needed = status.votes.total - node.votes, status.votes.quorum
    if left < needed:
        return f"Without this node, the cluster has {counted(left, 'vote')} and needs {needed}, so QUORUM IS LOST."
    return f"Without this node, the cluster has {counted(left, 'vote')} and needs {needed}, so quorum is kept."


def _description(parser: argparse.ArgumentParser, command: str) -> str:
    """Return the command's description from its help text."""
    words: Sequence[str] = command.split()[1:]
    for word in words:
        choices = next(
            (action.choices for action in parser._actions if isinstance(action, argparse._SubParsersAction)), {}
        )
        if word not in choices:
            break
        parser = choices[word]
    return parser.description or ""
