"""Builds the log lines, status fields and warnings that report whether the network links to other nodes are up."""

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

from totemd.ids import NodeId
from totemd.naming import listed, say
from totemd.node.context import NodeContext
from totemd.node.nodelist.report import RingWarning
lazy from totemd.knet.link import Link

type LinkChanged = Callable[["Link", Collection["Link"]], None]
"""Type of the callback for a link that went up or down. It receives that link, and all links to the same peer."""

# The warning's nodes are this node, then the peers that the link no longer reaches.
LINK_DOWN: Final = "link down"
"""Identifier of the status warning that a link is down."""


def report_link_change(
    context: NodeContext, record: LinkChanged, subsystem: str, link: Link, links: Collection[Link]
) -> None:
    """Report in the log and the cluster history that a link went up or down. Each change is reported only once.

    `links` are all links to the same peer.
    """
    if link.is_told == link.up:
        return
    link.is_told = link.up
    record(link, links)
    who = f"link {link.number} to node {link.nodeid} ({link.address})"
    if link.up:
        context.log("notice", subsystem, f"{who} is up")
        return
    others = [other.number for other in links if other.up]
    if others:
        text = f"{who} is down: {link.reason}; link {', '.join(map(str, others))} is still up"
    else:
        text = f"{who} is down: {link.reason}; no link to that node remains"
    context.log("warning", subsystem, text)


def link_map(number: int, address: str, link: Link | None = None, now: float = 0.0) -> dict[str, object]:
    """Return the status of one link as a dict: up or down, latency, loss and MTU.

    `link` is None for the local node's own entry, which is always reported as up.
    """
    up = link is None or link.up
    return {
        "number": number,
        "address": address,
        "up": up,
        "reason": None if link is None or up else link.reason,
        "latency_ms": round(link.latency_s * 1000, 3) if link is not None and up else None,
        "loss_percent": round(link.losses.share * 100, 1) if link is not None and up else None,
        "mtu_bytes": link.mtu_bytes if link is not None and up else None,
        "heard_ago_s": round(now - link.heard_at, 3) if link is not None and link.was_heard else None,
    }


def down_warnings(me: NodeId, ways: Iterable[Collection[Link]]) -> Iterator[RingWarning]:
    """Yield warnings about lost redundancy: a link to a node is down, but another link still reaches that node.

    `ways` holds this node's links, grouped by peer.
    """
    # Failures with the same link number and reason share one warning, because one cable may cause them all.
    down: dict[tuple[int, str], list[Link]] = {}
    for links in ways:
        for link in links:
            if not link.up and any(other.up for other in links):
                down.setdefault((link.number, link.reason), []).append(link)
    for (number, reason), found in sorted(down.items()):
        nodes = [link.nodeid for link in found]
        who = say("{} ({})", listed(nodes), found[0].address) if len(found) == 1 else listed(nodes)
        yield RingWarning(LINK_DOWN, (me, *nodes), say("link {} to {} is down: {}", number, who, reason))
