"""The failure detector's intervals and timeouts, derived from the failure timeout (protocol/, "Failure detection")."""

from enum import Enum
from math import inf
from typing import Final

from totemd.config.model import TotemParameters

# Even an idle ring needs regular token rotations, because they renew the quorum leases.
REST_MAX_S: Final = 0.25
"""Maximum time for which one node holds the token while the ring is idle."""
INTERVAL_MAX_S: Final = 0.1
# Every heartbeat reaches all nodes, even those in other rings, so large clusters must send less often.
NODES_PER_INTERVAL_STEP: Final = 16
"""The cluster size at which the heartbeat interval doubles. At twice this size it triples, and so on."""
# It is added to the lease, so that the lease survives an outage as long as the failure timeout.
RENEWAL_S: Final = 0.06
"""Time allowed for renewing a quorum lease (the time-limited right to count a peer's vote)."""
RENEWAL_PER_MEMBER_S: Final = 0.002
"""Extra seconds, per ring member, before a peer's quorum vote expires.

Votes are renewed by the token, which takes longer to go around a larger ring.
"""
SAFE_LAPS_MARGIN_S: Final = 0.75
SLOW_PER_MEMBER_S: Final = 0.005
"""Extra time that a token rotation may take for each ring member before the rotation counts as slow."""
PROBATION_HEARTBEATS: Final = 10
"""Normal duration, in heartbeat intervals, of the network test that a removed node must pass to rejoin the ring."""
CROWDED_NODES: Final = 8
"""In a larger cluster, link tests are slower and spread out, so that they fit through a slow port."""
BACK_OFF_FACTOR: Final = 4
"""How much longer the heartbeat interval is, at most, while a daemon is short of CPU time."""
HEARTBEATS_PER_LEASE: Final = 5
"""The fewest heartbeats within a lease that is to be kept. Renewing it takes two, and each may be delayed."""
SPARING_FACTOR: Final = 3
"""How much longer again the interval is for a late daemon that has no lease to keep."""


class Pace(Enum):
    """How far the detector backs off for a lack of CPU time (protocol/, "Background packets")."""

    USUAL = "usual"
    BESIDE_LATE = "beside late"
    """A peer is late. Heartbeats at the usual rate would keep it so."""
    LATE = "late"
    """This daemon is late, so its measurements of delay say nothing about the network."""
    SPARING = "sparing"
    """This daemon is late, and heartbeats cannot give it quorum."""


class Timing:
    """A ring's intervals and timeouts, in seconds. All members at the same pace derive the same values."""

    def __init__(self, timeout_s: float, members: int, listed: int = 0, pace: Pace = Pace.USUAL) -> None:
        """Derive the failure detector's intervals and timeouts from the failure timeout, `timeout_s`.

        `members` is the number of nodes in the ring, and `listed` is the number in the nodelist. The `pace` never
        changes the lease.
        """
        self.pace = pace
        self.is_crowded = max(members, listed) > CROWDED_NODES
        self.backs_off = pace is not Pace.USUAL
        self.is_late = pace is Pace.LATE or pace is Pace.SPARING
        self.timeout_s = timeout_s
        """The failure timeout: how long a node may be unreachable without losing its membership or quorum."""
        self.rest_s = min(REST_MAX_S, timeout_s / 4)
        # A lease carried by the token is one `rest_s` old on arrival, and is renewed one `rest_s` later.
        self.lease_s = timeout_s + 2 * self.rest_s + RENEWAL_S + RENEWAL_PER_MEMBER_S * members
        """The duration of a quorum lease: how long a node may count a peer's vote without a renewal."""
        step_s = min(INTERVAL_MAX_S, timeout_s / 8)
        crowding = 1 + max(members, listed) // NODES_PER_INTERVAL_STEP
        self.interval_s = step_s * crowding
        """The interval between heartbeats."""
        self.probation_s = PROBATION_HEARTBEATS * self.interval_s
        """The shortest time for which a removed node's links must be healthy before it may rejoin."""
        slower_s = max(self.interval_s, min(BACK_OFF_FACTOR * self.interval_s, self.lease_s / HEARTBEATS_PER_LEASE))
        self.sparing_slack_s = 2.5 * (SPARING_FACTOR - 1) * slower_s
        """Time added to the heartbeat timeout for a peer that has announced rare heartbeats."""
        if self.backs_off:
            self.interval_s = slower_s * (SPARING_FACTOR if pace is Pace.SPARING else 1)
        self.urgent_s = min(3 * self.interval_s, timeout_s / 2)
        """When quorum is within this many seconds of expiring, this node sends heartbeats four times as often.

        Quorum expires unless the members renew their votes, which the heartbeats ask them to do.
        """
        self.late_s = self.rest_s + step_s + RENEWAL_PER_MEMBER_S * members / 2
        """Time without ring progress after which the failure detector starts sending heartbeats."""
        self.renew_s = 2 * self.late_s
        """Heartbeats go on while a lease that this node holds expires within this time."""
        self.silent_s = max(2.5 * self.interval_s, timeout_s / 3)
        """The heartbeat timeout: a peer that sends no requested heartbeat for this long is considered unreachable."""
        # Another ring may use a longer heartbeat interval. With a failure timeout of 0.8 s or more, this ring already
        # uses the longest interval, so the slack is 0.
        self.outsider_slack_s = 2.5 * (INTERVAL_MAX_S - step_s) * crowding
        """Time added to the heartbeat timeout for nodes outside this ring, which may send heartbeats less often."""
        self.responsive_s = max((self.silent_s + self.lease_s) / 2, self.silent_s + self.interval_s * self.backs_off)
        """A node counts as responsive if it has acknowledged a packet that was sent at most this many seconds ago."""
        self.stall_s = timeout_s - self.rest_s
        """A ring that makes no progress for this long is stalled, and the detector looks for the cause."""
        # With a failure timeout of one second, the three rotations of a SAFE message must fit into the timeout. With a
        # long one, the ring tolerates nearly as much delay as corosync does.
        self.slow_lap_s = max(timeout_s - SAFE_LAPS_MARGIN_S, timeout_s / 4) + SLOW_PER_MEMBER_S * members
        """The longest acceptable token rotation time. A ring that repeatedly exceeds it is treated as stalled."""
        if self.backs_off:
            self.late_s = max(self.late_s, 0.4 * self.lease_s)
            # Heartbeats must stop once the token renews the leases, or they would keep the daemons late.
            self.renew_s = min(self.renew_s, self.lease_s / 3)
            self.slow_lap_s = max(self.slow_lap_s, self.lease_s / 2)
            self.stall_s = max(self.stall_s, timeout_s)
        self.overload_s = self.silent_s + self.sparing_slack_s if pace is Pace.SPARING else 0.0
        """A peer's silence of up to this length is put down to the lack of CPU time. It is longer than a lease."""
        self.slow_link_s = inf if self.is_late else 0.75 * self.slow_lap_s
        """The highest round-trip time at which the failure detector still considers a link healthy."""
        self.memory_s = 15 * timeout_s
        """How long a ring stall counts against the node that was blamed, when deciding which node to remove from the
        ring.
        """


def failover_s(parameters: TotemParameters, timeout_s: float, members: int) -> float:
    """Return the maximum time from a host failure until the surviving nodes start to install a new ring.

    `timeout_s` is the failure detector's timeout, or 0 if the ring has no failure detector.
    """
    if not timeout_s:
        return parameters.token_timeout_s + parameters.consensus_timeout_s
    return Timing(timeout_s, members).lease_s
