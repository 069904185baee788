"""The daemon's inner event loop, which handles packets, timers and client requests while trio's tasks are idle.

It returns to trio as soon as a task is runnable. Every token and message passes through here, so for speed this module
is compiled and uses no tasks.
"""

import select
from collections.abc import Callable
from math import inf
from typing import Final

from totemd.daemon.batching import BATCH_BESIDE_TOKEN_S, BATCH_S, Batching
from totemd.daemon.clients.native import Clients
from totemd.daemon.clients.qb_dispatcher import QbDispatcher
from totemd.daemon.net.transport import Transport
from totemd.daemon.stalls import Stalls
from totemd.host.clock import OVERSLEEP_S, SLOWEST_RATE
from totemd.node import Node
from totemd.totem.membership.state import State
lazy from totemd.daemon.net.knet_transport import KnetTransport

EVENTS_MAX: Final = 256
"""Maximum events per epoll call. If more are ready, the kernel returns them in round-robin order."""

EVENTS_USUAL: Final = 32
"""The `maxevents` for epoll under normal load. It is small because Python allocates small arrays much faster."""

PRECISE_S: Final = 0.003
"""The sequencer's shorter timers use select(2), because epoll rounds a timeout up to whole milliseconds."""
_FD_SETSIZE: Final = 1024

CLIENTS_TURN_S: Final = 0.0003
"""Time budget for serving clients before returning to ring traffic. At least one client is always served."""


