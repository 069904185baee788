"""The operations that all replicas apply in total order: file transactions, lock requests and administrative
changes.
"""

from typing import Final

from totemd.files.core.rights import ROOT_CALLER, Caller
from totemd.files.core.steps import Step
from totemd.limits import FILES_STEPS_MAX
from totemd.record import record

STEPS_MAX: Final = FILES_STEPS_MAX
"""Maximum number of file operations (put, rename, remove, ...) in one atomic change."""

OPERATION_BYTES_MAX: Final = 32 * 1024 * 1024

GROUPS_MAX: Final = 1000
"""Maximum number of Unix groups in the credentials that accompany a file change."""

TEXT_MAX: Final = 4096
"""Maximum number of characters in a path or in the target of a symbolic link."""

NAME_MAX: Final = 64
"""Maximum number of characters in a user or group name."""

NUMBER_MAX: Final = 2**63 - 1

REPLICA_ID_BYTES: Final = 16
"""The length of a replica id, in bytes."""


@record
class Change:
    """A transaction: file operations that are applied atomically, with the permissions of `caller`."""

    steps: tuple[Step, ...]
    caller: Caller = ROOT_CALLER


@record
class Acquire:
    """The operation that acquires a cluster lock for a client.

    `session` is the client's connection number on the sending node. If `waits` is true and the lock is held, the client
    joins the wait queue.
    """

    name: str
    session: int
    lease_ms: int
    waits: bool = False


@record
class Renew:
    """The replicated operation that renews the cluster lock `name`, so that it does not expire.

    `token` is the fencing token that the holder received with the lock.
    """

    name: str
    token: int


@record
class Release:
    """The operation that releases the cluster lock `name`. `token` is the holder's fencing token."""

    name: str
    token: int


@record
class Withdraw:
    """The operation that removes a client from a lock's wait queue. `session` is the client's connection number."""

    session: int
    name: str = ""
    """The name of the lock that the client stops waiting for; empty for all locks."""


@record
class Expire:
    """The replicated operation that frees a cluster lock that its holder did not renew in time.

    `token` and `renewals` are the lock's fencing token and renewal count at the time of expiry. The operation has no
    effect if either has changed since.
    """

    name: str
    token: int
    renewals: int


@record
class AddReplica:
    """The operation that adds a replica to the list of replicas that count towards a write majority.

    `copy` is the replica's id. The operation is rejected unless the list is still at version `since`, so only one of
    two concurrent changes to the list succeeds.
    """

    copy: bytes
    nodeid: int
    name: str
    since: int


@record
class RemoveReplica:
    """The operation that removes a replica from the list of replicas that count towards a write majority.

    `copy` is the replica's id. The operation is rejected unless the list is still at version `since`, so only one of
    two concurrent changes to the list succeeds. `Replica.submit` fills in `since`.
    """

    copy: bytes
    since: int = 0


@record
class SetLimits:
    """The operation that sets the file system's maximum file size, total size and number of entries."""

    file_bytes: int
    total_bytes: int
    entries: int


type Operation = Change | Acquire | Renew | Release | Withdraw | Expire | AddReplica | RemoveReplica | SetLimits
