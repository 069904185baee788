"""What the store and the mount agree on, apart from the replication code, which the mount need not load."""

from typing import Final

PLAIN_WAIT_S: Final = 5.0
"""How long a plain read waits if the other stores are silent. It then gets what this store knows to be committed."""

MOUNT_PROBE_S: Final = 2.0
"""The interval at which a mount's supervisor tests the mount, and tells the store."""

MOUNT_PATH_MAX: Final = 1024
