"""The configuration as replicated data: proposed, checked by all, decided on in one order, in force at once."""

from totemd.services.changes.api import Environment, Outcome, OutcomeDone
from totemd.services.changes.service import ReplicatedConfiguration

# The first release's names.
Changes = ReplicatedConfiguration
Surroundings = Environment

__all__ = ["Changes", "Environment", "Outcome", "OutcomeDone", "ReplicatedConfiguration", "Surroundings"]
