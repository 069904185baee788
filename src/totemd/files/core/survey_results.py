"""The reply to `files_survey`, as a client reads it."""

from typing import Final

from totemd.ids import NodeId
from totemd.measures import ConnectionUsage, Flood, LockUser, Mount, RewrittenFile
from totemd.record import record

UNRESPONSIVE_S: Final = 2.5
"""Timeout for a status request to totemd-files on all nodes. It applies to delivery, and to each reply."""

HUNG_WRITE_S: Final = 5.0


@record
class StoreReport:
    """One node's report on its replica of the shared files and its disk. Values that it did not report are None."""

    nodeid: NodeId
    silent_s: float | None = None
    """Seconds for which that node's totemd-files has left a status request unanswered; None if it has replied."""
    stored: int | None = None
    behind: bool = False
    disk_error: str = ""
    disk_write_s: float | None = None
    disk_free_bytes: int | None = None
    disk_fault: str = ""
    directory: str = ""
    slow_writes_s: float = 0.0
    mounts: tuple[Mount, ...] = ()
    connections: ConnectionUsage | None = None
    flood: Flood | None = None
    lock_users: tuple[LockUser, ...] = ()

    @property
    def is_unresponsive(self) -> bool:
        """Whether totemd-files on that node has left a status request unanswered for UNRESPONSIVE_S seconds."""
        return (self.silent_s or 0.0) >= UNRESPONSIVE_S

    @property
    def cannot_write(self) -> bool:
        """Whether the replica could not store the next change."""
        is_hung = (self.disk_write_s or 0.0) >= HUNG_WRITE_S
        return bool(self.disk_error or self.disk_fault) or self.disk_free_bytes == 0 or is_hung


@record
class SurveyResults:
    """The answers to a status request (`files_survey`) that was multicast to totemd-files on all nodes."""

    stores: tuple[StoreReport, ...]
    undelivered_s: float | None = None
    """Seconds for which this node's health report has been waiting for delivery by the ring, or None."""
    rewritten: tuple[RewrittenFile, ...] | None = None
    """The files that any node keeps rewriting, as the local store has counted. None if it has not said."""

    @property
    def is_stalled(self) -> bool:
        """Whether the ring has failed to deliver a multicast from totemd-files within UNRESPONSIVE_S seconds.

        The multicast in question asks all replicas for their status.
        """
        return (self.undelivered_s or 0.0) >= UNRESPONSIVE_S

    @property
    def is_final(self) -> bool:
        """Whether totemd-files on every node has either answered the status request or timed out."""
        if self.undelivered_s is not None:
            return self.is_stalled
        return all(each.silent_s is None or each.is_unresponsive for each in self.stores)
