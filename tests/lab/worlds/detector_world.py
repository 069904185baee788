"""Simulated rings with production timeouts, for tests of failure detection, the quorum lease and quarantine."""

from simulator.checkers import check_all
from simulator.history import Configured, Limits, QuorumChanged
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.membership.state import RING_SEQ_MARGIN
from worlds.node_world import World

TOKEN_MS = 3000
PATIENCE_S = 2.2 * TOKEN_MS / 1000
"""Token plus consensus timeout: how long corosync waits for a silent node."""

WAYS = ("both", "to it", "from it")


def just_formed(count, seed=0, *, token_ms=TOKEN_MS, silence_ms=1000, quorum=(), quarantine_wait_ms=0, votes=()):
    """Return a ring that has just synchronized. With `silence_ms` None the file has no such line."""
    totem = [("token", str(token_ms)), ("token_coefficient", "0")]
    if silence_ms is not None:
        totem.append(("silence", str(silence_ms)))
    if quarantine_wait_ms:
        totem.append(("quarantine_wait", str(quarantine_wait_ms)))
    world = World(count, seed, totem=totem, quorum=quorum, votes=votes)
    # The production value. With a smaller margin, a new ring waits for the disk.
    world.ring_seq_margin = RING_SEQ_MARGIN
    for nodeid in world.hosts:
        world.start(nodeid)
    assert world.run(60, world.whole)
    return world


def formed(count, seed=0, **options):
    """Return an idle ring. The seed also decides how far the token's rest has advanced."""
    world = just_formed(count, seed, **options)
    world.run(2 + 0.3 * (seed % 10) / 10)
    return world


def links_of(world, side, way):
    """Return the links between some nodes and all others."""
    to_it = {(other, nodeid) for nodeid in side for other in world.hosts if other not in side}
    from_it = {(nodeid, other) for other, nodeid in to_it}
    return frozenset({"both": to_it | from_it, "to it": to_it, "from it": from_it}[way])


def cut_off(world, nodeid, way="both"):
    """Block a node's traffic, including ICMP."""
    world.network.blocked = links_of(world, {nodeid}, way)


def power_off(world, nodeid):
    world.hosts[nodeid].is_on = False
    world.crash(nodeid)


def form_anew(world, asker):
    """Make a member start a new ring with the same members."""
    life = world.lives[asker]
    life.call(lambda: life.node.ring.gather_again(Cause(CauseKind.SYNC_STALLED), life.host.clock(world.now)))


def announce_pause(world, nodeid, seconds, *, hold=True):
    """Announce a pause, and run until the daemon has confirmed it."""
    confirmed = []
    life = world.lives[nodeid]
    life.call(lambda: life.node.pauses.announce(seconds, lambda: confirmed.append(True), hold=hold))
    assert world.run(1, lambda: confirmed)


def went_on_without(world, nodeid):
    """Whether all other running nodes are in a synchronized ring without it."""
    nodes = [life.node for life in world.living if life.nodeid != nodeid]
    return all(node.ring.members and nodeid not in node.ring.members and not node.synchronizing for node in nodes)


def events(world, kind, since):
    return [event for event in world.history if isinstance(event, kind) and event.time > since]


def rings(world, since):
    return {event.ring for event in events(world, Configured, since)}


def quorum_reported_by(world, since):
    """Return the nodes that have sent a quorum notification of any kind."""
    return {event.node for event in events(world, QuorumChanged, since)}


def lost_quorum(world, since):
    return {event.node for event in events(world, QuorumChanged, since) if not event.quorate}


def stall(world, nodeid, seconds):
    """Stop scheduling a daemon. Its host keeps answering, and its clock runs."""
    host = world.hosts[nodeid]
    host.busy_until = max(host.busy_until, world.now + seconds)
    world.health.stalled(nodeid)


def overlaps(world):
    """Return what the simulator's checker finds. A stalled daemon's claim does not count until it runs again."""
    limits = Limits(leases=True, exemptions=world.health.exemptions)
    return [found for found in check_all(world.history, limits) if found.property == "no overlap"]
