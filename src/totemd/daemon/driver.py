"""The daemon's inner event loop, which handles packets, timers and client requests while trio's tasks are idle.

It returns to trio as soon as a task is runnable. Every token and message passes through here, so for speed this module
is compiled and uses no tasks.
"""

import select
from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, Final

from totemd.daemon.batching import Batching
from totemd.daemon.clients.native import Clients
from totemd.daemon.clients.qb_dispatcher import QbDispatcher
from totemd.daemon.fast_path import CFastPath, Ready, library
from totemd.daemon.net.transport import BATCH_MAX, Transport
from totemd.daemon.stalls import Stalls
from totemd.node import Node
from totemd.node.links.envelope import Datagram, Sender
from totemd.totem.lending.resting import is_busy

if TYPE_CHECKING:
    from totemd.daemon.net.knet_transport import KnetTransport

EVENTS_MAX: Final = 256
"""Maximum events per epoll call. If more are ready, the kernel returns them in round-robin order."""

CLIENTS_TURN_S: Final = 0.0003
"""Time budget for serving clients before returning to ring traffic. At least one client is always served."""


# During a burst the socket is read until it is empty. Otherwise it is read only once, which saves a system call.
DRAIN_GAP_S: Final = 0.0002
"""If datagrams arrive at most this many seconds apart, the daemon reads them in batches instead of one by one."""

FAST_PATH_STREAK_MIN: Final = 2
"""The C extension takes over receiving after this many similar ring messages in a row.

Messages are similar if they have the same sender and, except for sequence numbers, the same headers.
"""


