"""A simulated hung disk: the kernel's counters, the runner's watch around `ha.core.local.stalls`, and their judge."""

from math import inf
from typing import Final

from simulator.drbd.kernel import Disk
from simulator.drbd.server import Process, Server
from totemd.ha.core.local import stalls
from totemd.ha.core.model.definitions import Supervision

KNOCK_OUT_S: Final = 42.0
"""When DRBD itself gives up a request to its peer, with the default ko-count and timeout."""
REPORTED_S: Final = 30.0
CHECK_S: Final = 9.0
"""When a check that writes would fail the service."""
TIMEOUT_S: Final = Supervision().stall_timeout_s


class HangWatch:
    """Lives from a host's boot to its power-off."""

    def __init__(self, server: Server, peer: Server) -> None:
        self._server = server
        self._peer = peer
        self._world = server.world
        self._stalls = stalls.Stalls()
        self._drops = stalls.Drops()
        self._held_up_at = -inf
        self._has_request = False
        self._completed = 0
        self._answered = 0
        self._worked_at = self._world.now
        """When the own disk last held no request."""
        self._answered_at = self._world.now
        """When the peer's disk last held no write."""

    def run(self) -> Process:
        self._server.verdict = stalls.Verdict()
        self._server.dropped_until = None
        while True:
            self._advance_kernel()
            self._stalls.sample(self._counters(), self._world.now)
            self._act(self._stalls.judge("r0", ["drbd0"], self._partner(), TIMEOUT_S))
            self._judge()
            yield stalls.SAMPLE_S

    def _advance_kernel(self) -> None:
        kernel = self._server.kernel
        is_in_use = kernel.state.primary or bool(kernel.inbox)
        self._has_request = self._server.is_hung and (self._has_request or is_in_use)
        if not self._has_request:
            self._completed += 1
            self._worked_at = self._world.now
        if not (self._peer.is_hung and kernel.pending and kernel.state.connected):
            self._answered += 1
            self._answered_at = self._world.now
        elif self._world.now > self._answered_at + KNOCK_OUT_S:
            kernel.lose_connection()

    def _counters(self) -> dict[str, stalls.Device]:
        kernel = self._server.kernel
        pending = kernel.pending.bit_count()
        mirror = stalls.DrbdCounters(
            is_primary=kernel.state.primary,
            is_frozen=kernel.frozen,
            is_in_sync=kernel.state.disk == kernel.state.peer_disk == Disk.UpToDate,
            local=int(self._has_request),
            pending=pending,
            application=pending + self._has_request,
            sent=self._answered,
            write_ms=self._answered,
        )
        return {
            "drbd0": stalls.Device(mirror.waits_for_disk, self._completed, ("sda",), mirror),
            "sda": stalls.Device(self._has_request, self._completed),
        }

    def _partner(self) -> stalls.Partner:
        peer = self._peer
        if not (peer.is_on and self._world.has_store(peer) and self._world.has_store(self._server)):
            return stalls.Partner()
        if peer.verdict.stalled_disk:
            return stalls.Partner(stalled=frozenset({"r0"}))
        return stalls.Partner(can_take_over=self._has_request and peer.is_ready())

    def _act(self, verdict: stalls.Verdict) -> None:
        server = self._server
        server.verdict = verdict
        server.must_stop |= verdict.must_leave
        if verdict.holds_up_service:
            self._held_up_at = self._world.now
        if verdict.must_drop_peer:
            self._world.say(server, "drops its peer")
            server.dropped_until = self._drops.add(self._world.now)
            server.disconnect()

    def _judge(self) -> None:
        world = self._world
        node = f"node {self._server.kernel.number}"
        if world.now > self._worked_at + REPORTED_S and not self._server.verdict.stalled_disk:
            world.violated("a stall is reported", "STALL-2", f"{node} is silent about its disk")
        check_began = world.now - CHECK_S
        if check_began > self._answered_at and not stalls.is_excused(check_began, self._held_up_at):
            world.violated("a standby costs no restart", "STALL-3", f"the check fails on {node}")
