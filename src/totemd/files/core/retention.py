"""Constants for the retention of old versions of the shared files. Used by totemd-files and its clients."""

from typing import Final

RETENTION_S: Final = 14 * 86400
"""The longest time that a node keeps older versions of files, and so how far back a restore can go."""

AWAY: Final = "away"
"""Marks a gap in the file history: this node was offline or cut off, and recorded only the net effect of the changes
it missed.
"""

# Such a release still kept the overwritten contents.
UNRECORDED: Final = "unrecorded"
"""The reason code for a gap in the file history caused by an older totemd release, which did not log each change."""

PRUNED: Final = "pruned"
"""The reason code for a gap in the file history whose records were deleted for their age or for lack of space."""

THINNED: Final = "thinned"
"""The reason code for a period in which only busy paths have lost records."""
