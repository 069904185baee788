"""`totemctl cluster status` and `nodes`: the cluster as this node's daemon sees it."""

import sys
from argparse import Namespace
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from totemd.admin.monitoring.state import quick_results
from totemd.client import requests
from totemd.client.blocking import BlockingClient
from totemd.client.config_records import ConfigurationVersion
from totemd.client.errors import Refused
from totemd.client.records import ConfigurationInForce, Node, Status
from totemd.diagnosis.detector_messages import warning_texts
from totemd.diagnosis.explanation import grouped
from totemd.diagnosis.finding import Finding
from totemd.diagnosis.health.registry import further_failures
from totemd.diagnosis.names import counted, names_of, node_label, node_list, with_names
from totemd.errors import printable, refusal_sentence
from totemd.naming import abbreviated, node_name
from totemd.presentation import render
from totemd.presentation.events import reason_text
from totemd.presentation.health_summary import service_texts, verdict_facts, verdict_text
from totemd.presentation.status import change_lines, cluster_lines, detector_lines, quorum_lines
from totemd.presentation.table import Table
from totemd.presentation.terminal.command import NOT_QUORATE, QUORATE, connect, print_json
from totemd.presentation.times import ago
from totemd.record import replace
from totemd.releases import program_list

_FIELDS: Final = Table({"Label": "<15", "Value": ""})
_VERSIONS: Final = Table({"Nodeid": ">10", "Votes": ">10", "State": ">10", "Version": "<15", "Name": ""})


def status(arguments: Namespace) -> int:
    """Run `totemctl cluster status`."""
    with connect(arguments) as client:
        found = client.status()
        nodes = () if arguments.json or arguments.compat else client.nodes()
        version = None if arguments.compat else _version(client, found)
        results = () if arguments.compat and not arguments.json else quick_results(client, found, arguments.socket)
    if arguments.json:
        print_json({**render.jsonable(found), "replication": _replication(version), "health": verdict_facts(results)})
    elif arguments.compat:
        sys.stdout.write(compat_text(found))
    else:
        sys.stdout.write(status_text(found, nodes, version, results))
    return QUORATE if found.quorate else NOT_QUORATE


def _version(client: BlockingClient, status: Status) -> ConfigurationVersion | None:
    """Ask the daemon for the version and pending changes of the cluster-wide corosync.conf.

    Return None if the cluster does not replicate its configuration, or if the daemon refuses the request.
    """
    if status.configuration is None or status.configuration.cluster_id is None:
        return None
    try:
        return client.call(requests.config_show())
    except Refused:
        return None


def _replication(version: ConfigurationVersion | None) -> dict[str, object] | None:
    if version is None:
        return None
    keys = ("committed_version", "confirmed", "edited", "problem", "pending")
    return {key: render.jsonable(getattr(version, key)) for key in keys}


def compat_text(status: Status, date: str | None = None) -> str:
    """Format the status as `pvecm status` does: a block about the cluster, then corosync-quorumtool's blocks."""
    configuration = status.configuration
    block = ""
    if configuration is not None:
        fields = (
            ("Name", status.cluster_name),
            ("Config Version", configuration.version),
            ("Transport", configuration.transport),
            ("Secure auth", "off" if configuration.sealed is None else "on"),
        )
        block = "Cluster information\n-------------------\n"
        block += "".join(render.field_line(label, value) for label, value in fields) + "\n"
    return block + render.status_text(status, date)


def status_text(
    status: Status, nodes: Iterable[Node], version: ConfigurationVersion | None = None, results: Sequence[Finding] = ()
) -> str:
    """Format the output of `totemctl cluster status`: configuration, quorum, warnings, members and absent nodes."""
    known = list(nodes)
    lines = [*cluster_lines(status, change_lines(version, quorate=status.quorate)), *quorum_lines(status)]
    names = names_of(known or status.members)
    lines += [("Warning", with_names(text, names)) for text in warning_texts(status)]
    lines += [
        ("" if number else "Excluded", line) for number, line in enumerate(render.exclusion_lines(status.kept_out))
    ]
    lines += [
        *_refusal_lines(status, names_of(known)),
        *_ring_lines(status, known),
        *detector_lines(status),
        *_version_lines(status),
    ]
    absent = [node for node in known if node.state != "member"]
    if absent:
        names, remarks = names_of(absent), {"never": " never seen", "leaving": " leaving"}
        listed = abbreviated(node_label(node.nodeid, names) + remarks.get(node.state, "") for node in absent)
        lines.append(("Absent", listed))
    lines += [("Services", text) for text in service_texts(results)]
    if results:
        lines.append(("Health", verdict_text(results)))
        lines += [("", printable(each.text(names_of(known)))) for each in grouped(further_failures(results))]
    return "".join(_FIELDS.row(f"{label}:" if label else "", value) + "\n" for label, value in lines)


