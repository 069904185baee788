"""Reads and validates the section `quorum` of corosync.conf, and derives the votes from the nodelist
(votequorum(5)).
"""

from collections.abc import Sequence

from totemd.config.document import Document, Table
from totemd.config.model import WITNESS_EXPECTED_VOTES, NodeEntry, QuorumSettings, TieBreaker
from totemd.config.witness import read_witness
from totemd.errors import ConfigError
from totemd.ids import NodeId

# With more, the quorum exceeds 255 and overflows an 8-bit field.
PEER_EXPECTED_VOTES_MAX = 509
"""The highest number of expected votes that corosync 3.1 handles correctly."""


def read_quorum(
    document: Document, nodes: Sequence[NodeEntry], local: NodeEntry, *, has_device: bool = False
) -> QuorumSettings:
    """Return the effective quorum options. Raise ConfigError for combinations that corosync also rejects.

    `has_device` says whether the running daemon already uses a quorum device.
    """
    # A quorum device and two_node exclude each other. If a reloaded file has both, a device that is already in use is
    # kept; otherwise two_node applies.
    quorum = document.table("quorum")
    provider = quorum.text("provider")
    witness = read_witness(document, nodes)
    if provider is None:
        text = "the quorum provider is missing, so this node will never report quorum; use corosync_votequorum"
        document.warn(quorum.warning("provider", text))
        return QuorumSettings(provider=None, votes=local.quorum_votes)
    problem = _device_problem(document, nodes)
    if problem is not None:
        document.refuse_start(problem)
    keeps_device = has_device and problem is not None and problem.key == "quorum.two_node"
    tie_breaker, tie_breaker_nodes = _tie_breaker(document, nodes)
    two_node = _two_node(document, nodes, tie_breaker) and not keeps_device
    # As in corosync, two_node implies wait_for_all even if it is itself ignored: members must agree on waiting.
    # A managed cluster has no corosync member to agree with, and may still have two_node set after growing.
    wait_for_all = quorum.flag("wait_for_all", two_node if _is_managed(nodes) else quorum.flag("two_node"))
    last_man_standing = _last_man_standing(document, nodes)
    tie_breaker = _safe_tie_breaker(document, nodes, tie_breaker, wait_for_all)
    device_model, device_votes, expected_votes = _votes(document, nodes)
    uncast_votes = 0
    if problem is not None and not keeps_device:
        # As in corosync, the device's votes are still expected, but it cannot cast them.
        uncast_votes, device_model, device_votes = device_votes, None, 0
    allow_downscale = quorum.flag("allow_downscale")
    window_ms = quorum.number("last_man_standing_window") or 10_000
    device = document.table("quorum.device")
    return QuorumSettings(
        provider=provider,
        expected_votes=expected_votes if witness is None else WITNESS_EXPECTED_VOTES,
        votes=local.quorum_votes,
        two_node=two_node,
        wait_for_all=wait_for_all,
        last_man_standing=last_man_standing,
        last_man_standing_window_s=window_ms / 1000,
        tie_breaker=tie_breaker,
        tie_breaker_nodes=tie_breaker_nodes if tie_breaker is TieBreaker.LIST else (),
        breaks_ties=quorum.flag("auto_tie_breaker"),
        allow_downscale=allow_downscale,
        expected_votes_tracking=allow_downscale or quorum.flag("expected_votes_tracking"),
        device_model=device_model,
        device_votes=device_votes,
        uncast_votes=uncast_votes,
        device_timeout_s=(device.number("timeout") or 10_000) / 1000,
        device_sync_timeout_s=(device.number("sync_timeout") or 30_000) / 1000,
        witness=witness,
    )


