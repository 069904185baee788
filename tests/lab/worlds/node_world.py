"""The simulator's world, steered by a test: nothing happens and nothing fails but what the test does."""

from random import Random

from totemd.sim import world as simulated
from totemd.sim.checkers import check_all
from totemd.sim.history import Delivered, End, Limits
from totemd.sim.schedules.schedule import NetworkPath, Schedule
from totemd.sim.verbs import leave

NEVER_S = 1e9
LOCAL = NetworkPath(delay_s=0.0005, jitter=0.6)


class World(simulated.World):
    """`totem` and `quorum` are lines of those sections. What the simulator notes as a violation is an error here."""

    def __init__(self, count, seed=0, *, totem=(), quorum=(), path=LOCAL, one_socket=False, history=False, links=0):
        totem = (("token", "300"), *totem)
        schedule = Schedule(
            seed,
            count,
            (1,) * count,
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
        """A new life of a node."""
        self.start_daemon(self.hosts[nodeid])

    def crash(self, nodeid):
        self.lives[nodeid].end(End.CRASH, "the test has it")

    def leave(self, nodeid):
        leave(self, self.lives[nodeid])

    def run(self, duration_s, until=None):
        """Let time pass, at most `duration_s`; True as soon as `until` holds."""
        return self.run_until(self.now + duration_s, until)

    def send(self, nodeid, size=30, *, count=1, safe=False):
        """Have the node's program multicast until it is refused; how many messages were taken."""
        process = self.lives[nodeid].process
        before = process.accepted
        process.send(count, size, safe)
        return process.accepted - before

    def heard(self, nodeid):
        """The messages that the node's present life has delivered."""
        number = self.lives[nodeid].number
        return [event.message for event in self.history if isinstance(event, Delivered) and event.life == number]

    def check(self):
        """All promises over everything that has happened so far."""
        assert check_all(self.history, Limits(settle_s=NEVER_S)) == []


def lose(world, nodeid, share):
    """From here on this share of what a node sends, and of what is sent to it, gets lost."""
    usual, random = world.network.arrivals, Random(f"lost at {nodeid}").random

    def arrivals(source, target, now):
        return () if nodeid in (source, target) and random() < share else usual(source, target, now)

    world.network.arrivals = arrivals
