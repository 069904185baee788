"""The shared files that hold the log lines of a service's last failure on each node."""

from collections.abc import Sequence

from totemd.errors import printable
from totemd.ha.core.model.paths import LOGS
from totemd.ids import NodeId
from totemd.limits import SERVICE_LOG_LINE_MAX, SERVICE_LOG_LINES_MAX


def log_path(name: str, nodeid: NodeId) -> str:
    """Return the path of the log of the service `name` on a node."""
    return f"{LOGS}/{name}.{nodeid}"


def log_steps(name: str, nodeid: NodeId, data: bytes) -> list[dict[str, object]]:
    """Return the steps of a transaction that store a log, which only root and on-call tokens can read."""
    path, readers = log_path(name, nodeid), {"owner": "root", "group": "totemd-oncall"}
    return [
        {"do": "directory", "path": LOGS, "may_exist": True, "mode": 0o700},
        {"do": "rights", "path": LOGS, "mode": 0o750, **readers},
        {"do": "put", "path": path, "data": data, "mode": 0o600},
        {"do": "rights", "path": path, "mode": 0o640, **readers},
    ]


def encode_log(lines: Sequence[str]) -> bytes:
    """Return the content of a file with the last of `lines`."""
    return "".join(f"{line}\n" for line in bounded(lines)).encode()


def decode_log(data: bytes) -> tuple[str, ...]:
    """Return a log's lines, which are safe to print whatever the file holds."""
    return bounded(data.decode(errors="replace").splitlines())


def bounded(lines: Sequence[str], count: int = SERVICE_LOG_LINES_MAX) -> tuple[str, ...]:
    """Return the last `count` of `lines`, shortened and safe to print."""
    last = lines[-count:]
    return tuple(printable(line[:SERVICE_LOG_LINE_MAX])[:SERVICE_LOG_LINE_MAX] for line in last)
