"""The ways back that several diagnoses share. Commands stand in backticks, and each step names its host."""

import re
from shlex import quote
from typing import Final

from totemd.client.records import Status

RECOVER: Final = "`totemctl cluster recover`"
IF_LOST: Final = f"only if the absent nodes are lost for good, {RECOVER} shows how to continue without them"

READ_ONLY: Final = "Read-only file system"
IMMUTABLE: Final = "Operation not permitted"
DENIED: Final = "Permission denied"
_DISK_REPAIRS: Final = {
    READ_ONLY: 'check `dmesg` for disk errors, then run `mount -o remount,rw "$(findmnt -no TARGET -T {path})"`',
    IMMUTABLE: "run `chattr -R -i {path}`",
    DENIED: "run `chown -R --reference={path} {path} && chmod -R u+rwX {path}`",
    "Input/output error": "check `dmesg` for disk errors",
}


def disk_repair(directory: str, error: str) -> str:
    """Return the remedy for a write to `directory` that failed with the C library's text `error`; "" if unknown."""
    return _DISK_REPAIRS.get(error, "").format(path=quote(directory))


def failed_write_repair(text: str, node: str) -> str:
    """Return the remedy for a failed write that `node` has reported in the words of `host.state`."""
    found = re.search(r"cannot write (/.+)/[^/:]+: ([^;]+)", text)
    if found and (repair := disk_repair(found[1], found[2])):
        return f"{repair} on {node}"
    return f"free up disk space on {node}; to see which disk is full: df -h; df -i"


def is_managed(status: Status) -> bool:
    """Return whether the cluster replicates its configuration. Only then can nodes be removed or replaced."""
    return status.configuration is not None and status.configuration.cluster_id is not None


def rejoin(node: str, there: str = "here", member: str = "on another node", *, options: str = "") -> str:
    """Return the steps by which a host that is still listed as `node` gets a new identity and the cluster's key."""
    return (
        f"run `systemctl stop totemd` {there}, then `totemctl cluster invite --replace {node}` {member}, "
        f"then `totemctl cluster join --replace{options}` {there}"
    )
