"""Turns the operations of the catalogue into the web UI's buttons and dialogs."""

import re
import shlex
from collections.abc import Sequence
from functools import cache
from inspect import Parameter
from typing import Any
from urllib.parse import quote, urlencode

from totemd.admin import catalogue
from totemd.admin.operation import Declaration, Operation
from totemd.client.records import Node
from totemd.diagnosis.finding import Remedy
from totemd.diagnosis.names import counted
from totemd.ha.forecast.results import QuorumForecast
from totemd.record import record, replace
from totemd.web.agent_operations import OPERATIONS
from totemd.web.fields import Field, argument_field


@record
class Action:
    """An operation with some of its arguments filled in. Its dialog asks for the `fields`."""

    name: str
    declared: Declaration
    summary: str
    command: str
    """The equivalent command, for the user to copy."""
    request: str
    body: dict[str, Any]
    fields: list[Field]
    run: dict[str, Any] | None
    """The request that makes `totemctl web login --act` run the command; None if it may not."""
    is_long: bool = False
    """Whether the operation waits for other nodes, so that it is followed in the list of tasks."""

    @property
    def needs_managed_cluster(self) -> bool:
        """Whether a cluster that is configured by hand refuses the operation."""
        right = self.declared.right
        return right.startswith(("cluster_", "config_")) and right != "cluster_shutdown"


def action(operation: str, /, *, node: Node | None = None, ask: Any = None, **given: Any) -> Action:
    """Return the action for the operation of this name, with arguments `given` by their names in the API.

    `ask` limits the remaining arguments that the dialog asks for. If it is a mapping, it has their initial values.
    """
    found = _operations()[operation]
    method, _, path = ((node and found.declared.node_route) or found.declared.route).partition(" ")
    command = f"totemctl {found.declared.command}"
    run = None
    # The agent's commands for these operations name no node, and so act on its own.
    is_remote = bool(found.declared.node_route and node and not node.local)
    if not (is_remote or any(given.values())):
        allowed = (each for each, (permitted, _) in OPERATIONS.items() if permitted is found)
        run = next(({"command": each, "nodeid": node and node.nodeid} for each in allowed), None)
    if node is not None:
        if is_remote and "NODE" not in command:
            command += " --issuer NODE" if "/tickets" in path else " --node NODE"
        command = command.replace("NODE", node.name if _is_plain(node.name) else str(node.nodeid))
        if any(each.api_name == "nodeid" for each in found.arguments):
            given["nodeid"] = node.nodeid
    location = "query" if method in ("GET", "DELETE") else "body"
    fields, body = [], {}
    for argument in found.arguments:
        name = argument.api_name
        in_path = re.search(rf"\{{{name}(\*?)\}}", path)
        if name not in given:
            is_implied = argument.field.local or (name == "nodeid" and found.declared.node_route)
            if not is_implied and (ask is None or name in ask):
                field = argument_field(argument, "query" if argument.field.in_query else location)
                fields.append({**field, "value": ask[name]} if isinstance(ask, dict) else field)
        elif in_path:
            path = path.replace(in_path[0], quote(str(given[name]), safe="/" if in_path[1] else ""))
        else:
            body[name] = given[name]
    command += "".join(f" --{name.replace('_', '-')}" for name, value in body.items() if value is True)
    if "name" in given:
        command = re.sub(r"\bNAME\b", lambda _: shlex.quote(given["name"]), command, count=1)
    in_query = {each.api_name for each in found.arguments if each.field.in_query}
    if body and (location == "query" or in_query.issuperset(body)):
        query = {name: str(value).lower() if isinstance(value, bool) else value for name, value in body.items()}
        path, body = f"{path}?{urlencode(query)}", {}
    is_long = found.declared.right.startswith("config_") or any(
        each.name in ("wait", "wait_s", "timeout", "timeout_s") for each in found.arguments
    )
    return Action(operation, found.declared, found.summary, command, f"{method} {path}", body, fields, run, is_long)


def remedy_actions(remedy: Remedy, nodes: Sequence[Node]) -> list[tuple[str, Action]]:
    """Return the actions that carry out a remedy, each with the name of its node or service, or ""."""
    if not remedy.operation:
        return []
    required = [each.api_name for each in _operations()[remedy.operation].arguments if each.default is Parameter.empty]
    if "nodeid" in required:
        subjects = [node for node in nodes if node.nodeid in remedy.nodes]
        return [(node.name or str(node.nodeid), action(remedy.operation, node=node, ask=required)) for node in subjects]
    if "name" in required:
        return [(remedy.service, action(remedy.operation, name=remedy.service, ask=required))]
    return [("", action(remedy.operation, ask=required))]


@cache
def _operations() -> dict[str, Operation[..., Any]]:
    return {each.name: each for each in catalogue.operations()}


def _is_plain(name: str) -> bool:
    """Return whether a node's name can stand in a shell command as it is."""
    return re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]*", name) is not None


def local_commands() -> list[Declaration]:
    """Return the commands on the cluster, its services and its files that only root may run, the risky ones first."""
    summaries = {each.declared.command: each.summary for each in catalogue.operations()}
    found = [
        replace(each, summary=summaries.get(each.command, each.summary))
        for each in catalogue.declarations()
        if each.local and each.command.startswith(("cluster ", "node ", "service ", "files "))
    ]
    return sorted(found, key=lambda each: not each.risk)


def quorum_effect(quorum: QuorumForecast | None) -> str:
    """Return a sentence that says whether the cluster would keep quorum without a node; "" if that does not apply."""
    if quorum is None:
        return ""
    if quorum.by_witness:
        return "Without this node, the witness votes for the other one, so quorum is kept."
    result = "quorum is kept" if quorum.kept else "QUORUM IS LOST"
    return f"Without this node, the cluster has {counted(quorum.votes, 'vote')} and needs {quorum.needed}, so {result}."
