"""The faults and operations that a service must survive."""

import random
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from typing import Literal

from totemd_lab import faults
from totemd_lab.booted import BootedNode
from totemd_lab.failover.clusters import Pacemaker, Product
from totemd_lab.judges.outages import Outcome
from totemd_lab.judges.probes import REQUEST_TIMEOUT_S

BYSTANDER_FAULT_S = 10
"""Long enough for the ring to evict even a paused node, whose host still answers."""


@dataclass(frozen=True)
class Event:
    """One row of the table."""

    title: str
    kind: Literal["failure", "hang", "planned", "bystander"]
    """A bystander's event happens to another node; the other kinds happen to the owner."""
    inject: Callable[[Product, BootedNode], AbstractContextManager[None]]
    """Applies the event to a node, and undoes it on exit."""


@contextmanager
def _hung(cluster: Product, node: BootedNode) -> Iterator[None]:
    cluster.shell(node.name, "systemctl kill --signal=STOP totemd totemd-services")
    yield
    cluster.shell(node.name, "systemctl kill --signal=CONT totemd")


@contextmanager
def _moved(cluster: Product, node: BootedNode) -> Iterator[None]:
    cluster.shell(node.name, cluster.move.format(target=cluster.next_node(node.name)))
    yield


@contextmanager
def _drained(cluster: Product, node: BootedNode) -> Iterator[None]:
    cluster.shell(node.name, cluster.drain.format(node=node.name))
    yield
    cluster.shell(node.name, cluster.undrain.format(node=node.name))


@contextmanager
def _cut_off(cluster: Product, node: BootedNode) -> Iterator[None]:
    with faults.cut_off(cluster, node):
        if isinstance(cluster, Pacemaker):
            # Act as the host's watchdog, which resets it.
            cluster.wait("the watchdog expires", cluster.watchdogs[node.name].expired)
            node.kill()
        yield
    if isinstance(cluster, Pacemaker):
        node.start()


@contextmanager
def _flapping(cluster: Product, node: BootedNode) -> Iterator[None]:
    for down_s in (0.5, 1.2, 2.0):
        with faults.cut_off(cluster, node):
            time.sleep(down_s)
        time.sleep(1)
    yield


@contextmanager
def _paused_with_notice(cluster: Product, node: BootedNode) -> Iterator[None]:
    cluster.shell(node.name, f"totemctl node pause {2 * BYSTANDER_FAULT_S}")
    with faults.paused(node):
        yield


EVENTS = {
    "move": Event("`service move`", "planned", _moved),
    "drain": Event("`node drain`", "planned", _drained),
    "reboot": Event("owner reboots cleanly", "planned", lambda _, node: faults.stopped(node)),
    "power-off": Event("owner powered off", "failure", faults.powered_off),
    "cut-off": Event("owner cut off", "failure", _cut_off),
    "hang": Event("owner's daemon and runner hang", "hang", _hung),
    "other-off": Event("another node powered off", "bystander", faults.powered_off),
    "other-pauses": Event("another node pauses", "bystander", lambda _, node: faults.paused(node)),
    "other-announces": Event("another node pauses after `totemctl node pause`", "bystander", _paused_with_notice),
    "other-flaps": Event("another node's link flaps", "bystander", _flapping),
}


def run_event(cluster: Product, event: Event) -> Outcome:
    """Apply an event to a healthy cluster and undo it. The outcome includes the node's return."""
    owner = cluster.observer.wait_for_owner()
    node = cluster.next_node(owner) if event.kind == "bystander" else owner
    # Let earlier requests time out, and avoid a fixed phase relative to the cluster's timers.
    time.sleep(REQUEST_TIMEOUT_S + random.uniform(0, 0.5))
    began = time.monotonic()
    with event.inject(cluster, cluster.node(node)):
        if event.kind == "bystander":
            time.sleep(max(0, began + BYSTANDER_FAULT_S - time.monotonic()))
        else:
            cluster.observer.wait_for_owner(other_than=node)
    cluster.wait_for_standby(node)
    cluster.observer.wait_for_owner()
    return cluster.observer.outcome(began)
