"""Tells the core until when a stop is expected to go on, so that one that is stuck ends with a kill (OWN-39)."""

from typing import Final

from totemd.host.clock import clock

KILL_WAIT_S: Final = 3.0
"""How long killed processes may take to end. After that, the stop has failed."""
SLACK_S: Final = 60.0
"""The time for what a stop does between its long steps: queries to systemd and other supervisors, and searches."""


class Patience:
    """Each long step of a stop has a limit of its own, and announces it here before it begins."""

    def __init__(self) -> None:
        self.ends_by = 0.0

    def begin(self) -> None:
        """Forget the limits of earlier stops."""
        self.ends_by = clock() + SLACK_S

    def allow(self, limit_s: float = 0.0) -> None:
        """Announce a step that ends within this time."""
        self.ends_by = max(self.ends_by, clock() + limit_s + SLACK_S)
