"""The actions that a simulation can schedule, such as crashing a daemon or unplugging a network interface."""

from collections.abc import Callable
from functools import partial
from typing import Final

from simulator.cluster import Cluster
from simulator.history import End
from simulator.host import Host
from simulator.incarnation import KILLED, Incarnation
from simulator.knet_incarnation import KnetIncarnation
from simulator.links import PROTECTIONS
from simulator.lock_holders import Holder
from simulator.network import Network
from simulator.scarcity.cpu import Cpu
from simulator.scarcity.streams import Stream
from simulator.wills import send_will
from simulator.witness.server import SimulatedWitness
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.membership.gather import give_up
from totemd.totem.membership.state import State

GUEST_PID: Final = 1_000_000
"""Short-lived simulated clients ("guests") get pids above this, so that they cannot collide with other clients."""

DOWNCHECK_S: Final = 0.1
"""The longest delay before a node notices a change of its interface."""


def crash(world: Cluster, life: Incarnation, survives: float) -> None:
    """Crash the daemon. `survives` says whether its writes in progress reach the disk."""
    life.host.in_flight_survives = bool(survives)
    life.end(End.CRASH, "killed")


def off(world: Cluster, life: Incarnation, survives: float) -> None:
    """Power a simulated host off. Its kernel stops replying, and the other nodes get no crash notice.

    `survives` says whether the disk writes in progress complete.
    """
    life.host.is_on = False
    crash(world, life, survives)


def will(world: Cluster, life: Incarnation, survives: float, late_s: float, older: float) -> None:
    """Crash a daemon, and send its crash notice ("last will") to the other nodes `late_s` seconds later.

    A running daemon prepares this notice in advance and keeps updating it. `older` selects the version to send: 0 is
    the latest, 1 the one before, and so on. `survives` says whether disk writes in progress complete.
    """
    crash(world, life, survives)
    send_will(world, life, late_s, int(older))


def leave(world: Cluster, life: Incarnation) -> None:
    """Tell the daemon to stop."""
    life.leaving = True
    life.call(lambda: life.node.leave(life.host.clock(world.now)))


def reload(world: Cluster, life: Incarnation, token_ms: float) -> None:
    """Set the token timeout in a simulated node's corosync.conf, and reload the file."""
    world.set_totem(life.nodeid, "token", str(int(token_ms)))
    life.call(lambda: life.node.request_reload(lambda error: None))


def _silence(world: Cluster, life: Incarnation, silence_ms: float) -> None:
    """Set totem.silence: on all nodes of a managed cluster, and otherwise in this node's file."""
    if life.replicated is not None:
        life.replicated.edit(int(silence_ms), 30, "silence")
        return
    world.set_totem(life.nodeid, "silence", str(int(silence_ms)))
    life.call(lambda: life.node.request_reload(lambda error: None))


def rekey(world: Cluster, life: Incarnation, which: float) -> None:
    """Switch every node's corosync.conf to the encryption options `PROTECTIONS[which]`, and reload on all nodes."""
    for nodeid in world.hosts:
        for key, value in PROTECTIONS[int(which)].items():
            world.set_totem(nodeid, key, value)
    life.call(lambda: life.node.cfg.reload(lambda error: None))


def _direct(world: Cluster, host: Host, yes: float) -> None:
    """Turn `totem.direct_token` on (`yes` is nonzero) or off in the host's corosync.conf, and reload the file."""
    world.set_totem(host.nodeid, "direct_token", "yes" if yes else "no")
    _reload_file(world, host)


def write_nodelist(world: Cluster, host: Host, listed: str, version: str) -> None:
    """Set the nodelist and config_version in a simulated host's corosync.conf, and reload the file.

    `listed` is a comma-separated list of node ids.
    """
    world.set_nodelist(host.nodeid, tuple(map(int, listed.split(","))), int(version))
    _reload_file(world, host)


def renumber(world: Cluster, host: Host, nodeid: str, other: str) -> None:
    """Replace the node id `nodeid` with `other` in the host's corosync.conf, and reload the file."""
    world.files.set_nodeid(host.nodeid, int(float(nodeid)), int(float(other)))
    _reload_file(world, host)


def write_device(world: Cluster, host: Host, votes: str) -> None:
    """Set the quorum device's votes in a simulated host's corosync.conf, and reload the file.

    Zero votes removes the device.
    """
    world.files.set_device_votes(host.nodeid, int(float(votes)))
    _reload_file(world, host)


