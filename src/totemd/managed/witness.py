"""The decision logic of the witness, a two-node cluster's tie-breaker (protocol/, chapter "Witness").

Both the real witness server and the simulator use it.
"""

from typing import Final

from totemd.record import replace
from totemd.wire.epochs import takeover_floor
from totemd.wire.witness import Action, Reply, Request, Result, WitnessRecord

POLL_INTERVAL_S: Final = 1.0
"""The time between a reply from the witness and the node's next poll."""
ANSWER_TIMEOUT_S: Final = 3.0
"""How long a node waits for a reply before it considers the witness unreachable."""
HOLDER_ACTIVE_S: Final = 5.0
"""Seconds for which a node counts as alive after its last request to the witness (the cluster's tie-breaker).

If that node has the witness's vote, the vote cannot be taken from it by force during this time.
"""


def decide(
    record: WitnessRecord | None, sender: bytes, request: Request, *, holder_is_active: bool = False, time_ns: int = 0
) -> Reply:
    """Compute the witness server's reply to a node's request, such as a request for the witness's vote.

    - `record`: the cluster's stored voting state.
    - `sender`: the requesting node's authenticated public key.
    - `holder_is_active`: whether the node holding the vote has contacted the witness recently.
    - `time_ns`: the time of day, from which a takeover derives the next fencing tokens.

    If the reply contains a changed record, the caller must save the record durably before replying.
    """
    if record is None or sender not in record.nodes:
        return Reply(request.serial, Result.UNKNOWN, None)
    if request.action is Action.RETIRE:
        version = max(record.config_version, request.config_version)
        return Reply(request.serial, Result.OK, replace(record, number=record.number + 1, config_version=version))
    result = _check(record, sender, request, holder_is_active)
    return Reply(request.serial, result, _apply(record, sender, request, time_ns) if result is Result.OK else record)


def _check(record: WitnessRecord, sender: bytes, request: Request, holder_is_active: bool) -> Result:
    overrides = request.action is Action.TAKEOVER and not holder_is_active
    if record.holder not in (b"", sender) and not overrides:
        return Result.HELD
    if request.number != record.number:
        return Result.CONFLICT
    if request.action is Action.CLAIM and not record.config_version:
        return Result.ENROLLING
    if request.action is Action.CLAIM and request.config_version < record.config_version:
        return Result.OUTDATED
    return Result.OK


def _apply(record: WitnessRecord, sender: bytes, request: Request, time_ns: int) -> WitnessRecord:
    if request.action is Action.POLL:
        return _raise_versions(record, sender, request)
    record = replace(record, number=record.number + 1)
    if request.action is Action.RELEASE:
        # The version may fall, if both nodes were restored from backups.
        record = _raise_versions(record, sender, request)
        return replace(record, holder=b"", config_version=request.config_version, files_alone=False)
    if request.action is Action.TAKEOVER:
        record = replace(record, config_version=request.config_version, floor=takeover_floor(record.floor, time_ns))
    return replace(record, holder=sender, files_alone=record.files_alone or request.files_alone)


def _raise_versions(record: WitnessRecord, sender: bytes, request: Request) -> WitnessRecord:
    """Return a copy of the witness's stored `record`, updated with any newer version numbers in a node's `request`.

    The witness tracks the versions of corosync.conf and of the shared files. A newer corosync.conf also updates the
    record's list of nodes, but only if the requesting node (`sender`) holds the witness's vote.
    """
    if request.config_version > record.config_version:
        replaces_nodes = record.holder == sender and sender in request.nodes
        nodes = request.nodes if replaces_nodes else record.nodes
        record = replace(record, config_version=request.config_version, nodes=nodes)
    if request.store and (request.store != record.store or request.floor > record.floor):
        record = replace(record, store=request.store, floor=request.floor)
    return record


def can_count_on_vote(state: str, *, is_holder: bool, is_own: bool) -> bool:
    """Return whether a voter would have the witness's vote without its peer, given a status of the witness.

    Take the voter's own status if possible: the peer's says nothing about the voter's contact with the witness.
    A stale peer shows that the holder has the vote, but a holder that is stale itself has lost data.
    """
    return state == "ready" or (is_holder and state == ("holding" if is_own else "stale"))
