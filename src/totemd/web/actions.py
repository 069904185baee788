"""The totemctl commands that the web UI offers, each with a warning about its risks."""

import argparse
import re
from collections.abc import Sequence
from typing import Final

from totemd.cli.command import counted
from totemd.client.records import Node, Status
from totemd.record import record

NODE: Final = "NODE"
"""The placeholder for a node's name in a command."""

_SAFE_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
"""The pattern for node names that are safe in a shell command. A node with any other name is referred to by id."""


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


_CLUSTER_ACTIONS: Final = (
    (
        "totemctl cluster invite",
        "Until the ticket expires, anyone who has it can join as a node and obtain the cluster's key.",
    ),
    (
        "totemctl cluster config edit",
        "The change takes effect on all nodes at once. If quorum is then lost, the nodes roll back where that is safe.",
    ),
    (
        "totemctl cluster config rollback",
        "Takes effect on all nodes at once. All changes since that version are undone.",
    ),
    ("totemctl cluster rotate-key", "An offline node gets the new key when it is back."),
    (
        "totemctl reload",
        "In a manually configured cluster, nodes whose files differ end up with different settings.",
    ),
    (
        "totemctl cluster expected N",
        "With --yes: if the missing nodes still run, both partitions may have quorum and change the same data.",
    ),
    ("totemctl cluster doctor", "None. It also tests the network between the nodes, which the web UI does not."),
    ("totemctl report", "None. The report contains names and addresses, but no keys."),
)

_REMOTE_ACTIONS: Final = (
    # The first entry applies only to current members.
    ("totemctl kill NODE", "Services on that node are not stopped first."),
    (
        "totemctl cluster remove NODE",
        "Permanent: that host can only rejoin as a new node, with a ticket.",
    ),
)

_LOCAL_ACTIONS: Final = (
    ("totemctl shutdown", "Services on this host that need the cluster are not stopped first."),
    ("totemctl pause 15", "No messages flow anywhere in the cluster during the pause."),
    ("totemctl cluster leave", "Permanent: this host can only rejoin as a new node, with a ticket."),
)


_TERMINAL_ONLY: Final = ("totemctl cluster config edit", "totemctl cluster expected N")
"""Commands that the web UI shows but cannot run, because they are interactive or need an argument from the user."""


def arguments_for(entry: object, nodeid: object) -> list[str] | None:
    """Return the totemctl arguments for the command `entry` chosen in the web UI, with `nodeid` filled in.

    Return None if the web UI may not run the command, or if a required node id is missing.
    """
    allowed = {command for command, _ in (*_CLUSTER_ACTIONS, *_REMOTE_ACTIONS, *_LOCAL_ACTIONS)}.difference(
        _TERMINAL_ONLY
    )
    if entry not in allowed or (NODE in str(entry) and type(nodeid) is not int):
        return None
    return [str(nodeid) if word == NODE else word for word in str(entry).split()[1:]]


def cluster_actions(parser: argparse.ArgumentParser) -> list[Action]:
    """Return the totemctl commands that the web UI offers for the cluster as a whole."""
    return [
        Action(command, _description(parser, command), risk, "" if command in _TERMINAL_ONLY else command)
        for command, risk in _CLUSTER_ACTIONS
    ]


def node_actions(parser: argparse.ArgumentParser, node: Node, status: Status) -> list[Action]:
    """Return the totemctl commands that the web UI offers for `node`, with the node's name filled in."""
    found = []
    for command, risk in _LOCAL_ACTIONS if node.local else _REMOTE_ACTIONS[node.state != "member" :]:
        name = node.name if _SAFE_NAME.fullmatch(node.name) else str(node.nodeid)
        risks = risk if "pause" in command else f"{risk} {_quorum_effect(node, status)}".rstrip()
        what = _description(parser, command)
        found.append(Action(command.replace(NODE, name), what.replace(NODE, name), risks, command, node.nodeid))
    return found


def _quorum_effect(node: Node, status: Status) -> str:
    """Return a sentence that says whether the cluster would keep quorum without `node`; "" if that does not apply."""
    if status.provider is None or not status.quorate or node.state != "member":
        return ""
    left, needed = status.votes.total - node.votes, status.votes.quorum
    kept = "quorum is kept" if left >= needed else "QUORUM IS LOST"
    return f"Without this node: {counted(left, 'vote')} present, {needed} needed; {kept}."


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
