"""Describes the witness's state for the log and for the reply to `status`."""

from dataclasses import asdict
from typing import Final

from totemd.config.model import Configuration
from totemd.ids import NodeId
from totemd.naming import node_name
from totemd.node.context import NodeContext
from totemd.node.witness.exchange import Exchange
from totemd.wire.witness import Result

UNKNOWN: Final = (
    "the witness has no record of this node and cannot give it a vote; with both nodes running, run "
    "`totemctl cluster witness remove` and add the witness again"
)
HOLDER_IS_RUNNING: Final = (
    "the other node holds the witness's vote and is still in contact with the witness; "
    "repair the link between the nodes, or stop the other node and try again after a few seconds"
)
_REFUSED: Final = {
    Result.REMOVED: "the witness refuses this node, because the other node has removed or replaced it",
    Result.DUPLICATE: "the witness refuses this daemon, because another daemon of this node is in contact with it",
    Result.MOVED: "the witness refuses this daemon for now, because this node got its vote on another host",
    Result.ELSEWHERE: "the witness refuses this daemon, because another daemon of this node is in the peer's ring",
}
_RETIRING: Final = "the nodes have not yet agreed whether to remove the witness; until they do, quorum needs both nodes"
_IF_LOST: Final = "If the other node is lost for good, `totemctl cluster recover` shows how to continue without it"


def describe(
    context: NodeContext,
    exchange: Exchange,
    peer: NodeId,
    config_version: int,
    *,
    suspended: bool,
    is_new_voter: bool = False,
) -> tuple[str, str]:
    """Return the witness status as a keyword, such as "ready" or "stale", and a sentence that explains it.

    `peer` is the other voting node, or 0. `suspended` means that the witness's removal is in progress.
    """
    entry, record = context.configuration.node(peer), exchange.record
    other = "a second node" if entry is None else node_name(peer, entry.name)
    if not context.configuration.local.quorum_votes:
        return "observer", "this node has no vote, so it does not contact the witness"
    if exchange.result in _REFUSED:
        return "refused", _REFUSED[exchange.result]
    if suspended:
        return "retiring", _RETIRING if exchange.sees_peer else f"{_RETIRING}. {_IF_LOST}"
    if exchange.holds:
        return "holding", _holding_message(context, exchange, peer, other)
    if exchange.error:
        what = "cannot vote" if exchange.storage_fault else "is unreachable"
        return "unreachable", f"the witness {what} ({exchange.error}); until it is back, quorum needs both nodes"
    if exchange.result is Result.UNKNOWN and is_new_voter:
        return "enrolling", f"this node has just got its vote, and {other} has yet to report that to the witness"
    if exchange.result is Result.UNKNOWN:
        return "unknown", UNKNOWN
    if record is None:
        return "connecting", "waiting for the first reply from the witness"
    if exchange.peer_holds and context.in_ring(peer):
        return "stale", (
            f"{other} holds the witness's vote; this node cannot continue alone "
            f"until it has the latest configuration and shared files from {other}"
        )
    if exchange.peer_holds or (config_version < record.config_version):
        cause = (
            f"{other} holds the witness's vote and may have accepted writes that this node lacks"
            if exchange.peer_holds
            else f"the local configuration has version {config_version}, "
            f"but the witness has recorded version {record.config_version}"
        )
        if exchange.sees_peer:
            return "stale", f"this node is stale: {cause}. The witness sees {other} running: repair the link to it"
        return "stale", (
            f"this node is stale: {cause}. Start or reconnect {other}. If {other} is lost for good, "
            "`totemctl cluster recover` lets this node continue without the latest writes; "
            "to keep the lost node's id for a replacement, use `totemctl cluster witness takeover --yes`"
        )
    if not record.config_version:
        return "enrolling", "the witness cannot vote until both nodes have stored the configuration that adds it"
    return (
        "ready",
        "both nodes have the current configuration; the witness lets either continue if the other fails",
    )


def _holding_message(context: NodeContext, exchange: Exchange, peer: NodeId, other: str) -> str:
    if not context.in_ring(peer):
        return f"this node holds the witness's vote until {other} has rejoined and has this node's latest data"
    if not exchange.is_usable:
        return (
            f"{other} is back, but this node cannot release the witness's vote until the witness responds; "
            f"meanwhile, {other} cannot take over if this node fails"
        )
    if exchange.record is not None and exchange.record.files_alone:
        return (
            f"this node holds the witness's vote until the latest shared files are copied to {other}; "
            "for that, totemd-files must run on both nodes"
        )
    return f"this node holds the witness's vote until {other} has the same configuration and can vote again"


def status(configuration: Configuration, exchange: Exchange, state: str, message: str) -> dict[str, object]:
    """Return the `witness` field of the reply to `status`. Its keys are documented in `totemd.client.WitnessStatus`."""
    settings, record = configuration.quorum.witness, exchange.record
    assert settings is not None
    by_key = {key: nodeid for nodeid, key in configuration.voter_keys.items()}
    return {
        "id": settings.ident.hex(),
        "address": settings.address,
        "port": settings.port,
        "state": state,
        "message": message,
        "reachable": exchange.result is not None,
        "error": exchange.error,
        "holder": None if record is None else by_key.get(record.holder),
        "covers_files": record is not None and bool(record.store),
        "round_trip_s": None if exchange.result is None else round(exchange.round_trip_s, 4),
        "storage_fault": None if exchange.storage_fault is None else asdict(exchange.storage_fault),
        "sees_peer": exchange.sees_peer,
    }
