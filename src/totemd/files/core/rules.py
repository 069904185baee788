"""Numbers the sets of rules by which replicas apply an operation ([FIL-46]).

All replicas must reach the same result, and so must a replay: the journal has the number for each operation. Whatever
changes a result needs a new number. The release before cannot replay it, so a round may use it only if every hello
says that the cluster version is committed.
"""

from typing import Final

FIRST_RULES: Final = 0
"""Each step is held to the total size and the number of entries. Only journals from before 0.7 have these."""
RULES_OF_ROOMS: Final = 1
"""A change is judged as a whole, with reserved rooms and quotas."""
NEWEST_RULES: Final = RULES_OF_ROOMS
