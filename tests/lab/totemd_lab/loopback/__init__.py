"""The lab's back end that needs no root: the processes of `totemd.testing`, on loopback addresses."""

from totemd_lab.loopback.cluster import LoopbackCluster, LoopbackMaker, managed_cluster, settled, ticket
from totemd_lab.loopback.node import LoopbackNode
from totemd_lab.loopback.programs import Store, Witness, retry_until, stores, wait_for_state, wait_writable

__all__ = [
    "LoopbackCluster",
    "LoopbackMaker",
    "LoopbackNode",
    "Store",
    "Witness",
    "managed_cluster",
    "retry_until",
    "settled",
    "stores",
    "ticket",
    "wait_for_state",
    "wait_writable",
]
