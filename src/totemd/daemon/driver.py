"""What the daemon does whenever something is readable or due, from the sleep in one epoll to the next.

`loop` calls it in trio's place, and trio gets its turn as soon as it has something to do. All of a token's visit and of
a message's delivery goes through here, so this module is compiled, and nothing in it knows of tasks.
"""

import select
from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, Final

from totemd.daemon.batching import Batching
from totemd.daemon.clients.native import Clients
from totemd.daemon.clients.qb_dispatcher import QbDoor
from totemd.daemon.fast_path import Ready, ShortWay, library
from totemd.daemon.net.transport import BATCH_MAX, Transport
from totemd.daemon.stalls import Stalls
from totemd.node import Node
from totemd.node.links.envelope import Datagram, Sender
from totemd.totem.lending.resting import is_busy

if TYPE_CHECKING:
    from totemd.daemon.net.knet_transport import KnetTransport

EVENTS_MAX: Final = 256
"""Descriptors looked at together; with more the kernel lets each have its turn."""

CLIENTS_TURN_S: Final = 0.0003
"""How long clients that want something together may keep the ring from its turn; at least one is served."""


TOGETHER_S: Final = 0.0002
"""Datagrams that come so soon after others are read until there are none: more follow, as a rule. What comes alone is
worth no look for another one, for the next turn has it."""

ROW_MIN: Final = 2
"""After so many times that there were messages like those before, more of them are expected."""


