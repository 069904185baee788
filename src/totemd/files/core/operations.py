"""The replicated operations, as records. The steps of one change are applied atomically."""

from typing import Final, TypeAlias

from totemd.files.core.rights import ROOT_CALLER, Caller
from totemd.files.core.steps import Step
from totemd.limits import FILES_STEPS_MAX
from totemd.record import record

STEPS_MAX: Final = FILES_STEPS_MAX
"""Maximum number of file operations (put, rename, remove, ...) in one atomic change."""

OPERATION_BYTES_MAX: Final = 32 * 1024 * 1024

GROUPS_MAX: Final = 1000
"""Maximum number of groups that a caller may belong to."""

TEXT_MAX: Final = 4096
"""Maximum number of characters in a path or a link target."""

NAME_MAX: Final = 64
"""Maximum number of characters in a user or group name."""

NUMBER_MAX: Final = 2**63 - 1

REPLICA_ID_BYTES: Final = 16
"""Length of a replica id."""


@record
class Change:
    """A transaction: file operations that are applied atomically, with the permissions of `caller`."""

    steps: tuple[Step, ...]
    caller: Caller = ROOT_CALLER


@record
class Acquire:
    """Acquire a lock for the client with the number `session` on the sending node. With `waits`, queue if the lock is
    held."""

    name: str
    session: int
    lease_ms: int
    waits: bool = False


@record
class Renew:
    """Restart a lock's lease."""

    name: str
    token: int


@record
class Release:
    """Release a lock."""

    name: str
    token: int


@record
class Withdraw:
    """Remove the client with the number `session` from a lock's wait queue."""

    session: int
    name: str = ""
    """The lock's name; empty for all locks."""


@record
class Expire:
    """Expire a lock whose lease has run out, provided that its token and renewal count are unchanged."""

    name: str
    token: int
    renewals: int


@record
class AddReplica:
    """Add a replica to those that count towards the write majority.

    `since` is the version of the replica set that the sender saw, so only one of two concurrent updates succeeds.
    """

    copy: bytes
    nodeid: int
    name: str
    since: int


@record
class RemoveReplica:
    """Stop counting a replica towards the write majority.

    `since` is the version of the replica set that the sender saw, so only one of two concurrent updates succeeds.
    """

    copy: bytes
    since: int = 0


@record
class SetLimits:
    """Set the size and entry limits of the file system."""

    file_bytes: int
    total_bytes: int
    entries: int


Operation: TypeAlias = Change | Acquire | Renew | Release | Withdraw | Expire | AddReplica | RemoveReplica | SetLimits
