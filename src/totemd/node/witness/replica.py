"""Decides when the shared files of a two-node cluster need the vote of the witness (a tie-breaking server).

Writes normally go to both nodes. A node may accept writes alone only while it holds the witness's vote.
"""

from math import inf
from typing import Final

from totemd.node.witness.exchange import Exchange
from totemd.record import replace
from totemd.wire.witness import StoreReport, StoreState, StoreView

REPORT_VALID_S: Final = 3.0
"""Seconds for which totemd-files is assumed to be running after its last status report."""
FLOOR_INTERVAL_S: Final = 5.0
"""Minimum seconds between reports of a new file system version to the witness, while both nodes are up.

Each new version costs the witness a disk write.
"""


class LocalReplica:
    """Tracks the local replica of the shared files in a cluster of two nodes and a witness (a tie-breaker).

    It decides whether the replica may accept writes without the other node.
    """

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange
        self._report = StoreReport()
        self._valid_until = -inf
        self._floor = 0
        self._floor_due_at = -inf

    def reported(self, report: StoreReport, now: float) -> None:
        """Store the latest status report from totemd-files.

        If totemd-files refers to a different witness than this daemon uses, store an empty report instead.
        """
        if report.witness != self._exchange.witness:
            report = StoreReport()
        if self._exchange.holds or report.store != self._report.store or now >= self._floor_due_at:
            self._floor, self._floor_due_at = report.floor, now + FLOOR_INTERVAL_S
        self._report, self._valid_until = report, now + REPORT_VALID_S

    def taken_over(self) -> None:
        """Stop assuming that both nodes have the same shared files, until totemd-files reports that they do.

        Call this after `totemctl cluster witness takeover`, which forces this node to continue alone although the other
        node may have newer writes.
        """
        if self._report.state is StoreState.SETTLED:
            self._report = replace(self._report, state=StoreState.SYNCING)

    def is_registered(self, now: float) -> bool:
        """Return whether totemd-files is running and serves the shared file system that is registered at the witness.

        The witness (the tie-breaking server) stores the file system's unique id, so that a newly created file system
        cannot be mistaken for the original.
        """
        record = self._exchange.record
        return now < self._valid_until and record is not None and record.store == self._report.store != b""

    def wants_vote(self, now: float) -> bool:
        """Return whether totemd-files needs the witness's vote in order to accept writes without the other node."""
        return self.is_registered(now) and self._report.state is StoreState.ALONE

    def has_locks(self, now: float) -> bool:
        """Return whether local clients hold cluster locks."""
        return now < self._valid_until and self._report.has_locks

    @property
    def permits_release(self) -> bool:
        """Whether the other node is known to have every file write that this node accepted alone.

        To write alone, a node acquires the vote of the witness (a tie-breaking server). It must keep that vote until
        this property is true.
        """
        # A SETTLED report never expires, because the store has to send another one before it can write alone.
        record = self._exchange.record
        return record is not None and (not record.files_alone or self._report.state is StoreState.SETTLED)

    def position(self, now: float) -> tuple[bytes, int]:
        """Return the unique id and the version of the shared file system, to report to the tie-breaking witness.

        Return (b"", 0) unless the local replica is known to be up to date.
        """
        settled = now < self._valid_until and self._report.state is StoreState.SETTLED
        # The replica is up to date if both replicas are in sync, or if it is the one that the witness lets write alone.
        if settled or (self._exchange.holds and self.is_registered(now)):
            return self._report.store, min(self._floor, self._report.floor)
        return b"", 0

    def view(self, now: float) -> StoreView:
        """Build the reply that tells totemd-files whether it may accept writes without the cluster's other node.

        The reply includes the file system id and version that the witness (the tie-breaker) has on record.
        """
        exchange, record = self._exchange, self._exchange.record
        if record is None:
            return StoreView(exchange.witness)
        permitted = exchange.holds and self.is_registered(now) and not self.permits_release
        granted = self._report.serial if permitted else 0
        return StoreView(exchange.witness, record.store, record.floor, granted)
