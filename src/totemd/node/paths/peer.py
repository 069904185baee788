"""The network test results for one other node, kept to explain why it is unreachable or unreliable."""

from collections import deque
from itertools import pairwise
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.node.paths.rounds import VERDICT_ROUNDS, Rounds
from totemd.node.paths.sightings import EXPIRES_S, Anomaly, Sightings
from totemd.totem.causes import Departure
from totemd.wire.echo import Echo

HOST_PROBES: Final = 3
"""The number of consecutive unanswered probes after which a host may be considered down.

One is not enough, because kernels rate-limit their ICMP replies.
"""
SAME_PROBE_S: Final = 1.0
"""ICMP replies that arrive within this time belong to one probe."""
STALL_VALID_S: Final = 10.0
DROPOUTS: Final = 3
DROPOUTS_S: Final = 30.0
CONTESTED_S: Final = 30.0
"""Two hosts with one IP address take turns in the neighbour table. A MAC address must last this long to end that."""
INSTANCES_MAX: Final = 4
JITTER: Final = 3.0
"""A peer's pings count as regular if the longest gap between them is at most this many times the shortest."""


class Peer:
    """The diagnostic data on one other node: its replies to pings, how it left the ring, and unexpected packets."""

    def __init__(self, nodeid: NodeId, sightings: Sightings, now: float) -> None:
        self.nodeid = nodeid
        self.rounds = Rounds()
        self.answers_echoes: bool | None = None
        """Whether the node's daemon answers diagnostic pings; None if unknown."""
        self.side_port = 0
        self.probed_at = self.greeted_at = -inf
        self.host_probes: deque[float] = deque(maxlen=HOST_PROBES)
        self._sightings = sightings
        self._dropouts: deque[float] = deque(maxlen=DROPOUTS)
        self._departure: Departure | None = None
        self._changed_at = now
        """When the node last joined or left the ring."""
        self._heard_at = self._answered_at = -inf
        self._host_at = self._port_closed_at = self._prohibited_at = self._tcp_at = -inf
        self._instances: deque[int] = deque(maxlen=INSTANCES_MAX)
        self._outdated_at = -inf
        """When the last greeting became outdated, for example by an echo from another instance."""
        self._stall_ms = 0
        self._requests: deque[tuple[int, float]] = deque(maxlen=VERDICT_ROUNDS)
        """The latest probes received from this peer, as (round number, arrival time)."""
        self._hardware = self._other_hardware = ""
        """The node's own MAC address, and another one to which its IP address has resolved."""
        self._other_since = self._other_until = -inf

    def joined(self, now: float, *, answers_echoes: bool) -> None:
        """Record that the node has joined the ring, and discard the network test results from while it was away."""
        self._departure, self._changed_at = None, now
        self.rounds.clear()
        self.host_probes.clear()
        self._port_closed_at = -inf
        self.answers_echoes = answers_echoes
        self._sightings.forget(self.nodeid)
        # It may have come back with another network interface.
        self._hardware, self._other_until = "", min(self._other_until, now + CONTESTED_S)

    def left(self, departure: Departure, now: float) -> None:
        """Record that the node has left the ring."""
        self._departure, self._changed_at = departure, now
        if departure in (Departure.SILENT, Departure.MACHINE_SILENT):
            self._dropouts.append(now)
        if departure in (Departure.LEFT, Departure.CRASHED):
            # The next daemon on that host may be corosync.
            self.answers_echoes = None
            self.rounds.clear()
            self._heard_at, self._stall_ms, self.side_port = -inf, 0, 0

    def sent_join(self, *, is_from_totemd: bool) -> None:
        """Note a join message from this peer. corosync does not answer diagnostic pings."""
        self.answers_echoes = is_from_totemd

    @property
    def needs_greeting(self) -> bool:
        """Whether this member's side port is unknown, or the last greeting is outdated."""
        return max(self._heard_at, self.greeted_at) < self._changed_at or self.greeted_at < self._outdated_at

    def greet_again(self, now: float) -> None:
        """Note that the node should get an echo, because this daemon has news for it."""
        self._outdated_at = now

    def heard(self, echo: Echo, now: float) -> None:
        """Record what any ping or reply (`echo`) says about the node's daemon."""
        self._heard_at, self.side_port, self._stall_ms = now, echo.side_port, echo.stall_ms
        self.answers_echoes = self.answers_echoes is not False
        if not self._instances or echo.instance != self._instances[-1]:
            # After a restart, the earlier instance never returns.
            if echo.instance in self._instances:
                self._sightings.note(self.nodeid, Anomaly.OTHER_DAEMON)
            if self._instances:
                self.greet_again(now)
            self._instances.append(echo.instance)

    def heard_in_round(self, echo: Echo, now: float) -> bool:
        """Record an `echo` that belongs to a round. Return True if it answers one of our pings."""
        if not echo.is_reply and not (self._requests and self._requests[-1][0] == echo.round):
            self._requests.append((echo.round, now))
        if not echo.is_reply or not self.rounds.answered(echo.round, echo.slot, now):
            return False
        self._answered_at = now
        return True

    def host_answered(self, now: float, *, port_closed: bool) -> None:
        """Record that the node's host is up, because it has sent an ICMP "port unreachable".

        Set `port_closed` if the error was for the daemon's UDP port, which shows that the daemon is not listening.
        Otherwise the error answers a probe that was sent to another port to test the host.
        """
        self._host_at = now
        if port_closed:
            self._port_closed_at = now

    @property
    def has_stopped_answering_icmp(self) -> bool:
        """Whether the peer's host has sent no ICMP reply to the last two probes."""
        return len(self.host_probes) > 1 and self._host_at < self.host_probes[-2]

    def needs_host_probe(self, now: float, interval_s: float) -> bool:
        """Return whether to probe the peer's host now.

        The ring's packets to a closed port use up the host's ICMP rate limit. While only TCP answers, it takes
        many probes to get a reply that shows whether the port is closed.
        """
        if not self.host_probes:
            return True
        asked_at = self.host_probes[-1]
        return now - asked_at >= interval_s or self._host_at < asked_at <= self._tcp_at

    def answered_tcp(self, now: float) -> None:
        """Record that the host answered over TCP at time `now`, so it was up even if it ignored earlier probes."""
        self._tcp_at = now

    def prohibited(self, now: float) -> None:
        """Record that a firewall rejected a packet to the node's ring port (ICMP "administratively prohibited")."""
        self._prohibited_at = now

    def resolves_to(self, hardware: str, now: float) -> None:
        """Record the MAC address that the kernel has for the node's IP address."""
        if (self._hardware, self._other_hardware) == ("", hardware):
            self._other_until = -inf
        if self._hardware in ("", hardware):
            self._hardware, self._other_until = hardware, min(self._other_until, now + CONTESTED_S)
        elif (self._other_hardware, self._other_until) != (hardware, inf):
            self._other_hardware, self._other_since, self._other_until = hardware, now, inf
        elif self._answered_at > self._other_since + CONTESTED_S:
            self._hardware, self._other_until = hardware, -inf

    def evidence(self, now: float, *, is_member: bool) -> dict[str, object]:
        """Return the results of the network tests to this peer, such as unicast, multicast and MTU.

        `is_member` says whether the peer is in the current ring. The dict's keys are field names of
        `totemd.client.PathEvidence`.
        """
        asked_at = self.host_probes[0] if self.host_probes else inf
        answered_at = max(self._host_at, self._tcp_at)
        # A host that has never answered may just filter the probes.
        is_down = len(self.host_probes) == HOST_PROBES and -inf < answered_at < asked_at
        return {
            "nodeid": self.nodeid,
            "departure": None if self._departure is None else self._departure.value,
            "absent_s": None if is_member else round(now - self._changed_at, 1),
            "heard_ago_s": round(now - self._heard_at, 1) if self._heard_at > self._changed_at else None,
            **self.rounds.summary(now),
            "sends_steadily": self._sends_steadily(now),
            "dropouts": sum(now - at <= DROPOUTS_S for at in self._dropouts) == DROPOUTS,
            "host": True if self._host_at >= asked_at else False if is_down else None,
            "answers_tcp": self._tcp_at >= asked_at,
            "port_closed": self._is_port_closed(asked_at),
            "prohibited": self._prohibited_at >= asked_at,
            "stall_ms": self._stall_ms if now - self._heard_at <= STALL_VALID_S else 0,
            "new_hardware_address": self._other_hardware if now < self._other_until else None,
            **self._anomalies(now),
        }

    def _is_port_closed(self, asked_at: float) -> bool:
        if self._port_closed_at >= asked_at:
            return True
        # Between the rare ICMP replies of a host that is at its rate limit, the last one stands.
        was_closed = self._port_closed_at > max(self._host_at - SAME_PROBE_S, self._heard_at)
        return was_closed and self._host_at < asked_at <= self._tcp_at

    def _sends_steadily(self, now: float) -> bool:
        """Return whether the peer has kept pinging this node at regular intervals since its last reply to our pings.

        If so, the peer's daemon is probably running, but packets get through in only one direction.
        """
        times = [at for _, at in self._requests if at > self._answered_at]
        gaps = [later - earlier for earlier, later in pairwise(times)]
        return len(times) == VERDICT_ROUNDS and max(*gaps, now - times[-1]) <= JITTER * min(gaps)

    def _anomalies(self, now: float) -> dict[str, object]:
        seen, nodeid = self._sightings, self.nodeid
        is_heard = now - self._heard_at <= EXPIRES_S
        # An encrypted ring looks at the source address only during the handshake.
        moved = (seen.latest if is_heard or now - self._host_at > EXPIRES_S else seen.current)(
            nodeid, Anomaly.OTHER_ADDRESS
        )
        kinds_seen = [kind for kind in (Anomaly.UNENCRYPTED, Anomaly.ENCRYPTED) if seen.current(nodeid, kind)]
        return {
            "other_address": moved.source if moved and moved.last_at >= self._changed_at else None,
            "duplicate": seen.is_duplicate(nodeid),
            "encrypts": Anomaly.ENCRYPTED in kinds_seen if kinds_seen else None,
        }
