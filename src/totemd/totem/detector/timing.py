"""Every window of the failure detector, derived from the failure timeout (protocol/, "Failure detection")."""

from typing import Final

from totemd.config.model import TotemParameters

REST_MAX_S: Final = 0.25
"""The longest rest of an idle token: its rotations renew the leases."""
INTERVAL_MAX_S: Final = 0.1
CROWD: Final = 16
"""Heartbeats are one interval further apart for every so many nodes: all hear them, in whichever ring they are."""
RENEWAL_S: Final = 0.06
RENEWAL_PER_MEMBER_S: Final = 0.002
"""The time that a node has to renew its lease after an outage of a whole failure timeout."""
SAFE_LAPS_MARGIN_S: Final = 0.75
SLOW_PER_MEMBER_S: Final = 0.005
"""With a failure timeout of a second, the three rotations of a SAFE message have to fit into it. With a long one,
nearly as much delay is tolerated as by corosync."""


class Timing:
    """The windows of a ring, in seconds. All members derive the same ones."""

    def __init__(self, timeout_s: float, members: int, listed: int = 0) -> None:
        """`listed` is the size of the nodelist."""
        self.timeout_s = timeout_s
        """The failure timeout: a shorter outage costs neither membership nor quorum."""
        self.rest_s = min(REST_MAX_S, timeout_s / 4)
        self.lease_s = timeout_s + 2 * self.rest_s + RENEWAL_S + RENEWAL_PER_MEMBER_S * members
        """The length of a grant. One from the token is a rest old when it arrives, and renewed a rest later."""
        step_s = min(INTERVAL_MAX_S, timeout_s / 8)
        self.interval_s = step_s * (1 + max(members, listed) // CROWD)
        """Between two heartbeats."""
        self.urgent_s = min(3 * self.interval_s, timeout_s / 2)
        """For so long before its lease lapses, a node asks four times as often."""
        self.late_s = self.rest_s + step_s + RENEWAL_PER_MEMBER_S * members / 2
        """Heartbeats start when the ring has made no progress for this long."""
        self.silent_s = max(2.5 * self.interval_s, timeout_s / 3)
        """A peer that is asked for heartbeats and sends none for this long is silent."""
        self.responsive_s = (self.silent_s + self.lease_s) / 2
        """A peer is responsive while it has answered a packet that is not older."""
        self.stall_s = timeout_s - self.rest_s
        """A ring that makes no progress for this long is stalled, and the cause is looked for."""
        self.slow_lap_s = max(timeout_s - SAFE_LAPS_MARGIN_S, timeout_s / 4) + SLOW_PER_MEMBER_S * members
        """A ring whose rotations keep taking longer counts as stalled too."""
        self.slow_link_s = 0.75 * self.slow_lap_s
        """A link with a longer round trip is slow."""
        self.memory_s = 15 * timeout_s
        """How long a stall is held against the node that caused it."""


def failover_s(parameters: TotemParameters, timeout_s: float, members: int) -> float:
    """Return how long after a host has failed the others start to install a ring without it, at the latest.
    `timeout_s` is the ring's failure timeout; 0 if it has no failure detector."""
    if not timeout_s:
        return parameters.token_timeout_s + parameters.consensus_timeout_s
    return Timing(timeout_s, members).lease_s
