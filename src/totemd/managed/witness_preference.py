"""Which of two running nodes gets the witness's vote (WIT-14). These rules can only put off a claim."""

from typing import Final, NamedTuple

from totemd.wire.witness import Request, Stake

INDISPENSABLE_S: Final = 1.0
"""How much longer a node with nothing at stake waits for one that alone can run a service."""


class _Reservation(NamedTuple):
    stake: int
    until: float
    connection: object


class Preference:
    """What the nodes of one cluster have at stake, according to their latest requests. This is not stored."""

    def __init__(self) -> None:
        self._reservations: dict[bytes, _Reservation] = {}

    def heard(self, sender: bytes, request: Request, connection: object, now: float) -> None:
        until = now + request.reserve_ms / 1000
        self._reservations[sender] = _Reservation(request.stake, until, connection)

    def disconnected(self, connection: object) -> None:
        """End the reservation that came over `connection`, so that nobody waits for a daemon that has ended."""
        self._reservations = {
            key: kept for key, kept in self._reservations.items() if kept.connection is not connection
        }

    def defers(self, claim: Request, rival: bytes, now: float) -> bool:
        """Return whether the vote is kept for `rival`, which has more at stake and seems to be running."""
        reservation = self._reservations.get(rival)
        if not claim.yields or reservation is None or reservation.stake <= claim.stake:
            return False
        until = reservation.until
        if reservation.stake == Stake.INDISPENSABLE and claim.stake == Stake.NONE:
            until += INDISPENSABLE_S
        return now < until
