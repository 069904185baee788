"""The daemon's main class, which connects the protocol state machine to sockets, timers, signals and the disk."""

import gc
import os
import select
import signal
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import asdict, replace
from errno import EADDRINUSE, EIO, errorcode
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import cast

import trio

from totemd import __version__
from totemd.config.model import Configuration, LoggingSettings
from totemd.daemon.clients.native import Clients
from totemd.daemon.clients.qb_clients import QbClients, open_qb_sockets
from totemd.daemon.clients.shared_buffers import FileBuffers
from totemd.daemon.driver import Driver
from totemd.daemon.emitter import Emitter
from totemd.daemon.inspection import ERROR_CHARS_MAX, STATE_FAULTS, Inspection, Running, fault
from totemd.daemon.last_will import CrashNotifier
from totemd.daemon.net.host_prober import HostProber, endpoints_of
from totemd.daemon.net.transport import Transport
from totemd.daemon.stalls import Stalls
from totemd.errors import MachineError, TotemdError
from totemd.host.addresses import AddressMonitor, address_is_up, hardware_addresses, interface_of, own_hardware_address
from totemd.host.allocator import KEPT_BYTES, keep_memory
from totemd.host.boot import read_boot
from totemd.host.listener import Listener
from totemd.host.logs import Logger
from totemd.host.loop import Loop
from totemd.host.own_user import own_uid
from totemd.host.resources import Pressure, disk_problem, read_boot_id
from totemd.host.scheduling import at_this_priority, raise_priority
from totemd.host.service_manager import (
    notify_reloading,
    notify_service_manager,
    notify_when_ready,
    send_watchdog_and_status,
)
from totemd.host.shortage.failures import SHORTAGES
from totemd.host.shortage.memory import give_back_memory, memory_bytes
from totemd.host.shortage.preparation import prepare_for_shortage
from totemd.host.shortage.sockets import resolve_in_reserved_threads
from totemd.host.shortage.threads import in_thread, retry_in_thread
from totemd.host.state import StateDirectory
from totemd.host.ticks import next_tick
from totemd.host.usage import CpuUsage
from totemd.ids import NodeId
from totemd.node import Node
from totemd.node.disk_faults import RING_FILE
from totemd.node.effects import (
    AskWitness,
    CheckConfiguration,
    ConfigureLogs,
    Exit,
    LookForKey,
    NodeEffect,
    PersistFile,
    ReadConfiguration,
    ReopenLogs,
    SendNow,
    SendToSidePort,
    StoreChange,
    UseNodelist,
    WriteConfiguration,
)
from totemd.node.held_effects import HeldEffects
from totemd.node.reporting.conditions import conditions
from totemd.node.reporting.status import summary
from totemd.node.voting import store_bound_at_start
from totemd.services.cluster_version import check_not_gone_back
from totemd.services.history.event import EventKind
from totemd.services.questions.topics import WANTED_FLAG
from totemd.totem.effects import Broadcast, LastWill, Log, PersistRingSeq, ProbeHosts, Unicast
from totemd.totem.membership.stored_number import stored_at_start
lazy from totemd.daemon.managed.tasks import Managed
lazy from totemd.daemon.net.encryption import new_session, read_keys, seal_maker
lazy from totemd.daemon.net.knet import knet_maker, with_key
lazy from totemd.daemon.net.knet_transport import KnetTransport
lazy from totemd.node.links.encryption import SealMaker
lazy from totemd.node.links.knet_links import KnetMaker

SOCKET_NAME = "totemd.sock"
STOP_MAX_S = 5.0
"""How long a shutdown requested by a signal may wait for the disk before the daemon gives up and exits."""

PORT_S = 0.3
"""Seconds to wait at startup for the ring's UDP port to become free.

When totemd crashes, a helper process holds that port for a few hundredths of a second to tell the other nodes. A quick
restart can overlap with that.
"""

NOTIFIER_RESTART_S = 10.0
"""Delay before restarting the helper process that announces daemon crashes, if that process has exited."""

# Each check also tries again to open links whose UDP port was in use.
INTERFACE_CHECK_S = 60.0
"""Interval for polling the state of the network interfaces, in addition to the kernel's change notifications."""

