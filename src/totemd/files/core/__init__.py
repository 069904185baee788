"""The core of the replicated file system: a small tree that is identical on all nodes.

The replicas agree on each change. This package does no IO and reads no clock: `files.store` connects it to a disk,
the daemon's process groups and clients.
"""

from typing import Final

VERSION_ENTRY: Final = "files.version"
"""The entry in the member record with the version of the node's store."""
