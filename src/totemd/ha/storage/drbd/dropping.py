"""Disconnects a standby whose disk has stalled, and tells that from an administrator's disconnect (STALL-4)."""

from contextlib import suppress
from pathlib import Path

from totemd.ha.host_files import update
from totemd.ha.storage.drbd import resource
from totemd.ha.storage.drbd.core import Connection


def _note(name: str) -> Path:
    return resource.RUN / f"{name}.dropped"


def drop_peer(name: str, until: float) -> None:
    """Break the connection, so that DRBD calls `fence-peer`. Blocks, and raises OSError or OperatorError."""
    update(_note(name), str(until))
    # A graceful disconnect needs the peer's receiver, which waits for the disk.
    resource.run("drbdadm", "disconnect", "--force", name)


def dropped_until(name: str) -> float | None:
    """Return when the resource may connect again; None unless `drop_peer` has disconnected it."""
    with suppress(FileNotFoundError):
        return float(_note(name).read_text())
    return None


def forget_if_over(name: str) -> None:
    """Delete the note once DRBD accepts connections. Not to be called during `drop_peer`."""
    if dropped_until(name) is None:
        return
    volumes = resource.Resource(name).volumes().values()
    if not any(volume.connection in (Connection.DISCONNECTING, Connection.STANDALONE) for volume in volumes):
        _note(name).unlink(missing_ok=True)
