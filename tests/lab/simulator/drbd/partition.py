"""Two servers lose each other, and both reach the witness. The real rules decide which one goes on (WIT-14)."""

from collections.abc import Sequence
from functools import partial
from typing import Final

from simulator.drbd.server import Server
from simulator.drbd.site import Site
from totemd.ha.core.node.stake import stake_of
from totemd.managed.witness import decide
from totemd.managed.witness_daemons import Daemons
from totemd.wire.witness import Action, Request, Result, WitnessRecord

_KEYS: Final = {1: b"1", 2: b"2"}


def loser(site: Site, servers: Sequence[Server], first: int) -> int:
    """Return the node that loses quorum if node `first` asks first, and judge the choice."""
    able = {server.kernel.number for server in servers if server.is_on and server.is_ready()}
    record = WitnessRecord(tuple(_KEYS.values()), config_version=1)
    witness = Daemons(record, site.now)

    def ask(node: int, action: Action) -> Result:
        key = _KEYS[node]
        stake = stake_of(node, site.owner, able)
        request = Request(b"", 0, action, 0, config_version=1, daemon=key, stake=stake, reserve_ms=1000, yields=True)
        return witness.answer(record, key, request, node, site.now, partial(decide, sender=key, request=request)).result

    second = 3 - first
    ask(second, Action.POLL)
    losing = second if ask(first, Action.CLAIM) is Result.OK else first
    if able == {losing}:
        site.violated(
            "the able server goes on", "WIT-14", f"only node {losing} can run the service, and it loses quorum"
        )
    return losing
