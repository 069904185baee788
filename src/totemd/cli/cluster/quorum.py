"""`totemctl cluster expected`: explain the effect of overriding the expected votes, and apply it with --yes."""

from argparse import Namespace
from collections.abc import Iterator
from typing import Final

from totemd.client.records import Node, Status
from totemd.diagnosis.names import counted, node_label
from totemd.presentation.terminal.command import CommandError, configured_votes, connect, print_json

FORCED_S: Final = 600
"""The default time for which `totemctl cluster expected` overrides the expected votes."""


def expected(arguments: Namespace) -> int:
    """Run `totemctl cluster expected N [--yes] [--for S]`."""
    votes, seconds = arguments.votes, int(arguments.for_s)
    with connect(arguments) as client:
        status, nodes = client.status(), client.nodes()
        if status.provider is None:
            raise CommandError("votes are not counted: the configuration has no quorum.provider")
        present = status.votes.total
        if votes < max(present, 1):
            raise CommandError(f"{counted(present, 'vote')} present: fewer cannot be expected, not {votes}")
        if status.quorate and votes // 2 + 1 > present and "2Node" not in status.flags:
            # The daemon would reject this, so report it even without --yes.
            raise CommandError(
                f"cannot set expected votes to {votes}: quorum would need {votes // 2 + 1} votes and would be lost, "
                f"with only {counted(present, 'vote')} present"
            )
        configured = configured_votes(status)
        risky = votes < configured
        if arguments.yes:
            client.force_expected(votes, seconds, yes=True)
    if arguments.json:
        absent = [node for node in nodes if node.state != "member"]
        facts = {"expected_votes": votes, "configured": configured, "present": present, "seconds": seconds}
        done = {"done": arguments.yes, "changed": arguments.yes}
        print_json({**facts, "quorum": votes // 2 + 1, **done, "risk": risky, "absent": absent})
        return 0
    for line in _explain(status, nodes, votes, configured, seconds):
        print(line)
    if arguments.yes:
        print(f"Done: expected votes are set to {votes} on all current members for up to {_duration(seconds)}.")
    else:
        wanted = "" if seconds == FORCED_S else f" --for {seconds}"
        print(f"Nothing was changed. To proceed: totemctl cluster expected {votes}{wanted} --yes")
    return 0


def _explain(status: Status, nodes: tuple[Node, ...], votes: int, configured: int, seconds: int) -> Iterator[str]:
    present, quorum = status.votes.total, votes // 2 + 1
    yield (
        f"{counted(present, 'vote')} present. With the configured expected votes ({configured}), "
        f"quorum needs {configured // 2 + 1}. With expected votes set to {votes}, it needs {quorum}."
    )
    if votes < configured:
        absent = [node for node in nodes if node.state not in ("member", "leaving")]
        names = {node.nodeid: node.name or node.address for node in absent}
        yield "RISK: if the absent nodes are running but unreachable, they may have quorum as well."
        yield "Both partitions may then change the same data. Make sure that these nodes are powered off and stay off:"
        for node in absent:
            yield f"  {node_label(node.nodeid, names)}, {counted(node.votes, 'vote')}, {node.address}"
        if not absent:
            yield "  No node is absent now. Split brain becomes possible if the network is partitioned later."
        elif status.witness is not None:
            yield "Forcing quorum bypasses the witness, and does not make the shared files writable."
            yield "Instead of forcing quorum, you can make a reachable witness vote for this node."
            yield "For details: totemctl cluster witness takeover --help"
    yield f"The override ends after {_duration(seconds)}, or earlier if regular quorum returns or a daemon restarts."
    yield f"When the override ends, expected votes revert to {configured}."
    yield "To remove a node permanently: totemctl node remove NODE."


def _duration(seconds: int) -> str:
    if seconds % 3600 == 0:
        return counted(seconds // 3600, "hour")
    if seconds % 60 == 0:
        return counted(seconds // 60, "minute")
    return f"{seconds} s"
