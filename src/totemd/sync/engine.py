"""Service synchronization after a membership change (protocol/, chapter "Synchronization").

Starting from IDLE, a node goes through these phases:

- WAITING: a transitional configuration has arrived, which aborts any running synchronization.
- BUILD: the regular configuration has arrived. Each member lists its services in a SERVICE_BUILD message.
- PROCESS: all lists have arrived. Each member multicasts its state of one service, and then a BARRIER message. A member
  that lacks the service sends only the BARRIER.
- BARRIER: the node waits for every member's BARRIER, which proves that it has all states. It then activates the
  service, and returns to PROCESS for the next one, or to IDLE after the last.

The service that replicates corosync.conf goes first. All others that any member has listed follow in order of id.

One pass through PROCESS and BARRIER is called a turn, and costs a token rotation and some time on every member. If all
members support it, the services after corosync.conf share a single turn. The first turn's messages are then sent along
with the SERVICE_BUILD.

Phases change on message delivery, and so at the same point in the total order on every member. The exception is the end
of PROCESS: each member multicasts its state at its own pace, after forwarding the token.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId, RingId
from totemd.limits import SYNC_SERVICES_MAX
from totemd.sync.api import Synchronizable
from totemd.totem.api import MembershipKind, RingMembership
from totemd.wire.sync import Barrier, ServiceBuild, decode_sync, encode_barrier, encode_service_build

_COROSYNC_ONLY_NAMES: Final = {4: "pload"}
"""Display names, by service id, of the services that only corosync has."""

# The configuration sets the votes, so the members must agree on it before they compute quorum. Corosync does not have
# this service.
FIRST_SERVICE: Final = 32
"""The id of the service that replicates the cluster configuration. It synchronizes before all others, despite its
high id.
"""


def _in_order(services: Iterable[int]) -> list[int]:
    return sorted(services, key=lambda ident: (ident != FIRST_SERVICE, ident))


class _Phase(Enum):
    IDLE = "idle"
    WAITING = "waiting"
    BUILD = "build"
    PROCESS = "process"
    BARRIER = "barrier"


_IDLE: Final = _Phase.IDLE
_WAITING: Final = _Phase.WAITING
_BUILD: Final = _Phase.BUILD
_PROCESS: Final = _Phase.PROCESS
_BARRIER: Final = _Phase.BARRIER


@dataclass(slots=True)
class SyncStats:
    """Counts of service synchronizations and of ignored synchronization messages since startup."""

    started: int = 0
    completed: int = 0
    aborted: int = 0
    """Synchronizations that were cut short by another membership change."""
    strays: int = 0
    """The number of synchronization messages ignored for coming from another ring, a non-member or the wrong phase."""
    malformed: int = 0


class SyncEngine:
    """One node's synchronization state machine.

    Callbacks:

    - `send` multicasts a body to the group "sync". If it returns False (queue full), the engine retries after the next
      token.
    - `request_token` makes the token come to this node, even if it has stopped rotating because the ring is idle.
    - `completed` receives the ring id when all services have been synchronized.
    - `log` takes the name of a syslog priority and a text.
    - `can_at_once` returns whether the given members are known to support a faster procedure, in which services share
      a barrier instead of having one each.
    """

    def __init__(
        self,
        services: Iterable[Synchronizable],
        nodeid: NodeId,
        send: Callable[[bytes], bool],
        request_token: Callable[[], None],
        completed: Callable[[RingId], None],
        log: Callable[[str, str], None],
        can_at_once: Callable[[tuple[NodeId, ...]], bool],
    ) -> None:
        self.stats = SyncStats()
        self.collecting = False
        """True while the engine is calling a service to synchronize it after a membership change.

        Messages that the service multicasts meanwhile belong to the synchronization. Ordinary messages must wait until
        it is over.
        """
        self._services = {service.service_id: service for service in services}
        self._nodeid = nodeid
        self._send = send
        self._request_token = request_token
        self._completed = completed
        self._log = log
        self._can_at_once = can_at_once
        self._phase = _IDLE
        self._ring: RingId | None = None
        self._transitional: tuple[NodeId, ...] = ()
        self._members: frozenset[NodeId] = frozenset()
        self._received: set[NodeId] = set()
        self._union: set[int] = set()
        self.at_once = False
        """Whether several services share one barrier. If False, each service has its own, as in corosync.

        It becomes False as soon as a member turns out not to support shared barriers.
        """
        # Such a barrier counts only if all members turn out to support synchronizing their services together.
        self._early: set[NodeId] = set()
        """The members whose BARRIER arrived before this node had received every member's SERVICE_BUILD."""
        # Until the other members' service lists have arrived, only this node's services are included.
        self._turns: tuple[tuple[int, ...], ...] = ()
        """The order of synchronization. Each element holds the ids of the services that share one barrier."""
        self._turn = 0
        self._state_sent: set[int] = set()
        """The ids of the services that have multicast their state in the current synchronization."""
        self._barrier_sent = False
        """Whether this node has sent its barrier for the services that are currently being synchronized."""
        self._unsent: bytes | None = None

    @property
    def phase(self) -> str:
        """The current step of service synchronization as text for status output.

        It is "idle", "waiting" (for the regular configuration), "build", or a step with its services, such as "process
        cpg" or "barrier cpg, quorum".
        """
        name: str = self._phase.value
        if self._phase in (_PROCESS, _BARRIER):
            return f"{name} {', '.join(map(self._service_name, self._turns[self._turn]))}"
        return name

    def _service_name(self, ident: int) -> str:
        service = self._services.get(ident)
        return _COROSYNC_ONLY_NAMES.get(ident, f"service {ident}") if service is None else service.name

    @property
    def in_progress(self) -> bool:
        """True from a membership change until the services have been synchronized for the new ring."""
        return self._phase is not _IDLE

    @property
    def missing(self) -> tuple[NodeId, ...]:
        """The members whose service list or barrier message the synchronization is waiting for, sorted by node id."""
        return tuple(sorted(self._members - self._received)) if self._phase in (_BUILD, _PROCESS, _BARRIER) else ()

    # Inputs

    def membership_changed(self, change: RingMembership) -> None:
        """Abort any running service synchronization. If `change` is a regular membership, start a new one."""
        self._abort()
        if change.kind is MembershipKind.TRANSITIONAL:
            self._transitional = change.members
            self._phase = _WAITING
        else:
            self._start(change)

    def message_received(self, sender: NodeId, body: bytes) -> None:
        """Handle a synchronization message that the ring has delivered. Invalid messages are ignored without
        raising.
        """
        try:
            message = decode_sync(body)
        except BadPacket as error:
            self.stats.malformed += 1
            self._log("debug", f"sync: ignoring data from node {sender}: {error}")
            return
        if message.ring != self._ring or sender not in self._members:
            self.stats.strays += 1
        elif isinstance(message, ServiceBuild):
            self._build_received(sender, message)
        else:
            self._barrier_received(sender, message)

    def token_sent(self) -> None:
        """Advance the service synchronization after this node has forwarded the token."""
        # Retry a message that did not fit into the send queue, or else let the current services multicast their state.
        if self._unsent is not None:
            self._send_unsent()
        elif self._phase is _PROCESS or self._sends_state_early:
            self._process()

    # The round

    def _abort(self) -> None:
        in_turn = self._phase in (_PROCESS, _BARRIER) or (self._phase is _BUILD and self.at_once)
        if self._phase in (_BUILD, _PROCESS, _BARRIER):
            self.stats.aborted += 1
        self._phase = _WAITING
        self._ring = None
        self._unsent = None
        if in_turn:
            for service in self._current_services():
                service.sync_abort()

    def _start(self, change: RingMembership) -> None:
        if self._nodeid not in change.members:
            raise ValueError(
                f"cannot synchronize services: this node ({self._nodeid}) is not in ring {change.ring}, "
                f"whose members are {change.members}"
            )
        self.stats.started += 1
        self._ring = change.ring
        self._members = frozenset(change.members)
        self._received.clear()
        self._early.clear()
        self._state_sent.clear()
        own = tuple(sorted(self._services))
        self._union = set(own)
        self.at_once = self._can_at_once(change.members)
        self._turns = self._in_turns(_in_order(own))
        self._turn = 0
        self._barrier_sent = False
        self._phase = _BUILD
        self._submit(encode_service_build(ServiceBuild(change.ring, own, self.at_once)))
        transitional = tuple(node for node in self._transitional if node in self._members)
        with self._collecting():
            for ident in own:
                self._services[ident].sync_init(transitional, change.members, change.ring)
        if self._sends_state_early and self._unsent is None:
            self._process()

    @property
    def _sends_state_early(self) -> bool:
        """Whether to start sending service state now, without waiting for every member's list of services.

        This optimization shortens synchronization after a membership change. It is used only if all members support it.
        """
        return self._phase is _BUILD and self.at_once and not self._barrier_sent and bool(self._turns)

    def _in_turns(self, ordered: list[int]) -> tuple[tuple[int, ...], ...]:
        if not self.at_once:
            return tuple((ident,) for ident in ordered)
        first = [ident for ident in ordered if ident == FIRST_SERVICE]
        return tuple(tuple(turn) for turn in (first, ordered[len(first) :]) if turn)

    def _build_received(self, sender: NodeId, message: ServiceBuild) -> None:
        if self._phase is not _BUILD:
            self.stats.strays += 1
            return
        self._union.update(message.services)
        self.at_once = self.at_once and message.at_once
        if not self._all_received(sender):
            return
        # All members now have the same union, so they truncate it identically. Peers list at most 64 different ids.
        union = _in_order(self._union)
        if len(union) > SYNC_SERVICES_MAX:
            self._log(
                "warning",
                f"sync: the ring's members have {len(union)} different services, which exceeds the limit; "
                f"only the first {SYNC_SERVICES_MAX} are synchronized",
            )
        self._turns = self._in_turns(union[:SYNC_SERVICES_MAX])
        if self.at_once:
            self._received.update(self._early)
        elif self._nodeid in self._early:
            # All members discard our early barrier. One that is still in flight counts, since its states have been
            # sent.
            self._barrier_sent = False
        self._next_turn()

    def _barrier_received(self, sender: NodeId, message: Barrier) -> None:
        if self._phase is _BUILD:
            self.stats.strays += sender in self._early or not self.at_once
            self._early.add(sender)
        elif self._phase not in (_PROCESS, _BARRIER):
            self.stats.strays += 1
        elif self._all_received(sender):
            self._activate()

    def _activate(self) -> None:
        # Proceed on the last barrier even if this node is not ready, as all members do at this point in the order.
        self._unsent = None
        for service in self._current_services():
            service.sync_activate()
        self._turn += 1
        self._barrier_sent = False
        self._next_turn()

    def _current_services(self) -> list[Synchronizable]:
        """Return this node's services that are currently being synchronized, in ascending order of id."""
        turn = self._turns[self._turn] if self._turn < len(self._turns) else ()
        return [self._services[ident] for ident in turn if ident in self._services]

    def _all_received(self, sender: NodeId) -> bool:
        self._received.add(sender)
        if len(self._received) < len(self._members):
            return False
        self._received.clear()
        return True

    def _next_turn(self) -> None:
        if self._turn < len(self._turns):
            self._phase = _BARRIER if self._barrier_sent else _PROCESS
            if len(self._received) == len(self._members):
                self._received.clear()
                self._activate()
            else:
                self._request_token()
            return
        ring = self._ring
        assert ring is not None
        self._phase = _IDLE
        self._ring = None
        self.stats.completed += 1
        self._log("notice", f"Completed service synchronization of ring {ring}, ready to provide service")
        self._completed(ring)

    def _process(self) -> None:
        ring = self._ring
        assert ring is not None
        for service in self._current_services():
            if service.service_id in self._state_sent:
                continue
            with self._collecting():
                done = service.sync_process()
            if not done:
                # Do not request the token. Either the queue is full, and the token is not parked anyway, or the service
                # waits for something outside the ring (a quorum device), and a faster token would only waste CPU.
                return
            self._state_sent.add(service.service_id)
        if self._phase is _PROCESS:
            self._phase = _BARRIER
        self._barrier_sent = True
        self._submit(encode_barrier(Barrier(ring)))

    def _submit(self, body: bytes) -> None:
        self._unsent = body
        self._send_unsent()

    def _send_unsent(self) -> None:
        assert self._unsent is not None
        if self._send(self._unsent):
            self._unsent = None
        else:
            self._request_token()

    @contextmanager
    def _collecting(self) -> Iterator[None]:
        self.collecting = True
        try:
            yield
        finally:
            self.collecting = False
