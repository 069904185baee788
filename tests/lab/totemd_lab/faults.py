"""The lab's faults. Each is a context manager that undoes the fault on exit, without waiting for the recovery."""

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

from totemd_lab.cluster import Cluster, N, Node


@contextmanager
def stopped(node: Node) -> Iterator[None]:
    """Shut a node down cleanly."""
    node.stop()
    yield
    node.start()


@contextmanager
def crashed(node: Node) -> Iterator[None]:
    """Kill a node. The others can notice at once."""
    node.kill()
    yield
    node.start()


@contextmanager
def paused(*nodes: Node) -> Iterator[None]:
    """Freeze nodes, like paused virtual machines whose clocks keep running."""
    with ExitStack() as stack:
        for node in nodes:
            node.pause()
            stack.callback(node.resume)
        yield


@contextmanager
def partitioned(cluster: Cluster[N], *groups: Iterable[N]) -> Iterator[None]:
    """Split the network. The nodes not listed form one more group."""
    cluster.partition(*groups)
    try:
        yield
    finally:
        cluster.heal()


def cut_off(cluster: Cluster[N], *nodes: N) -> AbstractContextManager[None]:
    """Drop all traffic of these nodes, also between them. Their carrier stays up."""
    return partitioned(cluster, *([node] for node in nodes))


def power_off(cluster: Cluster[N], node: N) -> None:
    """Cut a node's power. Its cable goes first, so that dying processes cannot send a crash notice or TCP reset."""
    with cut_off(cluster, node):
        node.kill()


@contextmanager
def powered_off(cluster: Cluster[N], node: N) -> Iterator[None]:
    """Cut a node's power, and start it again on exit."""
    power_off(cluster, node)
    yield
    node.start()
