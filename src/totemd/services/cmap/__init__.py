"""The cmap service: a typed key/value store shared by a node's daemon and clients, and a map of statistics."""

from totemd.services.cmap.live import LiveKeys as LiveKeys
from totemd.services.cmap.service import Cmap as Cmap
from totemd.services.cmap.statistics import Statistics as Statistics
from totemd.services.cmap.tracking import ALL_KINDS as ALL_KINDS
from totemd.services.cmap.tracking import CmapChanged as CmapChanged
from totemd.services.cmap.tracking import TrackKind as TrackKind
