"""The state that the health checks examine."""

from typing import Final

from totemd.client.records import HistoryEvent, HostFacts, HostReport, Node, Status
from totemd.diagnosis.finding import Finding
from totemd.files.core.survey_results import StoreReport, SurveyResults
from totemd.files.usage import FileUsage
from totemd.firewall.status import UNUSED, Shared
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.forecast.voters import Voters
from totemd.ha.status import Overview, View
from totemd.ids import NodeId
from totemd.record import record
lazy from totemd.firewall.endpoints import CutOff

RECENT_S: Final = 10.0
"""A report on a host that is this young counts even though a newer one is due."""


@record
class ReplicaStatus:
    """The state of one node's replica of the shared files, as reported by the local totemd-files."""

    nodeid: NodeId
    here: bool
    damaged: bool = False
    name: str = ""


@record
class StoreLimits:
    """The replicated file system's limits on total size and number of entries."""

    total_bytes: int
    entries: int


_NO_LIMITS: Final = StoreLimits(0, 0)


@record
class StoreStatus:
    """The state of the replicated file system for health checks: the local status, and each node's replica report."""

    writable: bool
    reason: str
    text: str
    behind: bool
    version: int
    committed: int
    copies: tuple[ReplicaStatus, ...]
    disk_error: str
    disk_write_s: float | None = None
    nodeid: NodeId = 0
    entries: int = 0
    bytes: int = 0
    locks: int = 0
    limits: StoreLimits = _NO_LIMITS
    survey: SurveyResults | None = None
    """The health reports of all nodes' replicas. None if they were not asked for."""
    witness: str = ""
    """Whether the witness of a two-node cluster can keep the shared files writable if a node fails.

    - "ready": yes, and both replicas are up to date.
    - "alone": the witness is voting for this node's replica now.
    - "pending": not until the witness has recorded that both replicas are up to date.
    - "": the cluster has no witness.
    """
    applied: int = 0
    """The version including uncommitted changes."""
    exposes_secrets: bool = False
    """Whether there are secret files although the ring is unencrypted."""
    usage: FileUsage | None = None
    """Who uses the space. Health checks ask only if the files are nearly full."""
    quotas_damaged: bool = False
    """Whether the quotas' file is ignored, in whole or in part."""

    @property
    def offline(self) -> tuple[NodeId, ...]:
        """The ids of the nodes whose replica of the shared files is offline."""
        return tuple(copy.nodeid for copy in self.copies if not copy.here)

    @property
    def reports(self) -> tuple[StoreReport, ...]:
        """Each node's report on its replica of the shared files and its disk.

        If the other nodes could not be queried, only the local report is included.
        """
        if self.survey is not None and self.survey.stores and not self.survey.is_stalled:
            return self.survey.stores
        return (StoreReport(self.nodeid, None, None, self.behind, self.disk_error, self.disk_write_s),)


@record
class Validity:
    """The Unix times between which a certificate is valid."""

    begin: float
    end: float


@record
class Measured:
    """The state of the cluster as measured on one node at the wall-clock time `time`."""

    time: float
    status: Status
    nodes: tuple[Node, ...]
    events: tuple[HistoryEvent, ...]
    delivery: Finding
    """The result of checking that the ring delivers messages."""
    store_reply: Finding
    """The result of checking that the local totemd-files process answers requests."""
    store: StoreStatus | None = None
    commit: Finding | None = None
    """The result of checking that writes to the shared files are committed. None unless they are writable."""
    services: Overview | None = None
    """The state of the highly available services. None if they are not in use, or could not be read."""
    services_error: str = ""
    hosts: tuple[HostReport, ...] | None = ()
    """The members' reports on their hosts. None if the daemon could not be asked."""
    firewall: Shared | None = UNUSED
    """The firewall's entries in the shared files. None if they could not be read."""
    cut_off: tuple[CutOff, ...] = ()
    """The services and web UIs that the firewall closes to all clients."""
    outdated_disks: tuple[str, ...] = ()
    """This host's DRBD devices that are behind their peers. Read only while the shared files are read-only."""
    authority: Validity | None = None
    """The dates of the web UI's certificate authority. None without remote access, or without the store."""
    authority_error: str = ""
    service_files: Snapshot | None = None
    """The parsed files behind `services`, for the next measurement to reuse."""
    view: View | None = None
    """What `services` was derived from. It has the forecast for each node."""

    @property
    def host_facts(self) -> dict[NodeId, HostFacts]:
        """The reports that are current or recent, by node."""
        recent = (each for each in self.hosts or () if each.silent_s is None or (each.age_s or 0.0) < RECENT_S)
        return {each.nodeid: each.host for each in recent if each.host}

    @property
    def voters(self) -> Voters:
        """The part of the forecast that needs no shared files: whether quorum is kept."""
        views = {nodeid: host.witness for nodeid, host in self.host_facts.items() if host.witness}
        return Voters(self.status, views)
