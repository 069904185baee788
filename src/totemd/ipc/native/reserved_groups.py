"""The process groups that are reserved for totemd, apart from the access rules, which the store need not load."""

from typing import Final

RESERVED: Final = b"totemd."
"""Name prefix of the process groups that totemd's own programs use."""

FILES: Final = RESERVED + b"files"
"""The CPG group that carries the messages of the replicated file system."""

# By joining, a process declares that it renews its own clients' locks, and that it will not expire the locks of the
# other group members' clients.
LOCKS: Final = RESERVED + b"locks"
"""The CPG group in which the file system daemons (totemd-files) agree on how cluster locks expire."""

SURVEY: Final = RESERVED + b"survey"
"""The CPG group in which the file system daemons report the state of their replicas, for the health checks."""