def _reload_file(world: Cluster, host: Host) -> None:
    """Make the host's daemon reload its configuration file. If the daemon is stalled, wait until it runs again."""
    if host.busy_until > world.now:
        world.at(host.free_at(world.now), _reload_file, world, host)
        return
    life = world.lives.get(host.nodeid)
    if life is not None and life.alive:
        node = life.node
        life.call(lambda: node.request_reload(lambda error: None))


def expect(world: Cluster, life: Incarnation, votes: float) -> None:
    """Set the expected votes of the whole cluster."""
    if life.node.votequorum is not None:
        votequorum = life.node.votequorum
        life.call(lambda: votequorum.set_expected(int(votes)))


def force(world: Cluster, life: Incarnation, votes: float, seconds: float, yes: float) -> None:
    """Override the ring's expected votes for `seconds`. `yes` means that the operator accepts the risk of split
    brain.
    """
    if life.node.votequorum is not None:
        votequorum = life.node.votequorum
        life.call(lambda: votequorum.force_expected(int(votes), int(seconds), yes=bool(yes)))


def vote(world: Cluster, life: Incarnation, nodeid: float, votes: float) -> None:
    """Set a node's votes."""
    if life.node.votequorum is not None:
        votequorum = life.node.votequorum
        life.call(lambda: votequorum.set_votes(int(nodeid), int(votes)))


def interface_down(world: Cluster, host: Host, seconds: float) -> None:
    """Take the host's interface down for `seconds`."""
    if host.link_up:
        host.link_up = False
        world.at(world.now + DOWNCHECK_S * host.random.random(), _interface_seen, world, host, False)
        world.at(world.now + seconds, interface_up, world, host)


def interface_up(world: Cluster, host: Host) -> None:
    """Bring the host's interface back up, if it is down."""
    if not host.link_up:
        host.link_up = True
        world.at(world.now + DOWNCHECK_S * host.random.random(), _interface_seen, world, host, True)


def unplug(world: Cluster, host: Host, number: int, seconds: float) -> None:
    """Take the host's interface on one link down for `seconds`."""
    links = world.links
    if links is not None and links.has_interface(host.nodeid, number):
        links.unplug(host.nodeid, number)
        world.at(world.now + DOWNCHECK_S * host.random.random(), links_seen, world, host)
        world.at(world.now + seconds, _plug_in, world, host, number)


def _plug_in(world: Cluster, host: Host, number: int) -> None:
    assert world.links is not None
    world.links.plug_in(host.nodeid, number)
    world.at(world.now + DOWNCHECK_S * host.random.random(), links_seen, world, host)


def links_seen(world: Cluster, host: Host) -> None:
    """Make a simulated daemon recheck which of its network interfaces are up, if it uses the knet transport."""
    life = world.knet_life(host.nodeid)
    if host.busy_until > world.now:
        world.at(host.free_at(world.now), links_seen, world, host)
    elif life is not None:
        life.call(life.look_at_interfaces)


def _interface_seen(world: Cluster, host: Host, up: bool) -> None:
    life = world.lives.get(host.nodeid)
    if host.busy_until > world.now:
        world.at(host.free_at(world.now), _interface_seen, world, host, up)
    elif isinstance(life, KnetIncarnation):
        life.call(life.look_at_interfaces)
    elif life is not None and host.link_up == up:
        life.call(lambda: life.node.interface_changed(up=up, now=host.clock(world.now)))


def _pause(world: Cluster, host: Host, seconds: float) -> None:
    host.busy_until = max(host.busy_until, world.now + seconds)
    world.health.stalled(host.nodeid)


def _stall(world: Cluster, host: Host, seconds: float) -> None:
    host.stand(seconds, world.now)
    if seconds:
        world.health.stalled(host.nodeid, clock_stops_s=seconds)


def _jump(world: Cluster, host: Host, seconds: float) -> None:
    host.jump(seconds)
    life = world.lives.get(host.nodeid)
    if life is not None:
        life.call(lambda: None)


def _drift(world: Cluster, host: Host, rate: float) -> None:
    host.set_rate(rate, world.now)
    life = world.lives.get(host.nodeid)
    if life is not None:
        life.call(lambda: None)


def _slow(world: Cluster, host: Host, factor: float, seconds: float) -> None:
    host.slowness = max(1.0, factor)

    def over() -> None:
        host.slowness = 1.0

    world.at(world.now + seconds, over)


