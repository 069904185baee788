"""One run of a daemon on a simulated host. It replaces the real event loop, sockets and disk with simulated ones.

Datagrams wait in bounded socket buffers, and each event loop iteration reads them as the real transport does. While a
ring sequence number is being written to disk, the node's packets and other outputs are held back.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Final, Protocol

from simulator.config_files import ConfigFiles
from simulator.health import HealthLog
from simulator.history import End, Ended
from simulator.host import CLOCK_GRAIN_S, Host
from simulator.process import GROUP, Guest, Process
from simulator.render import datagram_line, state_line
from simulator.replicated import CONFIGURATION_EFFECTS, Replicated, stored_on
from simulator.seals import Seals
from simulator.simulation import Daemon, Simulation
from simulator.stores import FileChecker, SimulatedStore
from totemd.errors import BadPacket, ServiceError
from totemd.ids import NodeId
from totemd.managed.change import Change
from totemd.node import Node
from totemd.node.catching_up import CatchingUp
from totemd.node.disk_faults import RING_FILE
from totemd.node.effects import (
    AskWitness,
    ConfigureLogs,
    Exit,
    NodeEffect,
    PersistFile,
    ReadConfiguration,
    ReopenLogs,
    SendNow,
    UseNodelist,
    WriteConfiguration,
)
from totemd.node.held_effects import HeldEffects
from totemd.node.links.arrival import ReadOrder
from totemd.node.links.envelope import Datagram, OneLink, Plain
from totemd.node.links.knet_links import KnetMaker
from totemd.services.changes.ledger import COMMITTED_FILE
from totemd.totem.effects import Broadcast, LastWill, Log, PersistRingSeq, ProbeHosts, Unicast
from totemd.totem.membership.last_will import NO_WILL
from totemd.totem.membership.state import State
from totemd.totem.membership.stored_number import stored_at_start
from totemd.wire.packets import Join, decode_packet
from totemd.wire.witness import Action, Request, Result

BATCH_MAX: Final = 256
DATA_BUFFER_BYTES: Final = 1024 * 1024
"""The capacity of a simulated daemon's receive buffer for messages, in bytes. Further packets are dropped."""
TOKEN_BUFFER_PACKETS: Final = 1000
"""The capacity of a simulated daemon's receive buffer for tokens, in packets. Further packets are dropped."""

WILLS_MAX: Final = 4

TURN_MIN_S: Final = 0.00002
TURN_SPREAD_S: Final = 0.00008
STALL_QUIET_S: Final = 10.0
"""The real daemon tells its node of at most one stall in this time (`totemd.daemon.stalls`)."""
RELOAD_S: Final = 0.005
TAKEN_OUT: Final = "was taken out of the cluster"
KILLED: Final = "the schedule wants it"
_REQUESTED: Final = TAKEN_OUT, KILLED, "has left the cluster", "was replaced by another host"

_PHASES: Final = {"gather": State.GATHER, "commit": State.COMMIT, "recovery": State.RECOVERY}


_PLAIN: Final = Plain()


class Transport(Protocol):
    """The interface through which a simulated daemon sends packets and probes other hosts."""

    def transmit(self, host: Host, target: NodeId, data: bytes, *, unicast: bool) -> None:
        """Send a packet from `host` to node `target` over the simulated network.

        `unicast` is false if the packet is one receiver's copy of a multicast.
        """

    def ask_witness(self, asker: Incarnation, request: Request) -> None:
        """Send a request to the simulated witness."""

    def send_to(self, host: Host, where: str, data: bytes) -> None:
        """Send a packet from `host` to the address `where`."""

    def broadcast(self, host: Host, data: bytes) -> None:
        """Send a multicast from `host`."""

    def probe_host(self, asker: Incarnation, target: NodeId, *, wants_daemon: bool) -> None:
        """Test whether the host of node `target` is up, and pass any reply to the daemon `asker`.

        With `wants_daemon`, also test whether a daemon is listening on that host.
        """

    def drops_leave(self, host: Host, target: NodeId) -> bool:
        """Return whether to drop the next packet from `host` to `target`, to simulate a lost leave message."""


