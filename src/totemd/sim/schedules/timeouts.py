"""The timeouts that a run is checked against, derived from its schedule and not from the code under test."""

from typing import Final

from totemd.record import record
from totemd.sim.schedules.schedule import Schedule

MANAGED_FAILURE_S: Final = 1.0
"""The failure timeout of a managed cluster that sets neither `silence` nor `token`."""

LEASE_MARGIN_S: Final = 0.6
"""The maximum time by which a quorum lease outlasts the failure timeout."""

CONSENSUS_TOKENS: Final = 1.2

SLOW_ROTATION_MARGIN_S: Final = 0.75
"""The margin by which a token rotation must be shorter than the failure timeout for a slow node to stay in the ring."""

SAFE_ROTATIONS: Final = 3


@record
class Timeouts:
    """The longest token timeout and failure timeout that are configured at any time in a simulation."""

    token_s: float
    failure_s: float
    """The failure timeout; 0 if `silence 0` has switched off the failure detector and the lease."""

    @property
    def lease_s(self) -> float:
        """An upper bound of the duration of a quorum lease."""
        return self.failure_s + LEASE_MARGIN_S

    @property
    def slow_delivery_s(self) -> float:
        """The delivery time of a SAFE message in a ring with the slowest node that is still tolerated."""
        return max(self.failure_s, SAFE_ROTATIONS * (self.failure_s - SLOW_ROTATION_MARGIN_S))

    @property
    def stalled_s(self) -> float:
        """How long the ring waits for a stalled daemon whose host still answers probes: the token
        plus the consensus timeout."""
        return (1 + CONSENSUS_TOKENS) * self.token_s


def timeouts_of(schedule: Schedule) -> Timeouts:
    """Return a schedule's timeouts.

    The failure timeout is `silence` if that is set. Otherwise it is the token timeout, or 1 s in a managed cluster
    without an explicit token timeout.
    """
    totem = dict(schedule.totem)
    changes = [int(float(action.arguments[0])) for action in schedule.actions if action.verb in ("reload", "edit")]
    token_s = max([schedule.token_ms, *(token_ms + schedule.token_growth_ms for token_ms in changes)]) / 1000
    if "silence" in totem:
        return Timeouts(token_s, int(totem["silence"]) / 1000)
    return Timeouts(
        token_s, MANAGED_FAILURE_S if schedule.managed and "token" not in totem and not changes else token_s
    )
