"""The faults and operations that a service must survive."""

import random
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from typing import Literal

from totemd_lab.failover.clusters import Cluster
from totemd_lab.failover.observer import Outcome
from totemd_lab.failover.probes import REQUEST_TIMEOUT_S
from totemd_lab.named_hosts import NamedHosts

BYSTANDER_FAULT_S = 10
"""Long enough for the ring to evict even a paused node, whose host still answers."""


@dataclass(frozen=True)
class Event:
    """One row of the table."""

    title: str
    kind: Literal["failure", "hang", "planned", "bystander"]
    """A bystander's event happens to another node; the other kinds happen to the owner."""
    inject: Callable[[Cluster, str], AbstractContextManager[None]]
    """Applies the event to a node, and undoes it on exit."""


@contextmanager
def _hung(cluster: Cluster, node: str) -> Iterator[None]:
    cluster.shell(node, "systemctl kill --signal=STOP totemd totemd-services")
    yield
    cluster.shell(node, "systemctl kill --signal=CONT totemd")


@contextmanager
def _moved(cluster: Cluster, node: str) -> Iterator[None]:
    cluster.shell(node, cluster.move.format(target=cluster.next_node(node)))
    yield


@contextmanager
def _drained(cluster: Cluster, node: str) -> Iterator[None]:
    cluster.shell(node, cluster.drain.format(node=node))
    yield
    cluster.shell(node, cluster.undrain.format(node=node))


@contextmanager
def _flapping(cluster: Cluster, node: str) -> Iterator[None]:
    for down_s in (0.5, 1.2, 2.0):
        with cluster.cut_off(node):
            time.sleep(down_s)
        time.sleep(1)
    yield


@contextmanager
def _paused_with_notice(cluster: Cluster, node: str) -> Iterator[None]:
    cluster.shell(node, f"totemctl pause {2 * BYSTANDER_FAULT_S}")
    with cluster.paused(node):
        yield


EVENTS = {
    "move": Event("`service move`", "planned", _moved),
    "drain": Event("`cluster drain`", "planned", _drained),
    "reboot": Event("owner reboots cleanly", "planned", NamedHosts.shut_down),
    "power-off": Event("owner powered off", "failure", NamedHosts.powered_off),
    "cut-off": Event("owner cut off", "failure", lambda cluster, node: cluster.cut_off(node)),
    "hang": Event("owner's daemon and runner hang", "hang", _hung),
    "other-off": Event("another node powered off", "bystander", NamedHosts.powered_off),
    "other-pauses": Event("another node pauses", "bystander", NamedHosts.paused),
    "other-announces": Event("another node pauses after `totemctl pause`", "bystander", _paused_with_notice),
    "other-flaps": Event("another node's link flaps", "bystander", _flapping),
}


def run_event(cluster: Cluster, event: Event) -> Outcome:
    """Apply an event to a healthy cluster and undo it. The outcome includes the node's return."""
    owner = cluster.wait_for_owner()
    node = cluster.next_node(owner) if event.kind == "bystander" else owner
    # Let earlier requests time out, and avoid a fixed phase relative to the cluster's timers.
    time.sleep(REQUEST_TIMEOUT_S + random.uniform(0, 0.5))
    began = time.monotonic()
    with event.inject(cluster, node):
        if event.kind == "bystander":
            time.sleep(max(0, began + BYSTANDER_FAULT_S - time.monotonic()))
        else:
            cluster.wait_for_owner(other_than=node)
    cluster.wait_for_standby(node)
    cluster.wait_for_owner()
    return cluster.observer.outcome(began)
