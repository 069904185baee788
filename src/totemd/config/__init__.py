"""Parsing and validation of corosync.conf into the `Configuration` that the rest of totemd uses."""

from totemd.config.loader import load as load
from totemd.config.model import AccessSettings as AccessSettings
from totemd.config.model import CmapEntry as CmapEntry
from totemd.config.model import CmapType as CmapType
from totemd.config.model import CmapValue as CmapValue
from totemd.config.model import Configuration as Configuration
from totemd.config.model import ConfigWarning as ConfigWarning
from totemd.config.model import LoggingSettings as LoggingSettings
from totemd.config.model import NodeEntry as NodeEntry
from totemd.config.model import QuorumSettings as QuorumSettings
from totemd.config.model import RemovedNode as RemovedNode
from totemd.config.model import SealSettings as SealSettings
from totemd.config.model import SystemSettings as SystemSettings
from totemd.config.model import TieBreaker as TieBreaker
from totemd.config.model import TotemParameters as TotemParameters
from totemd.config.model import TransportKind as TransportKind
from totemd.config.model import TransportSettings as TransportSettings
from totemd.config.reload import Change as Change
from totemd.config.reload import ReloadPlan as ReloadPlan
from totemd.config.reload import compare as compare