class Driver:
    """The daemon's inner event loop, which passes packets, timers and client requests to the `Node`.

    Any other code that calls the `Node` must call `pump` afterwards, to send the resulting output.
    """

    def __init__(
        self,
        node: Node,
        transport: Transport | KnetTransport,
        clients: Clients,
        qb: QbDispatcher,
        epoll: select.epoll,
        stalls: Stalls,
        clock: Callable[[], float],
        *,
        busy_poll_s: float,
        waited_s: Callable[[], float],
        idle_s: Callable[[], float] = float,
    ) -> None:
        """Create the event loop for `node`.

        - `epoll` watches the file descriptors of the transport and the clients.
        - `clock()` returns the node's current time.
        - `busy_poll_s` is how long to keep polling after an event instead of sleeping.
        - `waited_s()` returns the total time that this process has waited for a CPU.
        - `idle_s()` returns the total idle time of the host's CPUs.
        """
        self._node = node
        self._transport = transport
        self._clients = clients
        self._qb = qb
        self._epoll = epoll
        self._selectable = [epoll.fileno()] if epoll.fileno() < _FD_SETSIZE else []
        self._stalls = stalls
        self._clock = clock
        # These objects are never replaced, so the references can be cached.
        self._output, self._resumable = node.api.with_output, node.api.resumable
        self._busy_poll_s = busy_poll_s
        self._spin_until = 0.0
        # Bypass the daemon's uncompiled wrapper, because every client request calls this.
        clients.pump = qb.pump = self.pump
        self._has_all_up_to = node.has_all_up_to
        self._served_last = -1
        """The file descriptor of the client that was served last, from which round-robin serving resumes."""
        self._batching = Batching(waited_s, transport.wake_for_messages, idle_s)
        self._yielded_at = inf
        self.trio_wanted = False
        """Whether a trio task has become runnable, so that `serve` must return control to trio."""
        self.trio_descriptor = -1
        """The file descriptor of trio's own epoll, which this loop polls to notice IO for trio's tasks; -1 if
        unknown.
        """

    def serve(self, timeout: float) -> None:
        """Handle packets, timers and client requests until a trio task is runnable, or for at most `timeout`
        seconds.
        """
        clock, poll, stalls = self._clock, self._epoll.poll, self._stalls
        node, qb, clients, batching = self._node, self._qb, self._clients, self._batching
        self.trio_wanted = False
        now = clock()
        if now - self._yielded_at > stalls.bound_s:
            stalls.add(now - self._yielded_at, "the process was busy with background tasks or was not scheduled")
        yield_at = now + timeout
        while True:
            if qb.listen_at <= now:
                qb.listen()
            if batching.read_at != inf and not self._may_delay_messages(now):
                batching.wake_for_next()
            deadline = node.next_deadline()
            until = min(min(deadline, yield_at), min(batching.read_at, qb.listen_at))
            sleeps = now < until and now >= self._spin_until and not (self.trio_wanted or qb.busy or clients.busy)
            timeout_s = 0.0
            if sleeps:
                # This is `host.clock.sleep_s`, which is not compiled.
                left_s = until - now
                timeout_s = min(left_s, (left_s + OVERSLEEP_S) * SLOWEST_RATE)
            if 0.0 < timeout_s < PRECISE_S and node.ring.core.sequencing.deadline <= until and self._selectable:
                select.select(self._selectable, (), (), timeout_s)
                timeout_s = 0.0
            ready = poll(timeout_s, EVENTS_USUAL)
            if len(ready) == EVENTS_USUAL:
                ready = poll(0.0, EVENTS_MAX)
            now = clock()
            if sleeps and now - until > stalls.bound_s:
                stalls.add(now - until, "the process was not scheduled")
            if ready:
                self._spin_until = now + self._busy_poll_s
            trio_ready = self._handle(ready, timer_due=deadline <= now)
            woken, now = now, clock()
            if now - woken > stalls.bound_s:
                stalls.add(now - woken, "the process was busy with incoming data or was not scheduled")
            if now >= stalls.sample_at:
                stalls.sample(now)
            if trio_ready or self.trio_wanted or now >= yield_at:
                self._yielded_at = now
                return

    def pump(self) -> None:
        """Flush pending output to clients and the network.

        Call this after the node has handled a packet, timer or request.
        """
        node = self._node
        sequencing = node.ring.core.sequencing
        if sequencing.wanted:
            if sequencing.asked_high > sequencing.acknowledged:
                # Clients get their messages before the sequencer gets its acknowledgement.
                self._flush_clients()
            node.use_token(self._clock())
        self._flush_clients()
        self._transport.flush()
        backlog = node.api.backlog
        if backlog.over_limit:
            backlog.enforce()
            self._qb.flush()
            self._clients.flush()

    def _flush_clients(self) -> None:
        self._qb.flush()
        if self._output or self._resumable:
            self._clients.flush()

    def _may_delay_messages(self, now: float) -> bool:
        """Return whether incoming multicasts can stay unread for a few milliseconds without holding up the ring.

        Reading them later, in one batch, saves CPU time.
        """
        core = self._node.ring.core
        sequencing = core.sequencing
        if not sequencing.capable or core.membership.state is not State.OPERATIONAL:
            return False
        if self._transport.has_token_socket:
            return True
        if core.ordering.waiting_trans_ack:
            return False
        # The token shares the sockets, so it waits too, possibly at every member. Stop before that makes it late.
        timing = core.detector.timing
        due_at = sequencing.visited_at + (core.rest_s if core.ordering.held else 0.0)
        return sequencing.term.sequencer != core.me and now + 2 * BATCH_S < due_at + timing.late_s - timing.rest_s

    def _handle(self, ready: list[tuple[int, int]], *, timer_due: bool) -> bool:
        """Run one iteration of the event loop: handle received packets, expired timers and client requests.

        `ready` holds the epoll events. Timers are checked only if `timer_due` is true. Return whether any IO is waiting
        for the daemon's trio tasks.
        """
        transport = self._transport
        tokens = trio_ready = False
        # Messages may be waiting without an event. Whatever woke the daemon, it acts on current state.
        data = self._batching.read_at != inf
        ready_clients: list[tuple[int, int]] = []
        for entry in ready:
            descriptor = entry[0]
            if transport.carries_messages(descriptor):
                data = True
            elif descriptor == transport.token_descriptor:
                tokens = True
            elif descriptor == self.trio_descriptor:
                trio_ready = True
            else:
                ready_clients.append(entry)
        if tokens or data:
            self._receive(tokens=tokens, data=data)
        if timer_due:
            now = self._clock()
            if self._node.next_deadline() <= now:
                self._node.handle_timer(now)
                self.pump()
        if ready_clients or self._qb.busy or self._clients.busy:
            self._serve_clients(ready_clients)
        return trio_ready

    def _receive(self, *, tokens: bool, data: bool) -> None:
        datagrams, exhausted = self._transport.receive(self._has_all_up_to, tokens=tokens, data=data)
        # Read the clock only now: a lease grant must count from a time after its packet arrived.
        now = self._clock()
        if datagrams:
            self._node.receive_datagrams(datagrams, now, exhausted=exhausted)
            self.pump()
        batching = self._batching
        # After a lone token, the message sockets are still unread.
        if data and (exhausted or len(datagrams) != 1):
            size_bytes = sum(len(datagram[0]) for datagram in datagrams)
            batching.longest_s = BATCH_BESIDE_TOKEN_S if self._transport.has_token_socket else BATCH_S
            batching.was_read(
                now, len(datagrams), size_bytes, may_delay=batching.is_wanted and self._may_delay_messages(now)
            )

    def _serve_clients(self, ready: list[tuple[int, int]]) -> None:
        """Serve clients for one short time slice, so that many busy clients cannot delay the token."""
        qb, clients, clock = self._qb, self._clients, self._clock
        end = clock() + CLIENTS_TURN_S
        if qb.busy:
            qb.serve_next_client()
        if clients.busy:
            clients.serve_next_client()
        if len(ready) > 1:
            last = self._served_last
            ready.sort(key=lambda entry: (entry[0] <= last, entry[0]))
        for descriptor, events in ready:
            # Handling an earlier client may have closed this connection.
            if descriptor in qb.by_descriptor:
                qb.ready(descriptor, events)
            elif descriptor in clients.by_descriptor:
                clients.ready(descriptor, events)
            self._served_last = descriptor
            if clock() >= end:
                return
        while qb.busy and clock() < end:
            qb.serve_next_client()