class Driver:
    """Drives one node. Whatever else gives it an input calls `pump` afterwards."""

    def __init__(
        self,
        node: Node,
        transport: "Transport | KnetTransport",
        clients: Clients,
        qb: QbDoor,
        epoll: select.epoll,
        stalls: Stalls,
        clock: Callable[[], float],
        *,
        busy_poll_s: float,
        waited_s: Callable[[], float],
    ) -> None:
        """`epoll` has the transport's and the clients' descriptors. `clock` is that of the node's inputs.
        `busy_poll_s`: for how long after any of them the processor is kept, asking the kernel for the next.
        `waited_s` tells how long this process has waited for a processor in all."""
        self._node = node
        self._transport = transport
        self._clients = clients
        self._qb = qb
        self._epoll = epoll
        self._stalls = stalls
        self._clock = clock
        # These are never replaced.
        self._output, self._resumable = node.api.with_output, node.api.resumable
        self._busy_poll_s = busy_poll_s
        self._spin_until = 0.0
        self.deadline_stale = True
        """Set by whoever may have changed when the node wants to be called."""
        self._deadline = 0.0
        """When the node wanted to be called, by the last look at it. Tokens only move it away: it is looked at again
        when it comes true."""
        self._served_last = -1
        """The client's descriptor behind which the next turn begins, if there is not time for all."""
        self._read_at = 0.0
        """When messages were read last."""
        self._row = 0
        """How often there were messages like those before, from the same node, since anything else was read from that
        socket."""
        self._speaker: Sender = ""
        """Where they came from."""
        take = library()
        self._short_way: ShortWay | None = None
        if take is not None and isinstance(transport, Transport) and not busy_poll_s:
            self._short_way = ShortWay(take, node, transport, epoll, TOGETHER_S)
        self._batching = Batching(waited_s, transport.wake_for_messages) if isinstance(transport, Transport) else None
        self._left_at = inf
        self.trio_wanted = False
        """Set when a task becomes runnable."""
        self.trio_descriptor = -1
        """trio's own epoll, if `epoll` has it."""

    def serve(self, timeout: float) -> None:
        """Handle what comes until trio wants its turn, after `timeout` seconds at the latest."""
        clock, poll, transport, stalls = self._clock, self._epoll.poll, self._transport, self._stalls
        node, qb, clients = self._node, self._qb, self._clients
        core = node.ring.core
        self.trio_wanted = False
        now = clock()
        if now - self._left_at > stalls.bound_s:
            stalls.add(now - self._left_at, "was busy with other than the ring, or not scheduled,")
        trios_turn = now + timeout
        while True:
            if qb.listen_at <= now:
                qb.listen()
            read_at = min(self._read_batch(now), qb.listen_at)
            if self.deadline_stale:
                self.deadline_stale = False
                self._deadline = node.next_deadline()
            until = now if self.trio_wanted else min(min(self._deadline, trios_turn), read_at)
            if until <= now or now < self._spin_until or qb.busy or clients.busy:
                ready = poll(0, EVENTS_MAX)
                now = clock()
            else:
                ready = poll(until - now, EVENTS_MAX) if self._row < ROW_MIN else self._wait(until - now)
                now = clock()
                if now - until > stalls.bound_s:
                    stalls.add(now - until, "was not scheduled")
            token: Datagram | None = None
            trio_ready = messages_alone = False
            if ready:
                if self._busy_poll_s:
                    self._spin_until = now + self._busy_poll_s
                first = ready[0][0]
                if first == transport.token_descriptor:
                    token = transport.receive_token()
                    # A grant counts from a time at which its packet had arrived.
                    now = clock()
                elif first == transport.data_descriptor:
                    messages_alone = len(ready) == 1 and now < self._deadline
            # Most visits of the token end here.
            if (
                token is not None
                and len(ready) == 1
                and now < self._deadline
                and node.pass_plain_token(token[0], token[1], now)
            ):
                if self._output or qb.unannounced or transport.unsent or core.lending.wanted or core.lending.parked:
                    self.pump()
                elif core.membership.merge_deadline < self._deadline:
                    # That one and the parked token's come nearer.
                    self._deadline = core.membership.merge_deadline
            elif messages_alone:
                self._receive_messages(now)
            else:
                trio_ready = self._handle(ready, token, now)
            woken, now = now, clock()
            if now - woken > stalls.bound_s:
                stalls.add(now - woken, "was busy with what had arrived, or not scheduled,")
            if now >= stalls.look_at:
                stalls.look(now)
            if trio_ready or self.trio_wanted or now >= trios_turn:
                self._left_at = now
                return

    def pump(self) -> None:
        """After each input: write to clients, and have it seen when the node wants to be called."""
        node = self._node
        if node.ring.core.lending.wanted:
            node.use_token(self._clock())
        self._qb.flush()
        if self._output or self._resumable:
            self._clients.flush()
        self._transport.flush()
        backlog = node.api.backlog
        if backlog.too_much:
            backlog.enforce()
            self._qb.flush()
            self._clients.flush()
        self.deadline_stale = True

    def _read_batch(self, now: float) -> float:
        """Read the messages that have not woken the daemon, if it is time; when it is next."""
        batching = self._batching
        if batching is None:
            return inf
        if batching.read_at <= now:
            self._receive(None, now, tokens=False, data=True)
        batching.look(now, busy=is_busy(self._node.ring.core))
        if batching.read_at != inf:
            self._row = 0
        return batching.read_at

    def _wait(self, timeout: float) -> Ready:
        """Sleep like the epoll, and take more lone messages meanwhile, if no more is to be done for them."""
        qb, way, ready = self._qb, self._short_way, None
        if way is not None and not (self._output or qb.unannounced or qb.has_work or self._transport.unsent):
            ready = way.wait(timeout, self._clock)
            if way.taken:
                self._read_at = self._clock()
            if way.left:
                datagrams, way.left = way.left, []
                self._take(datagrams, exhausted=False)
            elif qb.unannounced or qb.has_work:
                self.pump()
        if ready is None or (way is not None and way.taken < ROW_MIN):
            self._row = 0
        return self._epoll.poll(timeout, EVENTS_MAX) if ready is None else ready

    def _handle(self, ready: list[tuple[int, int]], token: Datagram | None, now: float) -> bool:
        """Handle what is `ready`, a `token` that has been read already, timers, and some of what clients have asked
        for before. Whether trio's epoll is among it."""
        transport, trio_ready = self._transport, False
        tokens, data = False, False
        wanting: list[tuple[int, int]] = []
        for entry in ready:
            descriptor = entry[0]
            if descriptor == transport.data_descriptor or descriptor == transport.further_descriptor:
                data = True
            elif descriptor == transport.token_descriptor:
                tokens = token is None
            elif descriptor == self.trio_descriptor:
                trio_ready = True
            else:
                wanting.append(entry)
        if tokens or data or token is not None:
            self._receive(token, now, tokens=tokens, data=data)
            now = self._clock()
        if self._deadline <= now:
            self._deadline = self._node.next_deadline()
            if self._deadline <= now:
                self._node.handle_timer(now)
                self.pump()
        if wanting or self._qb.busy or self._clients.busy:
            self._serve_clients(wanting)
        return trio_ready

    def _receive_messages(self, now: float) -> None:
        """Nothing else is ready, or due."""
        node, qb = self._node, self._qb
        alone = now - self._read_at > TOGETHER_S and not node.stale_joins
        self._read_at = now
        datagrams, exhausted = self._transport.receive_messages(1 if alone else BATCH_MAX)
        if len(datagrams) == 1:
            data, source = datagrams[0]
            if node.alike.take(data, source, now):
                self._follow(source)
                # Nothing came nearer by it, and most clients need no more than to be told.
                if node.ring.core.lending.wanted or qb.has_work or self._output:
                    self.pump()
                elif qb.unannounced:
                    qb.announce()
                return
        self._take(datagrams, exhausted)
        if datagrams and node.alike.is_expected(*datagrams[-1]):
            self._follow(datagrams[-1][1])
        else:
            self._row = 0

    def _follow(self, source: Sender) -> None:
        """One more time messages like those before: the next ones are expected from there, too."""
        self._row = self._row + 1 if source == self._speaker else 1
        self._speaker = source

    def _receive(self, token: Datagram | None, now: float, *, tokens: bool, data: bool) -> None:
        datagrams, exhausted = self._transport.receive(self._node.has_all_up_to, token, tokens=tokens, data=data)
        if exhausted and self._batching is not None:
            self._batching.all_read(now)
        self._take(datagrams, exhausted)

    def _take(self, datagrams: list[Datagram], exhausted: bool) -> None:
        if datagrams:
            self._node.receive_datagrams(datagrams, self._clock(), exhausted=exhausted)
            self.pump()
        else:
            # The seal may have heard something of its own.
            self.deadline_stale = True

    def _serve_clients(self, ready: list[tuple[int, int]]) -> None:
        """Some of what clients want: the token must not wait for all of them."""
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
            # By what was handled before it the connection may have ended.
            if descriptor in qb.by_descriptor:
                qb.ready(descriptor, events)
            elif descriptor in clients.by_descriptor:
                clients.ready(descriptor, events)
            self._served_last = descriptor
            if clock() >= end:
                return
        while qb.busy and clock() < end:
            qb.go_on()
