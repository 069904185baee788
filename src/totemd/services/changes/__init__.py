"""The replicated configuration: a change is proposed, checked by all members, and activated in total order."""

from totemd.services.changes.api import Environment as Environment
from totemd.services.changes.api import Outcome as Outcome
from totemd.services.changes.api import OutcomeDone as OutcomeDone
from totemd.services.changes.service import ReplicatedConfiguration as ReplicatedConfiguration