def _port(world: Cluster, host: Host, in_megabits: float, out_megabits: float, queue_kib: float) -> None:
    for network in world.networks:
        network.switch.limit(host.nodeid, world.now, in_megabits, out_megabits, queue_kib)


def _nojoin(world: Cluster, host: Host, speaker: float, seconds: float) -> None:
    host.joins_lost_until[int(speaker)] = world.now + seconds


def _cpu(world: Cluster, host: Host, share: float) -> None:
    host.cpu = Cpu(share, world.now, host.random.random()) if share else None


def _budget(world: Cluster, host: Host, factor: float) -> None:
    if host.cpu is not None and host.cpu.used_s:
        _cpu(world, host, factor * host.cpu.use(world.now))


def _slowdisk(world: Cluster, host: Host, seconds: float) -> None:
    host.disk_delay_s = seconds


def _baddisk(world: Cluster, host: Host) -> None:
    host.disk_refuses = True


def _gooddisk(world: Cluster, host: Host) -> None:
    host.disk_refuses = False


def _fulldisk(world: Cluster, host: Host, seconds: float) -> None:
    host.full_until = world.now + seconds


def _choke(world: Cluster, host: Host, share: float, seconds: float) -> None:
    host.choke_share = share
    host.choke_until = world.now + seconds


def _announce(world: Cluster, life: Incarnation, seconds: float, stall_s: float) -> None:
    """Simulate a planned pause: the daemon warns the ring that it may be unresponsive for up to `seconds`.

    Once all members have received the warning, the daemon's host stalls for `stall_s` seconds.
    """

    def stall() -> None:
        # The pause counts from its delivery, which a fault may have delayed.
        world.health.announced(seconds)
        _stall(world, life.host, stall_s)

    life.call(lambda: life.node.pauses.announce(int(seconds), lambda: world.at(world.now, stall)))


def _step_out(world: Cluster, life: Incarnation, seconds: float, frozen_s: float, clock_stops: float) -> None:
    """Announce a pause that lets the ring go on, and then freeze the daemon and its store for `frozen_s`."""

    def freeze() -> None:
        _freeze(world, life, frozen_s)
        if clock_stops:
            _stall(world, life.host, frozen_s)
        else:
            life.host.silent_until = world.now + frozen_s
            _pause(world, life.host, frozen_s)

    life.call(lambda: life.node.pauses.announce(int(seconds), lambda: world.at(world.now, freeze), hold=False))


def _burst(world: Cluster, life: Incarnation, count: float, size: float) -> None:
    life.process.send_all(int(count), int(size))


def _stream(world: Cluster, life: Incarnation, count: float, size: float, interval_s: float) -> None:
    world.streams.append(Stream(life, int(count), int(size), interval_s))
    world.streams[-1].send()


def _guest(world: Cluster, life: Incarnation, seconds: float) -> None:
    world.guests += 1
    life.invite(GUEST_PID + world.guests, seconds)


def _kill(world: Cluster, life: Incarnation, nodeid: float) -> None:
    life.call(lambda: life.node.cfg.kill_node(int(nodeid), KILLED))


def _accuse(world: Cluster, life: Incarnation, nodeid: float) -> None:
    """Make the node declare `nodeid` failed, as its failure detector would."""
    core, accused = life.node.ring.core, int(nodeid)

    def lie() -> None:
        state = core.membership.state
        can_gather = state is State.GATHER or (state is State.OPERATIONAL and core.membership.settled)
        if can_gather and accused != core.me and accused in core.membership.proc:
            core.now = life.node.now
            give_up(core, Cause(CauseKind.SILENT, (accused,)), unilateral=False)

    life.call(lie)


def _work(world: Cluster, life: Incarnation, count: float) -> None:
    if life.store is not None:
        life.store.work(int(count))


def _hold(world: Cluster, host: Host, lease_s: float, seconds: float, survives_s: float) -> None:
    assert world.file_checker is not None
    Holder(
        world,
        world.file_checker,
        host.nodeid,
        min(max(0.5, lease_s), 3600.0),
        world.now + seconds,
        world.now + survives_s,
    )


def _freeze(world: Cluster, life: Incarnation, seconds: float) -> None:
    if life.store is not None:
        life.store.freeze(seconds)


