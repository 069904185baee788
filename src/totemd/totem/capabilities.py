"""The names in a member's record: its capabilities and the daemon's entries (protocol/, chapter "Member records").

The names go on the wire, so a released one never changes its meaning.
"""

from typing import Final

# Capabilities

TOTEMD: Final = "totemd"
"""The member runs totemd. corosync sends no record, and so has no capabilities."""
SEQUENCER: Final = "sequencer"
"""The member lets a sequencer order its messages, and accepts gap requests and the wider window."""
NODELISTS: Final = "nodelists"
"""The member exchanges nodelists: it appends its own to its joins, and answers statements."""

# Release 0.6 reads this; it goes with the next release.
IMPLIED: Final = (
    "beats",
    "copies",
    "echo",
    "history",
    "links",
    "node-moves",
    "node-replacement",
    "pause-absence",
    "probe-proofs",
    "questions",
    "record",
    "sync-at-once",
    "timeout-changes",
)
"""The capabilities that every totemd has."""

# Entries. The names of clients' entries contain a dot, and these do not.

CAPABILITIES: Final = "capabilities"
"""The names of the member's capabilities, separated by spaces."""
VERSION: Final = "version"
"""The member's release of totemd, as text."""
LAST_VERSIONS: Final = "last_versions"
"""The releases that the member has last seen on absent nodes and the witness (wire/last_versions.py)."""
TIE_BREAKER: Final = "tie_breaker"
"""What the member knows about the tie breaker (services/votequorum/ties.py), if auto_tie_breaker is on."""
# The member's limits from the section totem, as decimal numbers.
NETMTU: Final = "netmtu"
WINDOW_SIZE: Final = "window_size"
MAX_MESSAGES: Final = "max_messages"