def _device_problem(document: Document, nodes: Sequence[NodeEntry]) -> ConfigError | None:
    """Return the error that makes the quorum device unusable, or None."""
    quorum, device = document.table("quorum"), document.table("quorum.device")
    if not device.text("model"):
        return None
    for key in ("two_node", "last_man_standing", "auto_tie_breaker", "allow_downscale"):
        if quorum.flag(key):
            return quorum.error(key, "this option cannot be used together with a quorum device; remove one of the two")
    expected, votes = quorum.number("expected_votes") or None, device.number("votes")
    if expected is not None and votes is None:
        return device.error("votes", "the quorum device's 'votes' option must be set if quorum.expected_votes is set")
    if votes is None and any(node.quorum_votes != 1 for node in nodes):
        return device.error(
            "votes",
            "the quorum device's 'votes' option must be set if any node has quorum_votes other than 1",
        )
    if votes and expected is not None and expected - votes < 2:
        left = expected - votes
        return device.error(
            "votes",
            f"the quorum device has {votes} of the {expected} expected votes, which leaves {left} for the "
            "nodes, but they need at least 2 in total. Lower quorum.device.votes or raise "
            "quorum.expected_votes",
        )
    return None


def _tie_breaker(document: Document, nodes: Sequence[NodeEntry]) -> tuple[TieBreaker, tuple[NodeId, ...]]:
    quorum = document.table("quorum")
    text = quorum.text("auto_tie_breaker_node")
    if not quorum.flag("auto_tie_breaker"):
        if text is not None:
            document.warn(quorum.warning("auto_tie_breaker_node", "ignored because auto_tie_breaker is not set to 1"))
        return TieBreaker.NONE, ()
    words = ["lowest"] if text is None else text.split()
    if words == ["lowest"]:
        return TieBreaker.LOWEST, ()
    if words == ["highest"]:
        return TieBreaker.HIGHEST, ()
    known = {node.nodeid for node in nodes}
    for word in words:
        if not (word.isascii() and word.isdecimal() and len(word) <= 10 and 0 < int(word) < 2**32):
            text = f'found "{word}"; expected lowest, highest or node ids from the nodelist ({_ids(known)})'
            document.refuse_start(quorum.error("auto_tie_breaker_node", text))
            return TieBreaker.NONE, ()
    if not words:
        text = "empty value; expected lowest, highest or a list of node ids"
        document.refuse_start(quorum.error("auto_tie_breaker_node", text))
        return TieBreaker.NONE, ()
    chosen = tuple(int(word) for word in words)
    _warn_unlisted(document, chosen, known)
    return TieBreaker.LIST, chosen


def _warn_unlisted(document: Document, chosen: tuple[NodeId, ...], known: set[NodeId]) -> None:
    """Warn about ids in auto_tie_breaker_node that are not in the nodelist."""
    # As in corosync, this is not an error: a node may be removed from the nodelist before that option is updated.
    unlisted = {nodeid for nodeid in chosen if nodeid not in known}
    if not unlisted:
        return
    if known.intersection(chosen):
        text = (
            f"the tie breaker node {_ids(unlisted)} is not in the nodelist ({_ids(known)}), "
            "so only the remaining tie breaker nodes are used; use only ids from the nodelist"
        )
    else:
        text = (
            f"the tie breaker node {_ids(unlisted)} is not in the nodelist ({_ids(known)}), "
            "so no partition can win a tie; use only ids from the nodelist"
        )
    document.warn(document.table("quorum").warning("auto_tie_breaker_node", text))


def _ids(known: set[NodeId]) -> str:
    first = sorted(known)[:16]
    return " ".join(map(str, first)) + (" ..." if len(known) > len(first) else "")


def _two_node(document: Document, nodes: Sequence[NodeEntry], tie_breaker: TieBreaker) -> bool:
    quorum = document.table("quorum")
    if not quorum.flag("two_node"):
        return False
    if tie_breaker is not TieBreaker.NONE:
        text = "ignored: two_node cannot be combined with auto_tie_breaker; remove one of them"
    elif (count := sum(not node.votes_later for node in nodes)) > 2:
        text = f"ignored: the nodelist has {count} nodes, and two_node with more than two could cause split brain"
        if quorum.number("wait_for_all") is None and not _is_managed(nodes):
            advice = (
                "Remove two_node: even when ignored, it enables wait_for_all, "
                "which blocks quorum until all nodes have started"
            )
            text = f"{text}. {advice}"
    else:
        return True
    document.warn(quorum.warning("two_node", text))
    return False


