"""The lab's namespace back end: corosync and totemd daemons, each in network and mount namespaces of its own."""

from totemd_lab.namespaces.cluster import STAGGER_S, LabMaker, NamespaceCluster
from totemd_lab.namespaces.nodes import CorosyncNode, NamespaceNode, TotemdNode

__all__ = ["STAGGER_S", "CorosyncNode", "LabMaker", "NamespaceCluster", "NamespaceNode", "TotemdNode"]