class Driver:
    """The inner event loop of one node, which feeds it packets, timers and client requests.

    Other code that calls into the node must then call `pump`, which sends the resulting output.
    """

    def __init__(
        self,
        node: Node,
        transport: "Transport | KnetTransport",
        clients: Clients,
        qb: QbDispatcher,
        epoll: select.epoll,
        stalls: Stalls,
        clock: Callable[[], float],
        *,
        busy_poll_s: float,
        waited_s: Callable[[], float],
    ) -> None:
        """Create the inner loop for `node`.

        `epoll` holds the descriptors of the transport and the clients. `clock` returns the current time for the node.
        `busy_poll_s` is how long to keep polling after an event instead of sleeping. `waited_s` returns the total time
        that this process has waited for a CPU.
        """
        self._node = node
        self._transport = transport
        self._clients = clients
        self._qb = qb
        self._epoll = epoll
        self._stalls = stalls
        self._clock = clock
        # These objects are never replaced, so the references can be cached.
        self._output, self._resumable = node.api.with_output, node.api.resumable
        self._busy_poll_s = busy_poll_s
        self._spin_until = 0.0
        self.deadline_stale = True
        """Whether the node's next timer deadline must be recomputed. Any code that may have changed the deadline sets
        this."""
        # Not updated for each token. A token only postpones timers, so at worst the loop wakes early and recomputes the
        # deadline.
        self._deadline = 0.0
        """The cached time at which the node's next timer expires."""
        self._served_last = -1
        """The file descriptor of the client that was served last, from which round-robin serving resumes."""
        self._read_at = 0.0
        """The time at which ring messages were last read from the socket."""
        # At FAST_PATH_STREAK_MIN, the C extension takes over receiving.
        self._streak = 0
        """Number of multicasts received in a row from one sender, with headers that differ only in sequence numbers."""
        self._streak_sender: Sender = ""
        """The source address of the consecutive multicasts that `_streak` counts."""
        take = library()
        self._fast_path: CFastPath | None = None
        if take is not None and isinstance(transport, Transport) and not busy_poll_s:
            self._fast_path = CFastPath(take, node, transport, epoll, DRAIN_GAP_S)
        self._batching = Batching(waited_s, transport.wake_for_messages) if isinstance(transport, Transport) else None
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
        clock, poll, transport, stalls = self._clock, self._epoll.poll, self._transport, self._stalls
        node, qb, clients = self._node, self._qb, self._clients
        core = node.ring.core
        self.trio_wanted = False
        now = clock()
        if now - self._yielded_at > stalls.bound_s:
            stalls.add(now - self._yielded_at, "was busy with other work, or not scheduled,")
        yield_at = now + timeout
        while True:
            if qb.listen_at <= now:
                qb.listen()
            read_at = min(self._read_batch(now), qb.listen_at)
            if self.deadline_stale:
                self.deadline_stale = False
                self._deadline = node.next_deadline()
            until = now if self.trio_wanted else min(min(self._deadline, yield_at), read_at)
            if until <= now or now < self._spin_until or qb.busy or clients.busy:
                ready = poll(0, EVENTS_MAX)
                now = clock()
            else:
                ready = (
                    poll(until - now, EVENTS_MAX) if self._streak < FAST_PATH_STREAK_MIN else self._wait(until - now)
                )
                now = clock()
                if now - until > stalls.bound_s:
                    stalls.add(now - until, "was not scheduled")
            token: Datagram | None = None
            trio_ready = only_messages = False
            if ready:
                if self._busy_poll_s:
                    self._spin_until = now + self._busy_poll_s
                first = ready[0][0]
                if first == transport.token_descriptor:
                    token = transport.receive_token()
                    # Read the clock again: a lease grant must count from a time after its packet arrived.
                    now = clock()
                elif first == transport.data_descriptor:
                    only_messages = len(ready) == 1 and now < self._deadline
            # Fast path: most token visits end here.
            if (
                token is not None
                and len(ready) == 1
                and now < self._deadline
                and node.pass_plain_token(token[0], token[1], now)
            ):
                if self._output or qb.unannounced or transport.unsent or core.lending.wanted or core.lending.parked:
                    self.pump()
                elif core.membership.merge_deadline < self._deadline:
                    # Only this deadline and that of a parked token can move earlier.
                    self._deadline = core.membership.merge_deadline
            elif only_messages:
                self._receive_messages(now)
            else:
                trio_ready = self._handle(ready, token, now)
            woken, now = now, clock()
            if now - woken > stalls.bound_s:
                stalls.add(now - woken, "was busy with incoming data, or not scheduled,")
            if now >= stalls.sample_at:
                stalls.look(now)
            if trio_ready or self.trio_wanted or now >= yield_at:
                self._yielded_at = now
                return

    def pump(self) -> None:
        """Flush pending output to clients and the network, and mark the cached timer deadline for recomputation.

        Call this after the node has handled a packet, timer or request.
        """
        node = self._node
        if node.ring.core.lending.wanted:
            node.use_token(self._clock())
        self._qb.flush()
        if self._output or self._resumable:
            self._clients.flush()
        self._transport.flush()
        backlog = node.api.backlog
        if backlog.over_limit:
            backlog.enforce()
            self._qb.flush()
            self._clients.flush()
        self.deadline_stale = True

    def _read_batch(self, now: float) -> float:
        """Read the waiting multicasts if the batch timer has expired. Return when it next expires, or inf.

        The timer runs only while the daemon reads in batches, instead of waking up for each datagram.
        """
        batching = self._batching
        if batching is None:
            return inf
        if batching.read_at <= now:
            self._receive(None, now, tokens=False, data=True)
        batching.look(now, busy=is_busy(self._node.ring.core))
        if batching.read_at != inf:
            self._streak = 0
        return batching.read_at

    def _wait(self, timeout: float) -> Ready:
        """Wait up to `timeout` seconds for IO, and return the epoll events.

        If no other work is pending, the C extension may deliver incoming ring messages to clients during the wait.
        """
        qb, fast_path, ready = self._qb, self._fast_path, None
        if fast_path is not None and not (self._output or qb.unannounced or qb.has_work or self._transport.unsent):
            ready = fast_path.wait(timeout, self._clock)
            if fast_path.taken:
                self._read_at = self._clock()
            if fast_path.left:
                datagrams, fast_path.left = fast_path.left, []
                self._pass_to_node(datagrams, exhausted=False)
            elif qb.unannounced or qb.has_work:
                self.pump()
        if ready is None or (fast_path is not None and fast_path.taken < FAST_PATH_STREAK_MIN):
            self._streak = 0
        return self._epoll.poll(timeout, EVENTS_MAX) if ready is None else ready

    def _handle(self, ready: list[tuple[int, int]], token: Datagram | None, now: float) -> bool:
        """Run one iteration of the event loop: handle received packets, expired timers and client requests.

        `ready` holds the epoll events, and `token` a token that was already read, if any. Returns whether trio has IO
        to handle.
        """
        transport, trio_ready = self._transport, False
        tokens, data = False, False
        ready_clients: list[tuple[int, int]] = []
        for entry in ready:
            descriptor = entry[0]
            if descriptor == transport.data_descriptor or descriptor == transport.further_descriptor:
                data = True
            elif descriptor == transport.token_descriptor:
                tokens = token is None
            elif descriptor == self.trio_descriptor:
                trio_ready = True
            else:
                ready_clients.append(entry)
        if tokens or data or token is not None:
            self._receive(token, now, tokens=tokens, data=data)
            now = self._clock()
        if self._deadline <= now:
            self._deadline = self._node.next_deadline()
            if self._deadline <= now:
                self._node.handle_timer(now)
                self.pump()
        if ready_clients or self._qb.busy or self._clients.busy:
            self._serve_clients(ready_clients)
        return trio_ready

    def _receive_messages(self, now: float) -> None:
        """Read and handle waiting multicasts. This is a shortcut for when no token, client or timer is ready."""
        node, qb = self._node, self._qb
        isolated = now - self._read_at > DRAIN_GAP_S and not node.context.stale_joins
        self._read_at = now
        datagrams, exhausted = self._transport.receive_messages(1 if isolated else BATCH_MAX)
        if len(datagrams) == 1:
            data, source = datagrams[0]
            if node.alike.take(data, source, now):
                self._extend_streak(source)
                # No deadline has moved earlier, and most clients only need a wake-up.
                if node.ring.core.lending.wanted or qb.has_work or self._output:
                    self.pump()
                elif qb.unannounced:
                    qb.announce()
                return
        self._pass_to_node(datagrams, exhausted)
        if datagrams and node.alike.is_expected(*datagrams[-1]):
            self._extend_streak(datagrams[-1][1])
        else:
            self._streak = 0

    def _extend_streak(self, source: Sender) -> None:
        """Count one more multicast in a row from `source`. A different sender restarts the count at 1."""
        # The count decides when the C extension takes over receiving.
        self._streak = self._streak + 1 if source == self._streak_sender else 1
        self._streak_sender = source

    def _receive(self, token: Datagram | None, now: float, *, tokens: bool, data: bool) -> None:
        datagrams, exhausted = self._transport.receive(self._node.has_all_up_to, token, tokens=tokens, data=data)
        if exhausted and self._batching is not None:
            self._batching.all_read(now)
        self._pass_to_node(datagrams, exhausted)

    def _pass_to_node(self, datagrams: list[Datagram], exhausted: bool) -> None:
        if datagrams:
            self._node.receive_datagrams(datagrams, self._clock(), exhausted=exhausted)
            self.pump()
        else:
            # The encryption layer may have consumed a control packet, which can change the deadline.
            self.deadline_stale = True

    def _serve_clients(self, ready: list[tuple[int, int]]) -> None:
        """Serve clients for one short time slice, so that many busy clients cannot delay the token."""
        qb, clients, clock = self._qb, self._clients, self._clock
        end = clock() + CLIENTS_TURN_S
        if qb.busy:
            qb.go_on()
        if clients.busy:
            clients.go_on()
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
            qb.go_on()
