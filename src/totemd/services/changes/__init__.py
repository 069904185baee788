"""The replicated configuration: a change is proposed, checked by all members, and activated in total order."""

from totemd.services.changes.api import Environment, Outcome, OutcomeDone
from totemd.services.changes.service import ReplicatedConfiguration

# Aliases kept for compatibility with the first release.
Changes = ReplicatedConfiguration
Surroundings = Environment

__all__ = ["Changes", "Environment", "Outcome", "OutcomeDone", "ReplicatedConfiguration", "Surroundings"]
