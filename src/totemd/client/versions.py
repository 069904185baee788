"""The cluster version for totemd's own commands."""

from totemd.client.records import Status
from totemd.releases import ClusterVersion, Part, ProgramVersion
lazy from totemd.client.blocking import BlockingClient


def version_in(status: Status) -> ClusterVersion:
    """Return the cluster version in `status`. A daemon that reports none stands for its whole cluster."""
    if status.cluster_version is not None:
        return status.cluster_version
    return ClusterVersion.of([ProgramVersion(status.nodeid, status.name, Part.DAEMON, status.version, is_present=True)])


def cluster_version(daemon: BlockingClient) -> ClusterVersion:
    """Ask the daemon for the cluster version."""
    return version_in(daemon.status())
