"""The names in a member's record: its capabilities and the daemon's entries (protocol/, chapter "Member records").

The names go on the wire, so a released one never changes its meaning.
"""

from typing import Final

# Capabilities

TOTEMD: Final = "totemd"
"""The member runs any release of totemd, and so tolerates repeated leaves and joins during recovery."""
RECORD: Final = "record"
"""The member sends its own record. For any other member, the record holds only what its joins have shown."""
SEQUENCER: Final = "sequencer"
"""The member lets a sequencer order its messages, and accepts gap requests and the wider window."""
BEATS: Final = "beats"
"""The member accepts beats and unordered unicasts."""
PAUSE_ABSENCE: Final = "pause-absence"
"""The member can go on without a paused node, and leaves it its services and locks."""
HISTORY: Final = "history"
"""The member keeps a copy of the cluster's events."""
SYNC_AT_ONCE: Final = "sync-at-once"
"""The member can synchronize several services behind one barrier."""
ECHO: Final = "echo"
"""The member answers path probes."""
COPIES: Final = "copies"
"""The member requests and sends unicast copies where multicast fails."""
NODELISTS: Final = "nodelists"
"""The member exchanges nodelists: it appends its own to its joins, and answers statements."""
PROBE_PROOFS: Final = "probe-proofs"
"""The member puts a secret into its replies to a joining host's test packets."""
LINKS: Final = "links"
"""The member supports an encrypted ring with several networks."""
NODE_MOVES: Final = "node-moves"
"""The member applies changes of node addresses while it runs."""
NODE_REPLACEMENT: Final = "node-replacement"
"""The member supports giving a dead node's id to a new host."""
QUESTIONS: Final = "questions"
"""The member answers the questions of other members."""
TIMEOUT_CHANGES: Final = "timeout-changes"
"""The member can change the ring's failure timeout without a new ring."""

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