def _respawn(world: Cluster, life: Incarnation, seconds: float, _unused: float) -> None:
    if life.store is not None and life.store.alive:
        life.store.kill()
        world.at(world.now + seconds, life.restart_store)


def _send(world: Cluster, life: Incarnation, count: float, size: float, safe: float) -> None:
    accepted = life.process.accepted
    life.process.send(int(count), int(size), bool(safe))
    if count and life.process.joined and life.process.accepted == accepted and not world.health.is_scarce:
        world.health.refusals.append((world.now, life.nodeid))


NETWORK_ACTIONS: Final[dict[str, Callable[..., None]]] = {
    "split": Network.split,
    "bridge": Network.bridge,
    "oneway": Network.cut,
    "heal": Network.heal,
    "nomulticast": Network.stop_multicast,
    "multicast": Network.restore_multicast,
    "nounicast": Network.stop_unicast,
    "unicast": Network.restore_unicast,
    "loss": lambda network, share: network.lose(float(share)),
}


def _dislike(world: Cluster, host: Host, seconds: float) -> None:
    host.rejects_config_until = world.now + seconds


def _edit(world: Cluster, life: Incarnation, token_ms: float, seconds: float) -> None:
    if life.replicated is not None:
        life.replicated.edit(int(token_ms), int(seconds))


def _revote(world: Cluster, life: Incarnation, nodeid: float, votes: float) -> None:
    if life.replicated is not None:
        life.replicated.revote(int(nodeid), int(votes))


def _set_witness(world: Cluster, life: Incarnation, *, adds: bool) -> None:
    if life.replicated is not None and world.witness_server is not None:
        voters = list(life.node.configuration.voter_keys)
        life.replicated.set_witness(world.witness_server.enrol(voters) if adds else 0)


def _unlist(world: Cluster, life: Incarnation, nodeid: float) -> None:
    if life.replicated is not None:
        life.replicated.unlist(int(nodeid))


WITNESS_ACTIONS: Final[dict[str, Callable[..., None]]] = {
    "witness_stop": SimulatedWitness.stop,
    "witness_cut": SimulatedWitness.cut,
    "witness_lag": SimulatedWitness.lag,
    "survivor": SimulatedWitness.expect_survivor,
}

LINK_ACTIONS: Final[dict[str, Callable[..., None]]] = {
    "cut": Network.cut,
    "mend": Network.heal,
    "lose": lambda network, share: network.lose(float(share)),
    "lag": lambda network, seconds: network.delay(float(seconds)),
    "narrow": lambda network, mtu_bytes: network.narrow(int(float(mtu_bytes))),
}
"""The simulator actions that affect only one of the redundant knet links, by name."""
FILE_ACTIONS: Final[dict[str, Callable[..., None]]] = {
    "list": write_nodelist,
    "renumber": renumber,
    "device": write_device,
}
"""The simulator actions that edit a node's corosync.conf, by name. If its daemon is running, it reloads the file."""
HOST_ACTIONS: Final[dict[str, Callable[..., None]]] = {
    "pause": _pause,
    "stall": _stall,
    "jump": _jump,
    "drift": _drift,
    "slow": _slow,
    "port": _port,
    "nojoin": _nojoin,
    "cpu": _cpu,
    "budget": _budget,
    "slowdisk": _slowdisk,
    "baddisk": _baddisk,
    "gooddisk": _gooddisk,
    "fulldisk": _fulldisk,
    "down": interface_down,
    "direct": _direct,
    "choke": _choke,
    "dislike": _dislike,
    "hold": _hold,
}
LIFE_ACTIONS: Final[dict[str, Callable[..., None]]] = {
    "send": _send,
    "burst": _burst,
    "stream": _stream,
    "guest": _guest,
    "kill": _kill,
    "work": _work,
    "freeze": _freeze,
    "respawn": _respawn,
    "accuse": _accuse,
    "announce": _announce,
    "stepout": _step_out,
    "part": lambda world, life: life.process.part(),
    "join": lambda world, life: life.process.join(),
    "expect": expect,
    "force": force,
    "vote": vote,
    "reload": reload,
    "silence": _silence,
    "rekey": rekey,
    "edit": _edit,
    "revote": _revote,
    "unlist": _unlist,
    "witness_add": partial(_set_witness, adds=True),
    "witness_remove": partial(_set_witness, adds=False),
    "crash": crash,
    "off": off,
    "will": will,
    "leave": leave,
}
