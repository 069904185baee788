"""Warns before a change that would let some nodes keep quorum without a majority of the file replicas.

Each voting node has one replica, however many votes it has. Nodes with quorum but at most half of the replicas cannot
write, so they can neither grant locks nor take over services.
"""

from collections.abc import Mapping
from typing import Final

from totemd.config.model import Configuration
from totemd.ids import NodeId

_CONSEQUENCE: Final = "the shared files would be read-only there, and no service could fail over"


def side_without_files(votes: Mapping[NodeId, int]) -> list[NodeId]:
    """Return a smallest set of nodes with a majority of the votes but not of the voting nodes; [] if there is none."""
    voters = sorted((nodeid for nodeid in votes if votes[nodeid]), key=lambda nodeid: (-votes[nodeid], nodeid))
    for size in range(1, len(voters) // 2 + 1):
        if 2 * sum(votes[nodeid] for nodeid in voters[:size]) > sum(votes.values()):
            return sorted(voters[:size])
    return []


def equal_votes(votes: Mapping[NodeId, int], side: list[NodeId]) -> dict[NodeId, int]:
    """Return the changes after which `side` still has quorum, and every quorum has a majority of the replicas."""
    others = sorted((nodeid for nodeid in votes if votes[nodeid] and nodeid not in side), reverse=True)
    changes = dict.fromkeys(others[: len(others) - len(side) + 1], 0)
    return changes | {nodeid: 1 for nodeid in sorted(votes) if votes[nodeid] > 1 and nodeid not in changes}


def about_votes(old: Mapping[NodeId, int], new: Mapping[NodeId, int], names: Mapping[NodeId, str]) -> list[str]:
    """Return the warnings for changing the nodes' votes from `old` to `new`."""
    side = side_without_files(new)
    if not side or old == new:
        return []
    commands = (f"`totemctl node set {nodeid} --votes {votes}`" for nodeid, votes in equal_votes(new, side).items())
    label = ", ".join(names.get(nodeid) or f"node {nodeid}" for nodeid in side)
    return [
        f"{label} alone would have quorum, but only {len(side)} of {sum(map(bool, new.values()))} file replicas: "
        f"{_CONSEQUENCE}. To favour that side, take votes from other nodes instead of adding votes: "
        + ", then ".join(commands)
    ]


def about_change(old: Configuration, new: Configuration) -> list[str]:
    """Return the warnings for replacing the configuration `old` with `new`."""
    if new.quorum.provider is None:
        return []
    names = {node.nodeid: node.name or node.address for node in new.nodes}
    return about_votes(old.votes, new.votes, names) + [
        f"with quorum.{option}, half of the nodes or fewer can have quorum: {_CONSEQUENCE}. "
        "An odd number of voting nodes, or two and a witness, keep both working"
        for option in _lenient_options(new)
        if option not in _lenient_options(old)
    ]


def _lenient_options(configuration: Configuration) -> list[str]:
    """Return the quorum options in effect that can give quorum to at most half of the voting nodes."""
    quorum, is_even = configuration.quorum, len(configuration.voter_keys) % 2 == 0
    options = {
        "two_node": quorum.two_node,
        "auto_tie_breaker": quorum.breaks_ties and is_even,
        "last_man_standing": quorum.last_man_standing,
        "device": quorum.device_model is not None,
    }
    return [option for option, is_set in options.items() if is_set]