@dataclass(frozen=True)
class Environment:
    """The dependencies of a simulated daemon, such as its network, its configuration files and its test client."""

    transport: Transport
    files: ConfigFiles
    health: HealthLog
    seals: Seals | None
    file_checker: FileChecker | None
    new_process: Callable[[Incarnation], Process]
    ring_seq_margin: int


class Incarnation(Daemon):
    """One run of a simulated daemon, from start to exit or crash.

    This class simulates the daemon's event loop, sockets and disk writes.
    """

    def __init__(
        self, sim: Simulation, env: Environment, host: Host, number: int, knet: KnetMaker | None = None
    ) -> None:
        super().__init__(sim, host, number)
        self.env = env
        self.wills: deque[LastWill] = deque([NO_WILL], maxlen=WILLS_MAX)
        """The latest datagrams that this daemon has prepared to tell its peers if it crashes, oldest first."""
        self._tokens: deque[tuple[bytes, str]] = deque()
        self._inbox: deque[tuple[bytes, str]] = deque()
        self._inbox_bytes = 0
        self._reading = ReadOrder()
        self._turn_at = inf
        self.overflows = 0
        """The number of datagrams that found their receive buffer full."""
        self._last_turn_s = 0.0
        self._stall_told_at = -inf
        stored_seq = stored_at_start(host.ring_seq or 0, env.ring_seq_margin)
        self._held = HeldEffects(self._perform, self._write_ring_seq, stored_seq)
        self._ring_seq_in_flight: int | None = None
        self._files_in_flight: dict[str, PersistFile] = {}
        self.process = env.new_process(self)
        self.guests: list[Guest] = []
        stored: dict[str, bytes] = {}
        if sim.schedule.managed:
            stored = stored_on(host, env.files.text(self.nodeid))
            configuration = env.files.load_on(host, Change.decode(stored[COMMITTED_FILE]).text)
        else:
            configuration = env.files.configuration(self.nodeid)
        self.replicated = Replicated(self, env.files, configuration) if stored else None
        self.node = Node(
            configuration,
            stored_ring_seq=host.ring_seq or 0,
            load_file=host.files.get,
            incarnation=str(number),
            own_uid=0,
            random=Random(f"{sim.schedule.seed} life {number}").random,
            emit=self._emit,
            now=host.clock(sim.now),
            seal=env.seals.maker(self) if env.seals is not None else None,
            knet=knet,
            stored_changes=stored,
            open_box=None if self.replicated is None else self.replicated.open_box,
            ring_seq_margin=env.ring_seq_margin,
            boot="1" if sim.schedule.history else None,
        )
        if sim.schedule.one_socket:
            # The simulated file names transport udp also for udpu.
            self.node.ring.core.traffic.has_multicast = False
        if sim.schedule.has_scarcity or any(action.verb == "nounicast" for action in sim.schedule.actions):
            # Elsewhere echoes would change no decision, and only cost time.
            self.node.paths.enable()
        # A daemon starts only once it can write.
        host.disk_refuses = False
        host.ring_seq = stored_seq
        if stored and self.node.encrypted_envelope is not None:
            identity = host.identity if sim.schedule.has_witness else None
            CatchingUp(self.node, identity, Random(f"{sim.schedule.seed} catching up {number}").randbytes)
        self.process.connect()
        self.store = SimulatedStore(self, env.file_checker) if env.file_checker is not None else None

    def start(self) -> None:
        """Start the simulated daemon, its CPG test client and, if it has one, its totemd-files process."""
        if self.replicated is not None:
            self.replicated.notice()
        self.call(lambda: self.node.start(self.host.clock(self.sim.now)))
        self.process.join()
        if self.store is not None:
            self.store.start()

    def restart_store(self) -> None:
        """Restart the killed process that holds this node's replica of the shared files."""
        if self.alive and self.store is not None and self.env.file_checker is not None:
            self.store = SimulatedStore(self, self.env.file_checker, self.store.restarts + 1)
            self.store.start()

    def invite(self, pid: int, seconds: float) -> None:
        """Start a libcpg client with process id `pid`, which joins the test cpg group. Kill it after `seconds`."""
        guest = Guest()
        self.node.cpg.connect(guest)
        self.call(lambda: self.node.cpg.join(guest, GROUP, pid))
        self.guests.append(guest)
        self.sim.at(self.sim.now + seconds, self._kill, guest)

    def _kill(self, guest: Guest) -> None:
        if self.host.busy_until > self.sim.now:
            self.sim.at(self.host.free_at(self.sim.now), self._kill, guest)
            return
        self.guests.remove(guest)
        self.call(lambda: self.node.cpg.disconnect(guest))

    @property
    def has_forced_votes(self) -> bool:
        """Whether an operator's temporary override of the expected votes is in effect on this node."""
        votequorum = self.node.votequorum
        return votequorum is not None and votequorum.forced.now is not None

    @property
    def awaits_quorum(self) -> bool:
        """Whether this simulated daemon still reports no quorum, although its ring's members have enough votes.

        This is possible because some votes count only after a delay, for example when a member has just restarted,
        or the witness has yet to answer a claim.
        """
        votequorum, witness = self.node.votequorum, self.node.witness
        if witness is not None and not self.node.has_quorum and (request := witness.exchange.pending) is not None:
            # A claim that was refused, or has failed, is repeated for ever.
            is_hopeful = witness.exchange.result in (None, Result.OK, Result.CONFLICT) and not witness.exchange.error
            is_first = witness.exchange.result is None
            if (request.action is Action.CLAIM or is_first) and is_hopeful:
                return True
        if votequorum is None or votequorum.quorate or self.sim.schedule.quorum:
            return False
        info = votequorum.get_info()
        return info.total_votes >= info.quorum

    @property
    def writes(self) -> bool:
        """Whether a write of the ring sequence number to the simulated disk is still in progress."""
        # A write begun on a slow disk may outlast that fault.
        return self._ring_seq_in_flight is not None

    @property
    def held_effects(self) -> int:
        """The number of outgoing packets and other IO requests that are waiting for a disk write to complete."""
        return len(self._held)

    # Inputs

    def call(self, action: Callable[[], object]) -> None:
        """Run the function `action` inside this simulated daemon, and schedule its next event loop iteration."""
        if not self.alive:
            return
        self.node.now = self.host.clock(self.sim.now)
        if self.host.cpu is not None:
            self.host.cpu.wake(self.sim.now)
        try:
            action()
        except ServiceError:
            self._use_token()
            self._wake()
            raise
        except Exception as error:
            self._report_exception(error)
        self._use_token()
        self._wake()

    def _use_token(self) -> None:
        try:
            self.node.use_token(self.host.clock(self.sim.now))
            self.node.ring.core.check()
        except Exception as error:
            self._report_exception(error)

    def arrive(self, data: bytes, source: str, *, unicast: bool) -> None:
        """Queue a datagram from the address `source` for this simulated daemon to read.

        Drop the datagram if the socket buffer is full, the daemon is dead, or the host's link is down. If the daemon
        has a separate token socket, `unicast` datagrams go to that socket.
        """
        if not self.alive or not self.host.link_up:
            return
        if unicast and not self.sim.schedule.one_socket:
            if len(self._tokens) < TOKEN_BUFFER_PACKETS:
                self._tokens.append((data, source))
            else:
                self.overflows += 1
        elif self._inbox_bytes + len(data) <= DATA_BUFFER_BYTES:
            self._inbox.append((data, source))
            self._inbox_bytes += len(data)
        else:
            self.overflows += 1
        if self.host.busy_until <= self.sim.now:
            self._turn()
        else:
            self._schedule_turn(self.host.next_turn_at)

    def host_probe_answered(self, nodeid: NodeId, has_daemon: bool) -> None:
        """Tell this daemon that the host of node `nodeid` has answered a probe, and whether a daemon listens there."""
        host, sim = self.host, self.sim
        if self.alive and host.busy_until > sim.now:
            sim.at(host.free_at(sim.now), self.host_probe_answered, nodeid, has_daemon)
            return
        self.call(lambda: self.node.machine_answered(nodeid, host.clock(sim.now), has_daemon=has_daemon))

    def _schedule_turn(self, at: float) -> None:
        """Schedule the daemon's next event loop iteration for the time `at`, unless an earlier one is scheduled."""
        # No wake-up is lost by this, because every iteration schedules the next one.
        if at < self._turn_at:
            self._turn_at = at
            self.sim.at(at, self._run_scheduled_turn, at)

    def _run_scheduled_turn(self, at: float) -> None:
        if at != self._turn_at or not self.alive:
            return
        self._turn_at = inf
        if self.sim.now < self.host.busy_until:
            self._schedule_turn(self.host.next_turn_at)
        elif self._inbox or self._tokens or self.host.moment(self.node.next_deadline()) <= self.sim.now:
            self._turn()
        else:
            self._wake()

    def _turn(self) -> None:
        """Run one iteration of the simulated daemon's event loop: handle received datagrams and due timers."""
        sim, host, node = self.sim, self.host, self.node
        now = host.clock(sim.now)
        if sim.trace is not None:
            waiting = len(self._tokens) + len(self._inbox)
            sim.trace.line(sim.now, self.nodeid, f"turn, {waiting} waiting, {state_line(node.ring.core)}")
        sim.steps += 1
        try:
            if host.cpu is not None:
                host.cpu.wake(sim.now)
                self._tell_of_stall(now)
            datagrams, exhausted = self._receive()
            if datagrams:
                if sim.trace is not None:
                    for data, source in datagrams:
                        sim.trace.line(sim.now, self.nodeid, f"from {source}: {datagram_line(data)}")
                node.receive_datagrams(datagrams, now, exhausted=exhausted)
            if node.next_deadline() <= now:
                if sim.trace is not None:
                    sim.trace.line(sim.now, self.nodeid, "timer")
                node.handle_timer(now)
            node.use_token(now)
            node.ring.core.check()
        except Exception as error:
            self._report_exception(error)
        self.env.health.ran(self.nodeid)
        took_s = (TURN_MIN_S + TURN_SPREAD_S * host.random.random()) * host.slowness
        if host.cpu is not None:
            took_s = self._last_turn_s = max(took_s, host.cpu.free_at - sim.now)
        host.busy_until = max(host.busy_until, sim.now + took_s)
        if host.slowness > 1 or host.cpu is not None:
            self.env.health.busy(self.nodeid, host.busy_until)
        self._die_if_due()
        self._wake()

    def _tell_of_stall(self, now: float) -> None:
        """Tell the node if its quota has held up the last iteration, by the rules of the real event loop."""
        bound_s = self.node.configuration.totem.token_retransmit_timeout_s
        if self._last_turn_s > bound_s and now >= self._stall_told_at + STALL_QUIET_S:
            self._stall_told_at = now
            self.node.stood_still(self._last_turn_s, "the process was not scheduled", {}, now)

    def _receive(self) -> tuple[list[Datagram], bool]:
        """Read a token, or else one batch of unicasts and messages, from the simulated sockets.

        Return the datagrams read, and whether the message socket was drained.
        """
        # The message socket is skipped if the node already has all messages up to the token's sequence number.
        datagrams: list[Datagram] = []
        while self._tokens and not datagrams:
            self._read(*self._tokens.popleft(), datagrams)
        if self._reading.is_token_enough(datagrams[0] if datagrams else None, self.node.has_all_up_to):
            return datagrams, False
        while self._tokens:
            self._read(*self._tokens.popleft(), datagrams)
        for _ in range(min(BATCH_MAX, len(self._inbox))):
            data, source = self._inbox.popleft()
            self._inbox_bytes -= len(data)
            self._read(data, source, datagrams)
        return datagrams, not self._inbox

    def _read(self, data: bytes, source: str, into: list[Datagram]) -> None:
        if self.host.cpu is not None:
            self.host.cpu.receive(len(data), self.sim.now)
        known = len(into)
        self._open(data, source, into)
        # Only now can a join be told from other packets, because it may have been encrypted.
        if self.host.joins_lost_until and len(into) > known and self._is_lost_join(into[-1][0]):
            into.pop()

    def _is_lost_join(self, packet: bytes) -> bool:
        try:
            join = decode_packet(packet)
        except BadPacket:
            return False
        return isinstance(join, Join) and self.sim.now < self.host.joins_lost_until.get(join.sender, 0.0)

    @property
    def _envelope(self) -> OneLink:
        return self.node.encrypted_envelope or _PLAIN

    def _open(self, data: bytes, source: str, into: list[Datagram]) -> None:
        """Decrypt a received datagram if necessary, and append the Totem packet in it, if any, to `into`."""
        opened = self._envelope.open(data, source, self.host.clock(self.sim.now))
        if opened is not None:
            if self.env.seals is not None:
                self.env.seals.opened(self, data, opened)
            into.append(opened)

    def _wake(self) -> None:
        """Schedule the daemon's next event loop iteration, for waiting datagrams or its next timer."""
        if not self.alive:
            return
        if self.node.stopping:
            self.env.health.stopping(self.nodeid)
        now = self.sim.now
        at = now if self._inbox or self._tokens else self.host.moment(self.node.next_deadline())
        if at == inf:
            return
        busy_until = self.host.busy_until
        if at <= now and busy_until <= now:
            # Never run twice in the same instant: a node that is always due would stop virtual time.
            at = now + CLOCK_GRAIN_S
        self._schedule_turn(max(at, self.host.next_turn_at))

    # Effects

    def _emit(self, effect: NodeEffect) -> bool:
        if not self.alive:
            return False
        if self.sim.trace is not None:
            self.sim.trace.effect(self.sim.now, self.nodeid, effect)
        if isinstance(effect, WriteConfiguration) and self.replicated is not None:
            self.replicated.notice()
        if self._held.holding:
            if not self._held.add(effect):
                self.end(End.EXIT, "a disk write stalled, and the queue of packets and other I/O behind it overflowed")
        elif self.dies_in == ("sync", 0) and isinstance(effect, Unicast) and self.node.ring.state is State.RECOVERY:
            # The token is sent before the ring is installed. The crash loses it, so only some members install.
            self.sim.at(self.sim.now, self._perform, effect)
        else:
            self._perform(effect)
        self._die_if_due()
        return self._held.writing

    def _perform(self, effect: NodeEffect) -> None:
        sim, host = self.sim, self.host
        if not self.alive:
            return
        if isinstance(effect, Unicast):
            self.env.transport.transmit(host, effect.nodeid, self._wrapped(effect.data, effect.nodeid), unicast=True)
        elif isinstance(effect, Broadcast):
            self.env.transport.broadcast(host, self._wrapped(effect.data, None))
        elif isinstance(effect, SendNow):
            if effect.address is None:
                self.env.transport.broadcast(host, effect.data)
            else:
                self.env.transport.send_to(host, effect.address, effect.data)
        elif isinstance(effect, ProbeHosts):
            for nodeid in effect.nodes:
                self.env.transport.probe_host(self, nodeid, wants_daemon=bool(effect.data))
        elif isinstance(effect, AskWitness):
            self.env.transport.ask_witness(self, effect.request)
        elif isinstance(effect, PersistRingSeq):
            self._held.persist(effect)
        elif isinstance(effect, PersistFile):
            self._files_in_flight[effect.name] = effect
            sim.at(sim.now + host.draw_write_latency_s(), self._file_written, effect.name)
        elif isinstance(effect, ReadConfiguration):
            sim.at(sim.now + RELOAD_S, self._configuration_read)
        elif isinstance(effect, CONFIGURATION_EFFECTS) and self.replicated is not None:
            self.replicated.perform(effect)
        elif isinstance(effect, Exit):
            requested = self.leaving or any(words in effect.reason for words in _REQUESTED)
            self.end(End.LEAVE if requested else End.EXIT, effect.reason)
        elif isinstance(effect, LastWill):
            data = effect.data and self._envelope.wrap_will(effect.data)
            if data and self.env.seals is not None:
                self.env.seals.sealed(self, data, effect.data)
            self.wills.append(LastWill(data, effect.repeat, effect.copies))
        else:
            assert isinstance(effect, Log | ReopenLogs | ConfigureLogs | UseNodelist)

    def _wrapped(self, data: bytes, to: NodeId | None) -> bytes:
        wrapped = self._envelope.wrap(data, to)
        if self.env.seals is not None:
            self.env.seals.sealed(self, wrapped, data)
        return wrapped

    def _write_ring_seq(self, seq: int) -> None:
        self._ring_seq_in_flight = seq
        self.sim.at(self.sim.now + self.host.draw_write_latency_s(), self._persisted, seq)

    def _persisted(self, seq: int) -> None:
        host = self.host
        if not self.alive:
            return
        if host.busy_until > self.sim.now:
            self.sim.at(host.free_at(self.sim.now), self._persisted, seq)
            return
        self._ring_seq_in_flight = None
        error, is_on_disk = host.draw_write_result()
        if is_on_disk:
            host.ring_seq = seq
        if error is None:
            self._held.written(seq)
        elif self._held.failed():
            self.call(lambda: self.node.persist_failed(error, host.clock(self.sim.now)))
        if error is not None or self.node.disk.failing:
            self.call(lambda: self.node.write_ended(RING_FILE, error, host.clock(self.sim.now)))
        self._resume()

    def _resume(self) -> None:
        if self._held.resume():
            self.call(lambda: self.node.effects_performed(self.host.clock(self.sim.now)))

    def _file_written(self, name: str) -> None:
        # Store the latest content, because a later write replaces an unfinished one.
        if self.alive and name in self._files_in_flight:
            file = self._files_in_flight.pop(name)
            error, is_on_disk = self.host.draw_write_result()
            if is_on_disk:
                self.host.files[name] = file.data
            self.call(lambda: self.node.file_stored(name, file.ticket, error, self.host.clock(self.sim.now)))

    def _configuration_read(self) -> None:
        if self.host.busy_until > self.sim.now:
            self.sim.at(self.host.free_at(self.sim.now), self._configuration_read)
            return
        configuration = self.env.files.configuration(self.nodeid)
        self.call(lambda: self.node.configuration_read(configuration, self.host.clock(self.sim.now)))

    # Termination

    def _report_exception(self, error: Exception) -> None:
        """Report an exception in the daemon's code as a violation, and end the simulated daemon."""
        self.sim.report_exception(self.nodeid, error)
        self.end(End.CRASH, "an exception escaped")

    def _die_if_due(self) -> None:
        if self.dies_in is None or not self.alive:
            return
        phase, effects = self.dies_in
        state = self.node.ring.state
        within = state is State.OPERATIONAL and self.node.synchronizing if phase == "sync" else state is _PHASES[phase]
        if within and effects <= 0:
            self.host.in_flight_survives = self.host.random.random() < 0.5
            self.end(End.CRASH, f"in phase {phase}")
        elif within:
            self.dies_in = phase, effects - 1

    def end(self, how: End, reason: str) -> None:
        """End this daemon, record how and why, and complete or drop its unfinished disk writes."""
        if self.alive:
            self.note(Ended(self.sim.now, self.nodeid, self.number, how, reason))
            self.alive = False
            self.env.health.ended(self.nodeid)
            if self.env.seals is not None:
                self.env.seals.life_is_over(self)
            if self.host.in_flight_survives:
                if self._ring_seq_in_flight is not None:
                    self.host.ring_seq = self._ring_seq_in_flight
                self.host.files.update({name: file.data for name, file in self._files_in_flight.items()})
            if self.replicated is not None:
                self.replicated.crashed(survives=self.host.in_flight_survives)
            if self.store is not None:
                self.store.ended(survives=self.host.in_flight_survives)
