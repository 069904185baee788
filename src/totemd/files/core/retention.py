"""Constants of the shared files' history that the store and its clients both use."""

from typing import Final

RETENTION_S: Final = 14 * 86400
"""The longest time that a node keeps older versions of files, and so how far back a restore can go."""

AWAY: Final = "away"
"""A reason for a gap in the undo log: the replica missed the changes, and has recorded only their net effect."""

UNRECORDED: Final = "unrecorded"
"""A reason for a gap in the undo log: an earlier release was running, which kept only replaced contents."""

PRUNED: Final = "pruned"
"""A reason for a gap in the undo log: the records were dropped for their age, or for lack of space."""
