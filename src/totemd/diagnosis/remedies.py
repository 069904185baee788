"""The ways back that several diagnoses share. Commands stand in backticks, and each step names its host."""

from typing import Final

from totemd.client.records import Status

RECOVER: Final = "`totemctl cluster recover`"
IF_LOST: Final = f"only if the absent nodes are lost for good, {RECOVER} shows how to continue without them"


def is_managed(status: Status) -> bool:
    """Return whether the cluster replicates its configuration. Only then can nodes be removed or replaced."""
    return status.configuration is not None and status.configuration.cluster_id is not None


def rejoin(node: str, there: str = "here", member: str = "on another node", *, options: str = "") -> str:
    """Return the steps by which a host that is still listed as `node` gets a new identity and the cluster's key."""
    return (
        f"run `systemctl stop totemd` {there}, then `totemctl cluster invite --replace {node}` {member}, "
        f"then `totemctl cluster join --replace{options}` {there}"
    )
