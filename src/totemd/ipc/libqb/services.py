"""The table of the corosync services offered to libqb clients (cmap, cfg, cpg, quorum, votequorum), by socket name."""

from typing import Final

from totemd.ipc.libqb import cfg, cmap, cpg, quorum, votequorum
from totemd.ipc.libqb.api import QbService

QB_SERVICES: Final[dict[str, QbService]] = {
    service.name: service for service in (cmap.SERVICE, cfg.SERVICE, cpg.SERVICE, quorum.SERVICE, votequorum.SERVICE)
}
