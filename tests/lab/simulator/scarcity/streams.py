"""Clients that send a stream of messages, and wait whenever their daemon has no room or no time for them."""

from random import Random
from typing import Final

from simulator.incarnation import Incarnation

RETRY_S: Final = 0.002
"""How soon a client offers a refused message again."""


class Stream:
    """`count` messages of `size` bytes, due at random times `interval_s` apart on average. With 0, all are due now."""

    def __init__(self, life: Incarnation, count: int, size: int, interval_s: float) -> None:
        self.life = life
        self.count = count
        self.size = size
        self.interval_s = interval_s
        self.began_at = self._due_at = life.sim.now
        self.offered: dict[tuple[int, int], float] = {}
        """When each accepted message was due, by its id in the history."""
        self._random = Random(f"{life.sim.schedule.seed} stream of {life.number} at {life.sim.now}")

    @property
    def waiting_since(self) -> float | None:
        """When the first message that the daemon has not accepted is due; None if it has accepted all."""
        return self._due_at if len(self.offered) < self.count else None

    def send(self) -> None:
        """Send the messages that are due, and schedule the rest. The stream ends with the faults or with its daemon."""
        life, sim = self.life, self.life.sim
        if not life.alive or sim.is_calm:
            return
        if life.host.busy_until > sim.now:
            sim.at(life.host.free_at(sim.now), self.send)
            return
        while len(self.offered) < self.count:
            if self._due_at > sim.now:
                sim.at(self._due_at, self.send)
                return
            number = life.process.accepted
            life.process.send(1, self.size, safe=False)
            if life.process.accepted == number:
                sim.at(sim.now + max(RETRY_S, self.size / 1e8), self.send)
                return
            self.offered[life.number, number] = self._due_at
            self._due_at += self.interval_s and self._random.expovariate(1 / self.interval_s)