def _is_managed(nodes: Sequence[NodeEntry]) -> bool:
    """Return whether `totemctl cluster` manages this corosync.conf. That is so if any nodelist entry has a uuid."""
    return any(node.uuid is not None for node in nodes)


def _last_man_standing(document: Document, nodes: Sequence[NodeEntry]) -> bool:
    quorum = document.table("quorum")
    if not quorum.flag("last_man_standing"):
        return False
    if any(node.quorum_votes > 1 for node in nodes):
        text = "ignored: last_man_standing needs one vote per node, but some nodes have quorum_votes above 1"
        document.warn(quorum.warning("last_man_standing", text))
        return False
    return True


def _safe_tie_breaker(
    document: Document, nodes: Sequence[NodeEntry], tie_breaker: TieBreaker, wait_for_all: bool
) -> TieBreaker:
    """Return the auto_tie_breaker mode to use, which is normally the configured mode, `tie_breaker`.

    Return NONE (off) if the total of votes is odd and wait_for_all is off. Half of an odd total is rounded down, so a
    minority could otherwise mistake a split for a tie and claim quorum.
    """
    if tie_breaker is TieBreaker.NONE or wait_for_all or sum(node.quorum_votes for node in nodes) % 2 == 0:
        return tie_breaker
    quorum = document.table("quorum")
    if quorum.flag("last_man_standing"):
        text = "with last_man_standing and an odd number of votes, auto_tie_breaker needs wait_for_all: 1"
        document.refuse_start(quorum.error("auto_tie_breaker", text))
        return TieBreaker.NONE
    text = "ignored: the number of votes is odd and wait_for_all is not set; set wait_for_all: 1"
    document.warn(quorum.warning("auto_tie_breaker", text))
    return TieBreaker.NONE


def _votes(document: Document, nodes: Sequence[NodeEntry]) -> tuple[str | None, int, int]:
    """Read the vote settings from corosync.conf. Return (quorum device model, device votes, expected votes).

    The device votes are included in the expected votes. Without a quorum device, the model is None.
    """
    quorum, device = document.table("quorum"), document.table("quorum.device")
    listed = sum(node.quorum_votes for node in nodes)
    # A value of 0 counts as unset.
    given = quorum.number("expected_votes") or None
    model = device.text("model") or None
    device_votes = 0
    expected = listed if given is None else given
    if model is not None:
        given_votes = device.number("votes")
        device_votes = len(nodes) - 1 if given_votes is None else given_votes
        expected = listed + device_votes if given is None else given
    _check_expected(document, quorum, expected, listed, device_votes)
    return model, device_votes, expected


def _check_expected(document: Document, quorum: Table, expected: int, listed: int, device_votes: int) -> None:
    if expected == 0:
        raise document.table("nodelist").error(
            "", "no node has a vote; set quorum_votes to 1 or more on at least one node"
        )
    if expected > 2**32 - 1:
        raise document.table("nodelist").error("", f"the votes add up to {expected}; at most {2**32 - 1} are allowed")
    if expected > listed + device_votes:
        text = f"{expected} votes are expected, but the nodes' votes add up to {listed}; remove this key to use the sum"
        document.warn(quorum.warning("expected_votes", text))
    if expected > PEER_EXPECTED_VOTES_MAX:
        text = (
            f"{expected} expected votes are too many for nodes that run corosync 3.1, which stores the quorum in "
            f"8 bits; if the ring has such nodes, use at most {PEER_EXPECTED_VOTES_MAX}"
        )
        document.warn(quorum.warning("expected_votes", text))
