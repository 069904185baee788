"""Numbers the sets of rules by which replicas apply an operation ([FIL-46]).

All replicas must reach the same result, so a round uses the rules of its oldest store. The journal has their number
for each operation, so that a replay reaches that result too. Whatever changes a result needs a new number.
"""

from typing import Final

from totemd.files.core.space import SPACE_RULES
from totemd.releases import Release

FIRST_RULES: Final = 0
"""Each step is held to the total size and the number of entries."""
RULES_OF_ROOMS: Final = 1
"""A change is judged as a whole, with reserved rooms and quotas."""
NEWEST_RULES: Final = RULES_OF_ROOMS


def rules_of(release: Release) -> int:
    """Return the rules of a round whose oldest store has this release."""
    return RULES_OF_ROOMS if release >= SPACE_RULES.since else FIRST_RULES
