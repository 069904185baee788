"""The time limits against which a simulation's results are checked.

They are computed from the simulation's settings, without using the daemon's code.
"""

from typing import Final

from simulator.schedules.schedule import Schedule
from totemd.record import record

# The default applies if neither `totem.silence` nor `totem.token` is set.
MANAGED_FAILURE_S: Final = 1.0
"""The default time until an unreachable node is dropped from the ring, if totemd manages the cluster's
configuration.
"""

LEASE_MARGIN_S: Final = 0.6
"""Seconds beyond the failure timeout for which the simulator lets an isolated node stay quorate.

The timeout starts at the node's last contact with its peers.
"""

CONSENSUS_TOKENS: Final = 1.2

SLOW_ROTATION_MARGIN_S: Final = 0.75
"""Seconds that the simulator subtracts from the failure timeout to get the longest tolerated token rotation.

A slow node may stay in the ring as long as rotations are within that limit.
"""

SAFE_ROTATIONS: Final = 3


@record
class Timeouts:
    """The timeouts of a simulated cluster. If a timeout is reconfigured during the run, its largest value is used."""

    token_s: float
    failure_s: float
    """How long a node may be unreachable before it is dropped from the ring.

    0 means that totemd's failure detector is off, and with it the expiry of peers' votes (quorum leases).
    """

    @property
    def lease_s(self) -> float:
        """The longest time, in seconds, for which a node may stay quorate after it last heard from its peers."""
        return self.failure_s + LEASE_MARGIN_S

    @property
    def slow_delivery_s(self) -> float:
        """The time allowed for delivering a SAFE message when a member is slow, but not slow enough to be excluded.

        Safe delivery takes several token rotations, and such a member delays each of them.
        """
        return max(self.failure_s, SAFE_ROTATIONS * (self.failure_s - SLOW_ROTATION_MARGIN_S))

    @property
    def stalled_s(self) -> float:
        """How long the ring waits for a stalled daemon whose host still answers probes.

        This is the sum of the token timeout and the consensus timeout.
        """
        return (1 + CONSENSUS_TOKENS) * self.token_s


def has_short_quarantine(schedule: Schedule) -> bool:
    """Return whether an excluded node must be back within 20 s ([QUAR-9])."""
    written = dict(schedule.totem).get("quarantine_wait")
    return not schedule.managed if written is None else int(written) == 0


def timeouts_of(schedule: Schedule) -> Timeouts:
    """Return the token timeout and the failure detection timeout that a simulation's schedule configures."""
    # The failure timeout is `silence` if that is set. Otherwise it is the token timeout, or 1 s in a managed cluster
    # without an explicit token timeout.
    totem = dict(schedule.totem)
    changes = [int(float(action.arguments[0])) for action in schedule.actions if action.verb in ("reload", "edit")]
    token_s = max([schedule.token_ms, *(token_ms + schedule.token_growth_ms for token_ms in changes)]) / 1000
    if "silence" in totem:
        failure_s = int(totem["silence"]) / 1000
    elif schedule.managed and "token" not in totem and not changes:
        failure_s = MANAGED_FAILURE_S
    else:
        failure_s = token_s
    later_s = [float(action.arguments[0]) / 1000 for action in schedule.actions if action.verb == "silence"]
    return Timeouts(token_s, max([failure_s, *later_s]))
