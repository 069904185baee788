"""Finds the users that keep trying to connect without permission, such as that of a monitoring agent."""

from typing import Final, NamedTuple

from totemd.ipc.native.ports import Credentials

GAP_MAX_S: Final = 70.0
"""A longer pause ends a series of attempts. Many agents poll once a minute."""
SERIES_MIN_S: Final = 20.0
ATTEMPTS_MIN: Final = 4
USERS_MAX: Final = 16


class Series(NamedTuple):
    peer: Credentials
    program: str
    attempts: int
    first_at: float
    last_at: float


class Denials:
    """The latest series of denied attempts of each user."""

    def __init__(self) -> None:
        self._by_uid: dict[int, Series] = {}

    def note(self, peer: Credentials, program: str, now: float) -> None:
        self._by_uid = {each.peer.uid: each for each in self._current(now)}
        if before := self._by_uid.get(peer.uid):
            self._by_uid[peer.uid] = Series(peer, program, before.attempts + 1, before.first_at, now)
        elif len(self._by_uid) < USERS_MAX:
            self._by_uid[peer.uid] = Series(peer, program, 1, now, now)

    def persistent(self, now: float) -> list[Series]:
        """Return the series that are too long for a forgotten `sudo`."""
        repeated = (each for each in self._current(now) if each.attempts >= ATTEMPTS_MIN)
        return [each for each in repeated if each.last_at - each.first_at >= SERIES_MIN_S]

    def _current(self, now: float) -> list[Series]:
        return [each for each in self._by_uid.values() if now - each.last_at <= GAP_MAX_S]
