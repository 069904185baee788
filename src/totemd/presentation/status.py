"""The lines and figures about the cluster's state that `cluster status`, `top` and the web UI show."""

from collections.abc import Iterable
from typing import Final

from totemd.client.config_records import ConfigurationVersion
from totemd.client.records import Node, Status
from totemd.diagnosis.detector_messages import quorum_blocker
from totemd.diagnosis.failure_timeout import timeout_lines
from totemd.diagnosis.names import author, counted, names_of, node_label, with_names
from totemd.diagnosis.witness import standby_note
from totemd.errors import printable
from totemd.naming import mention, say
from totemd.presentation import render
from totemd.presentation.terminal.command import forced_text

LOSS_PERCENT: Final = 1.0
"""The packet loss, in percent, at or above which a node's loss is highlighted."""


def figures(node: Node) -> tuple[float | None, float | None, float | None]:
    """Return (latency, packet loss, seconds since the last packet) for a node."""
    # Prefer the results of the members' link quality probes, and show the worse of inbound and outbound loss. Without
    # those probes, use the statistics of the node's least lossy link.
    if node.hearing is not None:
        losses = [lost for lost in (node.hearing.lost_from_percent, node.hearing.lost_to_percent) if lost is not None]
        return node.hearing.latency_ms, max(losses, default=None), node.hearing.heard_ago_s
    links = [link for link in node.links if link.up and link.latency_ms is not None]
    best = min(links, key=lambda link: link.loss_percent or 0.0, default=None)
    return (None, None, None) if best is None else (best.latency_ms, best.loss_percent, best.heard_ago_s)


def change_lines(version: ConfigurationVersion | None, *, quorate: bool) -> Iterable[tuple[str, str]]:
    """Yield the notices about the replicated corosync.conf that `totemctl cluster status` prints.

    A notice reports a change in progress, a rollback, a manual edit of the local file, or an error. If `quorate` is
    false and quorum has not been reached since the last configuration change, that is reported too.
    """
    if version is None:
        return
    if version.pending is not None:
        change = version.pending
        doing = "is being withdrawn" if change.withdrawn else "is being decided"
        waits = say(", waiting for {}", mention(*change.waiting)) if change.waiting else ""
        yield (
            "",
            say(
                "version {} {}{}: {} ({})",
                change.version,
                doing,
                waits,
                printable(change.what),
                author(printable(change.who)),
            ),
        )
    if version.committed_version > version.version:
        yield (
            "",
            (
                f"the ring had no quorum after the change to configuration version {version.committed_version}, "
                f"so this node rolled back to version {version.version}"
            ),
        )
    elif not version.confirmed and not quorate:
        yield "", "the ring has not had quorum since this configuration took effect"
    if version.problem:
        yield "", printable(f"{version.file} {version.problem}")
    if version.edited:
        yield "", f"any manual edits of {printable(version.file)} are not applied: see totemctl cluster config diff"


def cluster_lines(status: Status, changes: Iterable[tuple[str, str]]) -> Iterable[tuple[str, str]]:
    """Yield lines about the cluster, its configuration and this node."""
    configuration = status.configuration
    if configuration is None:
        yield "Cluster", status.cluster_name
    else:
        managed = configuration.cluster_id
        yield "Cluster", f"{status.cluster_name} ({f'id {managed}' if managed else 'not managed: configured by hand'})"
        yield "Configuration", f"version {configuration.version}, {configuration.file}"
        yield from ((label, with_names(text, names_of(status.members))) for label, text in changes)
        yield from (("", line) for line in render.pending_restart_lines(configuration))
        where = f"{configuration.address} " if configuration.address else ""
        yield "Transport", f"{configuration.transport}, {where}port {configuration.port}"
        yield "Encryption", configuration.sealed or "none: anyone on the network can read and forge packets"
    own = next((member for member in status.members if member.local), None)
    at = f", {own.address}" if own is not None and own.address else ""
    yield "This node", f"{node_label(status.nodeid, {status.nodeid: status.name})}{at}"


def quorum_lines(status: Status) -> Iterable[tuple[str, str]]:
    """Yield lines about quorum, the votes, the quorum options and the witness."""
    if status.provider is None:
        yield "Quorum", "votes are not counted: the configuration has no quorum.provider"
        return
    votes = status.votes
    word = "yes" if status.quorate else "NO"
    blocker = with_names(quorum_blocker(status), names_of(status.members))
    needed = f"but {blocker}" if blocker else f"{votes.quorum} needed"
    yield (
        "Quorum",
        f"{word}: {votes.total} of {counted(votes.expected, 'vote')} present, {needed}{standby_note(status)}",
    )
    if status.forced is not None:
        yield "", forced_text(status.forced)
    options = [flag for flag in status.flags if flag != "Quorate"]
    if options:
        yield "", f"options: {' '.join(options)}"
    if (witness := status.witness) is not None:
        yield "Witness", f"{witness.address} port {witness.port}: {witness.state}"
        yield "", printable(witness.message)


def detector_lines(status: Status) -> Iterable[tuple[str, str]]:
    """Yield the lines of `totemctl cluster status` that show the failure timeout and the failover time."""
    for number, line in enumerate(timeout_lines(status.failure_timeout)):
        yield "" if number else "Detector", with_names(line, names_of(status.members))
