"""The timeouts that the checkers assume. They are computed from the simulation's settings, independently of the
daemon.
"""

from typing import Final

from totemd.record import record
from totemd.sim.schedules.schedule import Schedule

# The default applies if neither `totem.silence` nor `totem.token` is set.
MANAGED_FAILURE_S: Final = 1.0
"""The default time after which a managed cluster excludes an unreachable node."""

LEASE_MARGIN_S: Final = 0.6
"""The maximum time beyond the failure timeout for which an isolated node may stay quorate."""

CONSENSUS_TOKENS: Final = 1.2

SLOW_ROTATION_MARGIN_S: Final = 0.75
"""A margin in seconds: a slow node may stay in the ring if a token rotation plus this margin fits the failure
timeout.
"""

SAFE_ROTATIONS: Final = 3


@record
class Timeouts:
    """The longest token timeout and failure timeout that are configured at any time in a simulation."""

    token_s: float
    failure_s: float
    """The time after which an unreachable node is excluded; 0 if failure detection and quorum leases are disabled."""

    @property
    def lease_s(self) -> float:
        """The longest time that a node may stay quorate without hearing from its peers (the quorum lease)."""
        return self.failure_s + LEASE_MARGIN_S

    @property
    def slow_delivery_s(self) -> float:
        """The time allowed for delivering a SAFE message when a node is slow, but not slow enough to be excluded."""
        return max(self.failure_s, SAFE_ROTATIONS * (self.failure_s - SLOW_ROTATION_MARGIN_S))

    @property
    def stalled_s(self) -> float:
        """How long the ring waits for a stalled daemon whose host still answers probes: the token
        plus the consensus timeout."""
        return (1 + CONSENSUS_TOKENS) * self.token_s


def timeouts_of(schedule: Schedule) -> Timeouts:
    """Return the token timeout and the failure detection timeout that a simulation's schedule configures."""
    # The failure timeout is `silence` if that is set. Otherwise it is the token timeout, or 1 s in a managed cluster
    # without an explicit token timeout.
    totem = dict(schedule.totem)
    changes = [int(float(action.arguments[0])) for action in schedule.actions if action.verb in ("reload", "edit")]
    token_s = max([schedule.token_ms, *(token_ms + schedule.token_growth_ms for token_ms in changes)]) / 1000
    if "silence" in totem:
        return Timeouts(token_s, int(totem["silence"]) / 1000)
    return Timeouts(
        token_s, MANAGED_FAILURE_S if schedule.managed and "token" not in totem and not changes else token_s
    )
