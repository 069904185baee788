"""The protocol logic of one cluster node: the class `Node`, which combines transport, ring and services without
doing IO.
"""

from totemd.node.node import Node as Node
