"""Helpers for tests that use the clients of a totemd node."""

import time
from collections.abc import Sequence
from contextlib import ExitStack

from totemd.client import blocking
from totemd.client.records import Delivered, MembersChanged
from totemd_lab.cluster import Node
from totemd_lab.loopback import LoopbackNode
from totemd_lab.namespaces import TotemdNode


def connect(node: Node) -> blocking.BlockingClient:
    """Connect a blocking client to the node."""
    assert isinstance(node, TotemdNode | LoopbackNode)
    return blocking.connect(node.socket)


def wait_members(group: blocking.BlockingGroup, count: int, timeout_s: float = 5.0) -> None:
    """Consume events until the group has `count` members. A join returns before the ring has ordered it."""
    deadline = time.monotonic() + timeout_s
    while (event := group.next_event(max(0.0, deadline - time.monotonic()))) is not None:
        if isinstance(event, MembersChanged) and len(event.members) == count:
            return
    raise AssertionError(f"the group has not got {count} members within {timeout_s} s")


def deliveries(group: blocking.BlockingGroup, count: int, timeout_s: float) -> list[Delivered]:
    """The next messages, up to `count`; fewer when no more come within `timeout_s`."""
    deadline = time.monotonic() + timeout_s
    found: list[Delivered] = []
    while len(found) < count and (event := group.next_event(max(0.0, deadline - time.monotonic()))) is not None:
        if isinstance(event, Delivered):
            found.append(event)
    return found


def story_until_left(group: blocking.BlockingGroup, timeout_s: float) -> list[bytes | dict[str, list[int]]]:
    """Return the messages, and the changes as node ids, up to the first change in which a member has left."""
    deadline = time.monotonic() + timeout_s
    story: list[bytes | dict[str, list[int]]] = []
    while (event := group.next_event(max(0.0, deadline - time.monotonic()))) is not None:
        if isinstance(event, Delivered):
            story.append(event.data)
            continue
        nodeids = {
            "members": [member.nodeid for member in event.members],
            "departing": [member.nodeid for member in event.departing],
            "left": [change.nodeid for change in event.left],
        }
        story.append({name: found for name, found in nodeids.items() if found})
        if event.left:
            return story
    raise AssertionError(f"no member has left within {timeout_s} s: {story}")


def one_order(clients: Sequence[blocking.BlockingClient]) -> None:
    """Check that concurrent small and large messages from all clients reach each client in the same order."""
    each = 10
    with ExitStack() as joined:
        groups = [joined.enter_context(client.join("one order")) for client in clients]
        wait_members(groups[-1], len(groups))
        for number in range(each):
            for sender, group in enumerate(groups):
                group.multicast(f"{sender}:{number} ".encode() * (1 + 999 * (number % 3)), safe=number % 2 == 1)
        heard = [[message.data for message in deliveries(group, each * len(groups), 10.0)] for group in groups]
    assert len(set(heard[0])) == each * len(groups)
    assert all(other == heard[0] for other in heard)
