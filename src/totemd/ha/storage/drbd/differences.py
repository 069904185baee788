"""The runner's part in DRBD-10: records and reports that the disks of a resource differ."""

from collections.abc import Iterator
from contextlib import suppress

from totemd.client.errors import TotemdClientError
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.warning_kinds import DIFFERING_DISKS, OVERWRITTEN_DISK
from totemd.ha.storage.drbd import repairs
from totemd.ha.storage.drbd.core import Look, Record
from totemd.ha.storage.drbd.ledger import Ledger
from totemd.ha.storage.drbd.repairs import Differences, Fate


class DifferenceWatch:
    """Follows one resource's finding. Each poll calls `read`, looks at DRBD, and calls `update`. Both block."""

    def __init__(self, name: str, ledger: Ledger) -> None:
        self._name = name
        self._ledger = ledger
        self.known: Differences | None = None
        """The finding, which the store may have yet to accept."""
        self._stored: Differences | None = None
        self._version: int | None = None
        """The version of `_stored`; None until the store has answered."""
        self._differing_since: float | None = None
        self.news: list[str] = []
        """Texts for the history that the caller has not yet taken."""

    @property
    def allows_reconnect(self) -> bool:
        return self._version is not None and not repairs.is_undecided(self.known)

    def read(self) -> None:
        """Raises TotemdClientError."""
        stored, version = self._ledger.read_differences()
        if version == self._version:
            return
        is_own_newer = self._version is None and self.known is not None
        if not is_own_newer:
            self.known = stored
        self._stored = stored
        self._version = version

    def update(self, look: Look, now: float, *, failed_verify: bool) -> None:
        if not look.differs:
            self._differing_since = None
        elif self._differing_since is None:
            self._differing_since = now
        differing_s = 0.0 if self._differing_since is None else now - self._differing_since
        new = repairs.track(self.known, look, failed_verify=failed_verify, differing_s=differing_s)
        if new is None:
            return
        if new != self.known:
            self.known = new
            self.news.append(self._summary(new))
        if new != self._stored and self._version is not None:
            with suppress(TotemdClientError):
                self._ledger.write_differences(new, self._version)

    def _summary(self, known: Differences) -> str:
        if known.fate is Fate.OVERWRITTEN:
            return f"a resync has overwritten one version of the blocks that differed in DRBD resource {self._name}"
        return f"DRBD resource {self._name} has blocks that differ between its disks"

    def warnings(self, record: Record | None) -> Iterator[Condition]:
        known = self.known
        if known is None or known.fate is Fate.CHOSEN:
            return
        # With the time in the id, an acknowledgement hides no later finding.
        subject = f"{self._name}@{known.since:.0f}"
        keep = f"`totemd-services drbd keep {self._name}`"
        summary = self._summary(known)
        if known.fate is Fate.OVERWRITTEN:
            text = f"{summary}: check the data, then run {keep} on the owner"
            yield Condition(OVERWRITTEN_DISK, subject, text, harms_clients=True)
            return
        advice = f"run the service on the server whose disk is right, and then {keep} there"
        if record and record.alone:
            advice = f"only the disk of {record.host} is known to have all writes; to keep it, run {keep} there"
        danger = "a reconnect would overwrite the standby's"
        yield Condition(DIFFERING_DISKS, subject, f"{summary}, and {danger}: {advice}", harms_clients=True)
