"""A simulated cluster controlled by a test, with no actions or faults other than the test's."""

from random import Random

from simulator import world as simulated
from simulator.checkers import check_all
from simulator.history import Delivered, End, Limits
from simulator.schedules.schedule import NetworkPath, Schedule
from simulator.verbs import leave

NEVER_S = 1e9
LOCAL = NetworkPath(delay_s=0.0005, jitter=0.6)


class World(simulated.World):
    """A simulated cluster in which violations are errors. `totem` and `quorum` are lines for those sections."""

    def __init__(
        self, count, seed=0, *, totem=(), quorum=(), path=LOCAL, one_socket=False, history=False, links=0, votes=()
    ):
        totem = (("token", "300"), *totem)
        schedule = Schedule(
            seed,
            count,
            votes or (1,) * count,
            path,
            totem,
            quorum,
            (),
            NEVER_S,
            one_socket=int(one_socket),
            history=int(history),
            links=links,
        )
        super().__init__(schedule)

    def violated(self, promise, anchor, text):
        raise AssertionError(f"{promise} [{anchor}]: {text}")

    def start(self, nodeid):
        """Start a new incarnation of a node."""
        self.start_daemon(self.hosts[nodeid])

    def crash(self, nodeid):
        self.lives[nodeid].end(End.CRASH, "the test has it")

    def leave(self, nodeid):
        leave(self, self.lives[nodeid])

    def run(self, duration_s, until=None):
        """Run for at most `duration_s`. Return True as soon as `until` holds."""
        return self.run_until(self.now + duration_s, until)

    def send(self, nodeid, size=30, *, count=1, safe=False):
        """Multicast `count` messages from the node's client, stopping if refused. Return the number accepted."""
        process = self.lives[nodeid].process
        before = process.accepted
        process.send(count, size, safe)
        return process.accepted - before

    def heard(self, nodeid):
        """Return the messages that the node's current incarnation has delivered."""
        number = self.lives[nodeid].number
        return [event.message for event in self.history if isinstance(event, Delivered) and event.life == number]

    def check(self):
        """Check all properties on the history so far."""
        assert check_all(self.history, Limits(settle_s=NEVER_S)) == []


def lose(world, nodeid, share):
    """Start dropping this fraction of the node's inbound and outbound packets."""
    usual, random = world.network.arrivals, Random(f"lost at {nodeid}").random

    def arrivals(source, target, now):
        return () if nodeid in (source, target) and random() < share else usual(source, target, now)

    world.network.arrivals = arrivals
