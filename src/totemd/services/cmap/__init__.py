"""The configuration map, whose typed keys a node's clients and daemon share, and the statistics map."""

from totemd.services.cmap.live import LiveKeys
from totemd.services.cmap.service import Cmap
from totemd.services.cmap.statistics import Statistics
from totemd.services.cmap.tracking import ALL_KINDS, CmapChanged, TrackKind

__all__ = ["ALL_KINDS", "Cmap", "CmapChanged", "LiveKeys", "Statistics", "TrackKind"]