LOG_REPEAT_S = 600.0
"""Interval for repeating the log line about a persistent problem, such as an unreachable address."""

DISK_CHECK_S = 30.0
"""Interval for checking free disk space. A full disk would otherwise go unnoticed until the next write."""

WRITE_OVERDUE_S = 5.0
"""After this long, an unfinished write of a state file is reported like a failed one."""

MEMORY_CHECK_S = 4.0
"""A multiple of the status line's period, so that both need one wake-up."""
GIVE_BACK_S = 5.0

NEIGHBOURS_S = 1.0
"""Seconds between probing other hosts and reading their MAC addresses from the kernel's neighbour (ARP) table.

This is also the minimum interval between two reads of the table.
"""

FILES_MAX_S = 1.0
"""How long the daemon waits at shutdown for background writes of state files to finish."""


class Daemon:
    """The daemon for one node, with its sockets, state directory and tasks.

    The `read_configuration` callback rereads corosync.conf and returns the result, or raises TotemdError.
    """

    def __init__(
        self,
        configuration: Configuration,
        *,
        state_dir: Path,
        run_dir: Path,
        logger: Logger,
        read_configuration: Callable[[], Configuration],
        managed: Managed | None = None,
        keeper: CrashNotifier | None = None,
    ) -> None:
        """Open the ring's sockets, the client socket, the state directory and the keys. Raises MachineError or
        OperatorError.

        `managed` is given only if the cluster replicates its own configuration. `keeper` is the optional helper process
        that tells the other nodes if this daemon crashes.
        """
        if configuration.transport.knet is not None:
            configuration, read = with_key(configuration), read_configuration

            def read_configuration() -> Configuration:
                return with_key(read())

        self._configuration = self._last_read = configuration
        self._logger = logger
        self._read_configuration = read_configuration
        self._managed = managed
        self._crash_notifier = keeper
        self._will: LastWill | None = None
        self._stored_changes: Mapping[str, bytes] = {}
        self._recently_logged: set[str] = set()
        """Recently logged lines about recurring failures, remembered in order to suppress duplicates."""
        self._suppress_until = 0.0
        with ExitStack() as opened:
            # Take the socket directory and the ring's port first, so that a second daemon never touches the state.
            self._listener = opened.enter_context(closing(Listener(run_dir / SOCKET_NAME)))
            self._epoll = opened.enter_context(closing(select.epoll()))
            self._transport = opened.enter_context(closing(self._open_transport()))
            self._state = StateDirectory(state_dir, configuration.local.nodeid)
            check_not_gone_back(self._state.load, __version__)
            self._stored_ring_seq = self._state.load_ring_seq()
            store_bound_at_start(self._state.load, self._state.store, configuration.totem.silence_s)
            if self._state.warning:
                logger.log("warning", "MAIN", self._state.warning)
            if managed is not None:
                self._stored_changes = managed.open(configuration)
            self._knet = self._make_knet()
            self._seal = self._make_seal()
            self._opened = opened.pop_all()
        self._files: dict[str, PersistFile] = {}
        self._writes_files = False
        self._held = HeldEffects(self._perform, self._write_ring_seq, stored_at_start(self._stored_ring_seq))
        self._emitter = Emitter(self._transport, self._held, self._perform, self._give_up)
        self._address_up = True
        """Whether this node's address is up on at least one link."""
        self._first_up = True
        """Whether this node's primary ring address (normally ring0_addr) was usable at the last interface check."""
        self._stalls = Stalls(lambda text: logger.log("warning", "MAIN", text))
        self._pressure = Pressure()
        self._opened.callback(self._pressure.close)
        self._cpu = CpuUsage(self._pressure.host_idle_s)
        self._inspection = Inspection(state_dir, read_configuration, managed)
        self._inspection_due = trio.Event()
        self._exit: Exit | None = None
        self._ended = trio.Event()

    @property
    def address(self) -> str:
        """This node's current address on its first link."""
        return self._configuration.local.address

    @property
    def ended(self) -> bool:
        """Whether the daemon has decided to exit."""
        return self._exit is not None

    async def run(self) -> int:
        """Serve until told to stop, and return the process's exit status."""
        with self._opened:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                self._make_node()
                await nursery.start(self._handle_signals)
                nursery.start_soon(self._watch_interface)
                nursery.start_soon(self._watch_disk)
                nursery.start_soon(self._inspect_host)
                nursery.start_soon(self._manage_memory)
                self._start_host_prober()
                if self._crash_notifier is not None:
                    nursery.start_soon(self._watch_crash_notifier, self._crash_notifier)
                nursery.start_soon(self._clients.serve)
                nursery.start_soon(self._qb.serve)
                if self._managed is not None:
                    nursery.start_soon(self._managed.run)
                self._check_mtu()
                self._node.start(trio.current_time())
                self._pump()
                await nursery.start(self._loop.run)
                await notify_when_ready(lambda: self._node.served, lambda: self.ended)
                nursery.start_soon(send_watchdog_and_status, lambda: summary(self._node))
                await self._ended.wait()
                if self._managed is not None and self._managed.needs_restart:
                    # The process stays alive and will be ready again shortly.
                    notify_reloading()
                else:
                    notify_service_manager("STOPPING=1")
                await self._clients.drain()
                with trio.move_on_after(FILES_MAX_S):
                    while self._held.writing or self._files or (self._managed is not None and self._managed.busy):
                        await trio.sleep(0.01)
                nursery.cancel_scope.cancel()
        assert self._exit is not None
        return self._exit.status

    def _open_transport(self) -> Transport | KnetTransport:
        end = time.monotonic() + PORT_S
        while True:
            try:
                if self._configuration.transport.knet is not None:
                    return KnetTransport(self._configuration, self._epoll)
                return Transport(self._configuration, self._cannot_send, self._epoll)
            except MachineError as error:
                reason = error.__cause__
                if not isinstance(reason, OSError) or reason.errno != EADDRINUSE or time.monotonic() > end:
                    raise
            time.sleep(0.01)

    def _make_knet(self) -> KnetMaker | None:
        settings = self._configuration.transport.knet
        if settings is None:
            return None
        if settings.hash == "none":
            self._warn_unencrypted("corosync-keygen")
        return knet_maker(settings)

    def _warn_unencrypted(self, keygen_command: str) -> None:
        port = self._configuration.transport.port
        text = (
            f"this ring is unencrypted: anyone who can reach port {port} of a node can read, forge and stop its traffic"
        )
        self._logger.log(
            "warning", "MAIN", f"{text}; encrypt it by setting 'secauth: on' and creating a key ({keygen_command})"
        )

    def _make_seal(self) -> SealMaker | None:
        settings = self._configuration.seal
        if settings is None:
            if self._knet is None:
                self._warn_unencrypted("totemctl cluster keygen")
            return None
        keys, warning = read_keys(Path(settings.keyfile))
        if warning is not None:
            self._logger.log("warning", "SEAL", warning)
        return seal_maker(settings, keys)

    def _renew_session(self) -> None:
        """Start a new encryption session: switch this node's outgoing packets to fresh keys.

        This serves `totemctl node renew-session`.
        """
        # A VM that was cloned or restored from a snapshot repeats its packet counters, which is unsafe within one
        # session.
        assert self._node.encrypted_envelope is not None
        self._node.log(
            "notice",
            "SEAL",
            "starting a new session with fresh encryption keys, as requested; other nodes accept it within a second",
        )
        self._node.encrypted_envelope.renew(new_session())

    def _make_node(self) -> None:
        """Create the protocol state machine (`Node`), the servers for local clients and the event loop."""
        # The node may request IO, such as logging, even before its constructor returns.
        self._node = Node(
            self._configuration,
            stored_ring_seq=self._stored_ring_seq,
            load_file=self._state.load,
            incarnation=os.urandom(8).hex(),
            own_uid=own_uid(),
            random=SystemRandom().random,
            emit=self._emitter.emit,
            now=trio.current_time(),
            seal=self._seal,
            knet=self._knet,
            stored_changes=self._stored_changes,
            open_box=None if self._managed is None else self._managed.open_box,
            boot=read_boot_id(),
            machine=own_hardware_address(self._configuration.local.address),
        )
        self._emitter.node = self._node
        clock = trio.lowlevel.current_clock().current_time
        if self._node.knet is not None:
            assert not isinstance(self._transport, Transport)
            self._transport.use_links(self._node.knet, clock)
        if self._node.encrypted_envelope is not None:
            assert isinstance(self._transport, Transport)
            self._transport.use_envelope(self._node.encrypted_envelope, clock, self._node.encrypted_envelope.networks)
            self._node.api.renew_session = self._renew_session
        if self._managed is not None:
            self._managed.attach(self._node, self._logger, self._apply_configuration, self._pump)
            if self._configuration.allows_address_changes:
                assert isinstance(self._transport, Transport)
                self._managed.on_versions = self._transport.listen_for
        self._stalls.on_stall = self._on_stall
        self._stalls.on_sample = self._sample_pressure
        self._node.host_reports.inspect = lambda: self._inspection_due.set()
        assert self._node.api.programs is not None
        self._node.api.programs.on_demand = self._want_programs
        self._want_programs(is_wanted=False)
        self._opened.callback(self._want_programs, is_wanted=False)
        self._node.machine_statistics = self._statistics
        self._node.clock_ahead_s = lambda: time.time() - trio.current_time()
        if self._node.api.tokens is not None:
            self._node.api.tokens.grants.read_boot = read_boot
        self._node.api.shared_buffers = FileBuffers()
        self._clients = Clients(self._node, self._listener, self._pump, self._epoll)
        sockets = open_qb_sockets(self._node, self._configuration.system)
        if sockets is not None:
            self._opened.enter_context(closing(sockets))
        self._qb = QbClients(self._node, sockets, self._pump, self._epoll)
        self._driver = Driver(
            self._node,
            self._transport,
            self._clients,
            self._qb.dispatcher,
            self._epoll,
            self._stalls,
            clock,
            busy_poll_s=self._configuration.system.busy_poll_us / 1e6,
            waited_s=self._pressure.cpu_wait_s,
            idle_s=self._pressure.host_idle_s,
        )
        self._loop = Loop(self._driver, self._epoll)
        self._set_stall_bound()
        # Everything allocated so far is permanent, so keep the garbage collector from scanning it and delaying the
        # token. Collecting the little garbage first would add a tenth to the startup time.
        gc.freeze()
        keep_memory()
        prepare_for_shortage(lambda text: self._logger.log("warning", "MAIN", text))
        resolve_in_reserved_threads()
        if SHORTAGES.lock_refusal:
            self._logger.log("info", "MAIN", SHORTAGES.lock_refusal)
        hindrance = raise_priority(self._configuration.system)
        if hindrance is not None:
            self._logger.log("info", "MAIN", hindrance)

    def _pump(self) -> None:
        """Flush pending output to clients and the network.

        Call this after the node has handled a packet, timer or request.
        """
        self._driver.pump()

    def _statistics(self) -> dict[str, object]:
        """Return the socket error counts and event loop stall figures that the daemon adds to the `stats` reply."""
        return {**self._transport.statistics(), "stalls": self._stalls.statistics()}

    def _on_stall(self, length_s: float, what: str) -> None:
        self._node.stood_still(length_s, what.rstrip(","), self._pressure.during(length_s), trio.current_time())

    def _sample_pressure(self) -> None:
        node = self._node
        wait_s = self._pressure.sample()
        node.cpu_monitor.add_sample(wait_s)
        node.cpu_monitor.note_delay(node.now, wait_s, is_late=node.ring.core.budget.is_late(node.now))

    def _set_stall_bound(self) -> None:
        # After this long, the other nodes assume that the token was lost and retransmit it.
        self._stalls.bound_s = self._configuration.totem.token_retransmit_timeout_s

    def _perform(self, effect: NodeEffect) -> None:
        if isinstance(effect, Unicast):
            self._transport.unicast(effect.nodeid, effect.data)
        elif isinstance(effect, Broadcast):
            self._transport.broadcast(effect.data)
        elif isinstance(effect, SendNow):
            self._transport.send_raw(effect.address, effect.data, effect.link)
        elif isinstance(effect, Log):
            self._logger.log(effect.level, effect.subsystem, effect.text)
        elif isinstance(effect, PersistRingSeq):
            # Later effects are held until the write is done, but the ring keeps receiving.
            self._held.persist(effect)
        elif isinstance(effect, PersistFile):
            self._files[effect.name] = effect
            if not self._writes_files:
                self._writes_files = True
                self._nursery.start_soon(self._persist_files)
        elif isinstance(effect, ReadConfiguration):
            self._nursery.start_soon(self._reload)
        elif isinstance(effect, LookForKey):
            self._nursery.start_soon(self._reread_key)
        elif isinstance(effect, UseNodelist):
            self._transport.configure(effect.configuration)
            self._update_last_will()
        elif isinstance(effect, LastWill):
            self._will = effect
            self._look_at_neighbours()
            self._update_last_will()
        elif isinstance(effect, ProbeHosts):
            self._probe_hosts(effect)
        elif isinstance(effect, SendToSidePort):
            self._send_to_side_port(effect)
        elif isinstance(effect, ReopenLogs):
            self._logger.reopen()
        elif isinstance(effect, ConfigureLogs):
            self._configure_logs(effect.settings)
        elif isinstance(effect, CheckConfiguration | StoreChange | WriteConfiguration | AskWitness):
            assert self._managed is not None, "only managed nodes emit these effects"
            self._managed.perform(effect)
        else:
            self._end(effect)

    def _start_host_prober(self) -> None:
        self._host_prober: HostProber | None = None
        self._probing = trio.CancelScope()
        self._neighbours_due = 0.0
        try:
            self._host_prober = HostProber(self._configuration.transport, self._on_host_reply)
        except OSError as error:
            text = f"cannot probe other hosts: {error.strerror}; detecting a failed host will take longer"
            self._logger.log("warning", "TOTEM", text)
            self._node.paths.enable()
            return
        self._node.paths.enable(self._host_prober.port)
        self._host_prober.on_datagram = self._on_side_port
        self._host_prober.on_prohibited = lambda nodeid: self._node.paths.peer(nodeid).prohibited(trio.current_time())
        self._nursery.start_soon(self._run_host_prober, self._host_prober, self._probing)

    async def _run_host_prober(self, prober: HostProber, scope: trio.CancelScope) -> None:
        with closing(prober), scope:
            await prober.watch()

    def _update_last_will(self) -> None:
        if self._crash_notifier is not None and self._will is not None:
            notices = self._transport.crash_notices(self._will.data, self._will.copies)
            self._crash_notifier.hand_over(notices, repeat=self._will.repeat)

    def _probe_hosts(self, effect: ProbeHosts) -> None:
        if self._host_prober is None:
            return
        configuration = self._node.configuration
        endpoints = {
            node.nodeid: endpoints_of(node, configuration.transport, configuration.local)
            for node in configuration.nodes
            if node.nodeid in effect.nodes
        }
        packets = {nodeid: self._transport.wrap(nodeid, effect.data) for nodeid in endpoints if effect.data}
        self._host_prober.ask(endpoints, packets)
        for nodeid, found in endpoints.items():
            if found and self._node.paths.peer(nodeid).has_stopped_answering_icmp:
                self._nursery.start_soon(self._probe_with_tcp, self._host_prober, nodeid, found[0][0])
        self._look_at_neighbours()

    def _look_at_neighbours(self) -> None:
        if trio.current_time() > self._neighbours_due:
            self._neighbours_due = trio.current_time() + NEIGHBOURS_S
            self._nursery.start_soon(self._read_neighbours)

    async def _probe_with_tcp(self, prober: HostProber, nodeid: NodeId, address: str) -> None:
        if await prober.answers_tcp(address):
            self._node.paths.peer(nodeid).answered_tcp(trio.current_time())

    def _send_to_side_port(self, effect: SendToSidePort) -> None:
        configuration = self._node.configuration
        node = configuration.node(effect.nodeid)
        if self._host_prober is not None and node is not None:
            for address, _ in endpoints_of(node, configuration.transport, configuration.local)[:1]:
                self._host_prober.send(self._transport.wrap(node.nodeid, effect.data), (address, effect.port))

    def _on_side_port(self, data: bytes, source: str) -> None:
        self._node.receive_on_side_port(data, source, trio.current_time())
        self._pump()

    async def _read_neighbours(self) -> None:
        """Read the other nodes' MAC addresses from the kernel's neighbour (ARP) table, for network diagnosis.

        First wait briefly, so that the probes just sent to those hosts can fill the table.
        """
        await trio.sleep_until(self._neighbours_due)
        with suppress(OSError):
            found = hardware_addresses()
            for node in self._node.configuration.nodes:
                if node.address in found:
                    self._node.paths.peer(node.nodeid).resolves_to(found[node.address], trio.current_time())

    def _on_host_reply(self, nodeid: NodeId, has_daemon: bool) -> None:
        self._node.machine_answered(nodeid, trio.current_time(), has_daemon=has_daemon)
        self._pump()

    async def _watch_crash_notifier(self, keeper: CrashNotifier) -> None:
        while True:
            if keeper.hindrance is not None:
                self._log_rate_limited("warning", "MAIN", keeper.hindrance)
            await trio.lowlevel.wait_readable(keeper.channel)
            await trio.sleep(NOTIFIER_RESTART_S)
            keeper.respawn()
            self._update_last_will()

    def _end(self, effect: Exit) -> None:
        if self._exit is None:
            self._exit = effect
            self._ended.set()

    def _give_up(self, reason: str) -> None:
        self._logger.log("err", "MAIN", f"stopping: {reason}")
        self._end(Exit(1, reason))

    def _write_ring_seq(self, seq: int) -> None:
        self._nursery.start_soon(self._persist_ring_seq, seq)

    async def _persist_ring_seq(self, seq: int) -> None:
        store = at_this_priority(self._state.store_ring_seq)
        failure = await self._write_state(RING_FILE, lambda: retry_in_thread(store, seq, essential=True))
        if failure is None:
            self._held.written(seq)
        elif self._held.failed():
            self._node.persist_failed(failure, trio.current_time())
        self._node.write_ended(RING_FILE, failure, trio.current_time())
        if self._held.resume():
            self._node.effects_performed(trio.current_time())
        self._pump()

    async def _write_state(self, name: str, write: Callable[[], Awaitable[None]]) -> str | None:
        """Run a write of the state file `name`. Return None, or the error."""
        waiting = trio.CancelScope()
        self._nursery.start_soon(self._report_overdue, name, waiting)
        try:
            await write()
        except MachineError as error:
            cause = error
            while isinstance(cause.__cause__, MachineError):
                cause = cause.__cause__
            self._note_errno(getattr(cause.__cause__, "errno", 0))
            return str(cause)
        finally:
            waiting.cancel()
        return None

    async def _report_overdue(self, name: str, waiting: trio.CancelScope) -> None:
        with waiting:
            await trio.sleep(WRITE_OVERDUE_S)
        if not waiting.cancel_called:
            self._note_errno(EIO)
            text = f"a write to {self._state.path} has not finished within {WRITE_OVERDUE_S:g} s"
            self._node.write_ended(name, text, trio.current_time())
            self._pump()

    def _note_errno(self, number: int) -> None:
        if self._node.reporter is not None:
            directory = str(self._state.path.absolute())
            self._node.reporter.write_error = {"errno": errorcode.get(number, ""), "directory": directory}

    def _start_obstacles(self) -> list[dict[str, object]]:
        """Return the fault of a disk whose writes fail in a way that would keep the next daemon from starting."""
        failing, reporter = self._node.disk.failing, self._node.reporter
        # On a full disk, the ring number can usually be overwritten in place.
        is_full = reporter is not None and reporter.write_error.get("errno") in ("ENOSPC", "EDQUOT")
        errors = [error for name, error in failing.items() if name == RING_FILE or not is_full]
        return [fault("state_failing", self._state.path, error) for error in errors[:1]]

    async def _persist_files(self) -> None:
        """Write the queued state files to disk. They are written one at a time, so old content never overwrites new."""
        while self._files:
            file = next(iter(self._files.values()))
            write = partial(retry_in_thread, self._state.store, file.name, file.data)
            failure = await self._write_state(file.name, write)
            if self._files[file.name] is file:
                del self._files[file.name]
            # This call may request another write.
            self._node.file_stored(file.name, file.ticket, failure, trio.current_time())
            self._pump()
        self._writes_files = False

    async def _reload(self) -> None:
        try:
            configuration: Configuration | str = await in_thread(self._read_configuration, abandon_on_cancel=True)
        except (TotemdError, OSError) as error:
            # The node keeps its current configuration, even if the file is missing at the moment.
            configuration = str(error)
        self._node.configuration_read(configuration, trio.current_time())
        standing = self._node.reporter.standing if self._node.reporter else {}
        if not isinstance(configuration, str) and EventKind.CONFIGURATION_REFUSED not in standing:
            self._last_read = configuration
        self._apply_configuration()
        self._pump()

    async def _reread_key(self) -> None:
        # Ignore read errors here; an explicit reload reports them.
        with suppress(TotemdError, OSError):
            found = await in_thread(self._read_configuration, abandon_on_cancel=True)
            if found.transport.knet is not None:
                self._node.key_found(found.transport.knet, trio.current_time())
                self._pump()

    def _apply_configuration(self) -> None:
        """Apply the settings that concern the process itself: logging, and when to report a blocked event loop."""
        before, self._configuration = self._configuration, self._node.configuration
        if (
            before.allows_address_changes
            and before.local.bind_addresses[0] != self._configuration.local.bind_addresses[0]
        ):
            self._probing.cancel()
            self._start_host_prober()
            self._nursery.start_soon(self._check_new_interface)
        self._set_stall_bound()
        self._configure_logs(self._configuration.logging)

    def _configure_logs(self, settings: LoggingSettings) -> None:
        self._logger.configure(settings if self._managed is None else self._managed.permitted(settings))

    async def _handle_signals(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP) as signals:
            task_status.started()
            async for number in signals:
                if number == signal.SIGHUP:
                    notify_reloading()
                    self._node.request_reload(lambda error: notify_service_manager("READY=1", wait_s=0))
                else:
                    self._node.leave(trio.current_time(), f"received {signal.Signals(number).name}")
                    self._nursery.start_soon(self._enforce_stop_timeout)
                self._pump()

    async def _enforce_stop_timeout(self) -> None:
        await trio.sleep(STOP_MAX_S)
        if self._exit is None:
            self._give_up(f"the disk is not responding, so the shutdown did not finish within {STOP_MAX_S:g} s")

    def _cannot_send(self, address: str, reason: str) -> None:
        self._log_rate_limited("warning", "TOTEM", f"cannot send to {address}: {reason}")

    def _log_rate_limited(self, level: str, subsystem: str, text: str) -> None:
        """Log `text`, but at most once every LOG_REPEAT_S seconds if the same text recurs."""
        now = time.monotonic()
        if now >= self._suppress_until:
            self._recently_logged.clear()
            self._suppress_until = now + LOG_REPEAT_S
        if text not in self._recently_logged:
            self._recently_logged.add(text)
            self._logger.log(level, subsystem, text)

    async def _watch_interface(self) -> None:
        """Watch the network interfaces, and notify `Node` when the local ring address goes down or comes back."""
        # Unlike corosync, the daemon does not fall back to the loopback address.
        with ExitStack() as opened:
            changes = None
            with suppress(OSError):
                changes = opened.enter_context(closing(AddressMonitor()))
            while True:
                # Each change is checked twice: immediately, and again after it has settled.
                await trio.sleep(self._configuration.totem.downcheck_timeout_s)
                self._check_interface()
                if changes is not None and self._first_up:
                    with trio.move_on_after(INTERFACE_CHECK_S):
                        await trio.lowlevel.wait_readable(changes.fileno())
                    changes.forget()
                    self._check_interface()

    async def _watch_disk(self) -> None:
        while True:
            await trio.sleep(DISK_CHECK_S)
            self._cpu.sample()
            # A foreign MAC address shows only against one that was seen while all was well.
            self._look_at_neighbours()
            problem = await retry_in_thread(disk_problem, self._state.path)
            self._node.disk_looked_at(problem, trio.current_time())
            self._pump()

    async def _manage_memory(self) -> None:
        """Fit the clients' buffers to the host's memory, and give back what a backlog has taken."""
        backlog = self._node.api.backlog
        backlog.fit_to(memory_bytes())
        while True:
            if backlog.total_bytes:
                backlog.fit_to(memory_bytes())
            if backlog.take_shrinkage() > KEPT_BYTES:
                # By then, a client that was cut off has lost its connection, and with it its output.
                await trio.sleep(GIVE_BACK_S)
                await in_thread(give_back_memory)
            else:
                await trio.sleep_until(next_tick(MEMORY_CHECK_S))

    def _want_programs(self, is_wanted: bool) -> None:
        flag = self._listener.path.with_name(WANTED_FLAG)
        # Unlike `touch`, mknod needs no file descriptor. After a failure, the asker learns that no program answers.
        with suppress(OSError):
            (os.mknod if is_wanted else os.unlink)(flag)

    async def _inspect_host(self) -> None:
        """Answer the members' questions about this host. A hung disk blocks one thread, and shows as silence."""
        while True:
            await self._inspection_due.wait()
            self._inspection_due, envelope = trio.Event(), self._node.encrypted_envelope
            self._look_at_neighbours()
            running = Running(self._configuration, self._last_read, () if envelope is None else envelope.keys.secrets())
            try:
                facts = await in_thread(self._inspection.facts, running, abandon_on_cancel=True)
                problem = await in_thread(disk_problem, self._state.path, abandon_on_cancel=True)
            except Exception as error:
                # Whatever the files hold, a health check must not end the daemon.
                self._log_rate_limited("err", "MAIN", f"cannot inspect this host: {error!r}")
                continue
            if problem is None:
                self._node.disk_looked_at(None, trio.current_time())
            faults = cast("list[dict[str, object]]", facts["faults"])
            if not any(each["kind"] in STATE_FAULTS for each in faults):
                facts["faults"] = [*faults, *self._start_obstacles()]
            facts |= self._qb.facts()
            facts["log_error"] = self._logger.file_error[:ERROR_CHARS_MAX]
            if (tokens := self._node.api.tokens) is not None:
                facts["api_token_s"] = tokens.next_expiry_s()
            facts["cpu_percent"] = self._cpu.percent()
            facts["short_of_cpu"] = self._node.cpu_monitor.was_delayed(trio.current_time())
            facts["witness"] = None if self._node.witness is None else self._node.witness.status()
            facts["connections"] = asdict(self._clients.holders.usage())
            facts["slow_clients"] = [asdict(each) for each in self._node.api.backlog.slow_clients()]
            if (reporter := self._node.reporter) is not None:
                facts["conditions"] = conditions(self._node, reporter)
            self._node.host_inspected(facts, trio.current_time())
            self._pump()

    def _check_mtu(self) -> None:
        with suppress(OSError):
            interface = interface_of(self._configuration.transport.local_address)
            if interface is not None:
                self._node.interface_carries(interface.name, interface.mtu_bytes, trio.current_time())

    async def _check_new_interface(self) -> None:
        """Check whether this node's new address is up, after a configuration change has replaced the address.

        Run this as a separate task: the protocol code is still handling that change, and is not reentrant.
        """
        self._check_interface()

    def _check_interface(self) -> None:
        first = address_is_up(self._configuration.transport)
        if first and (not self._first_up or self._transport.has_moved):
            try:
                self._transport.reopen()
            except MachineError as error:
                self._log_rate_limited("err", "TOTEM", str(error))
                self._first_up = False
                return
            self._update_last_will()
        self._first_up = first
        self._transport.link_changed()
        if first:
            self._check_mtu()
        up = first or any(map(self._is_up, self._configuration.local.bind_addresses.values()))
        if up != self._address_up:
            self._address_up = up
            self._node.interface_changed(up=up, now=trio.current_time())
        self._pump()

    def _is_up(self, address: str) -> bool:
        """Return whether `address`, one of this node's link addresses, is up on this host."""
        return address_is_up(replace(self._configuration.transport, local_address=address))
