"""The replicated file system.

`core` is the replication protocol, without IO. `store` is the process that keeps a replica on disk and serves clients.
`mount` is the FUSE file system, a client of the store.
"""

from typing import Final

MOUNT_UNIT: Final = "totemd-files-mount.service"
MOUNTPOINT: Final = "/etc/totemd/shared"
"""Where that unit mounts the shared files."""