def _version_lines(status: Status) -> Iterable[tuple[str, str]]:
    """Yield one line for each software version in the ring, with the members that run it, and the cluster version."""
    names, by_version = names_of(status.members), defaultdict(list)
    for member in sorted(status.members, key=lambda member: member.nodeid):
        version = status.version if member.local else member.version
        words = f"totemd {version}" if version else "unknown (corosync)"
        by_version[words].append(node_label(member.nodeid, names))
    for number, (words, labels) in enumerate(sorted(by_version.items())):
        yield "" if number else "Versions", f"{words}: {abbreviated(labels) if len(by_version) > 1 else 'all members'}"
    if cluster := status.cluster_version:
        text = f"cluster version {cluster.version}"
        if gone_back := cluster.older_than(cluster.release):
            text += f", too new for {program_list(gone_back)}"
        elif behind := cluster.older_than(cluster.newest):
            text += f", held back by {program_list(behind)}"
        yield "", printable(text)


def _refusal_lines(status: Status, names: Mapping[int, str]) -> Iterable[tuple[str, str]]:
    """Yield status lines that name the nodes that refuse to admit this node to their ring, grouped by reason."""
    by_text: dict[tuple[str, str], list[int]] = {}
    for refusal in status.refused_by:
        by_text.setdefault((refusal.text, refusal.remedy), []).append(refusal.nodeid)
    for (text, remedy), nodeids in by_text.items():
        yield "Refused", f"by {node_list(nodeids, names)}: {refusal_sentence('this node', text)}"
        if remedy:
            yield "", f"to do: {remedy}"


def _ring_lines(status: Status, nodes: list[Node]) -> Iterable[tuple[str, str]]:
    if status.ring is None:
        yield "Ring", "none yet: this node is looking for other nodes"
        return
    listed = f" of {len(nodes)}" if nodes else ""
    state = ", services are synchronizing" if status.syncing else ""
    yield "Ring", f"{status.ring}, {len(status.members)}{listed} nodes{state}"
    if status.last_change is not None and status.last_change.reason:
        change, names = status.last_change, names_of(nodes or status.members)
        yield (
            "",
            f"{ago(change.time_ago_s)} ago: {reason_text(change.reason, names, change.summary, change.mentions)}",
        )
    for number, member in enumerate(sorted(status.members, key=lambda member: member.nodeid)):
        name = node_name(member.nodeid, member.name)
        here = " (this node)" if member.local else ""
        yield "" if number else "Members", f"{name}, {counted(member.votes, 'vote')}, {member.address}{here}"
    for number, line in enumerate(render.link_lines(status.members)):
        yield "" if number else "Links", line


def nodes(arguments: Namespace) -> int:
    """Run `totemctl cluster nodes`."""
    with connect(arguments) as client:
        found = client.status()
        known = client.nodes() if arguments.all or arguments.json or arguments.versions else ()
    configuration = found.configuration
    rows = [_mark_if_joining(node, configuration) for node in known]
    shown = [row for row in rows if arguments.all or row.state in ("member", "leaving", "joining")]
    if arguments.json:
        removed = configuration.removed if arguments.all and configuration is not None else ()
        print_json({"nodes": shown, **({"removed": removed} if arguments.all else {})})
    elif arguments.versions:
        sys.stdout.write(_versions_text(shown) + (_removed_text(configuration) if arguments.all else ""))
    elif arguments.all:
        sys.stdout.write(render.all_nodes_text(rows) + _removed_text(configuration))
    else:
        sys.stdout.write(render.members_text(found.members))
    return 0


def _versions_text(nodes: Iterable[Node]) -> str:
    """Format the table of `totemctl cluster nodes --versions`, which shows the totemd version of each node."""
    lines = [_VERSIONS.header()]
    for node in nodes:
        version = printable(node.version or "unknown")
        name = (node.name or node.address) + (" (local)" if node.local else "")
        lines.append(_VERSIONS.row(node.nodeid, node.votes, render.state_text(node.state), version, name))
    return "\n".join(lines) + "\n"


def _mark_if_joining(node: Node, configuration: ConfigurationInForce | None) -> Node:
    if configuration is None or node.nodeid not in configuration.joining:
        return node
    return replace(node, state="joining")


def _removed_text(configuration: ConfigurationInForce | None) -> str:
    if configuration is None:
        return ""
    return "".join(
        render.NODES_TABLE.row(node.nodeid, 0, "removed", "-", f"{node.name} (in version {node.version})") + "\n"
        for node in configuration.removed
    )
