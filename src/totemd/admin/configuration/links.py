"""The operations on the cluster's links."""

import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Annotated, Final

from totemd.admin.operation import Declaration, Field, Timeout, operation
from totemd.admin.session import Session
from totemd.client import requests
from totemd.client.errors import TotemdClientError
from totemd.client.records import Node, NodeLink
from totemd.ids import NodeId
from totemd.limits import LINKS_MAX
from totemd.record import record

LINK_UP_TIMEOUT_S: Final = 5.0
"""How long to wait for a new link to be reported up, which normally takes a second."""
POLL_S: Final = 0.1


@record
class LinkEnd:
    """A node's address on a link, and the state of the path to it from this node."""

    nodeid: NodeId
    name: str
    address: str
    local: bool
    up: bool
    reason: str
    latency_ms: float | None
    loss_percent: float | None


@record
class Link:
    """A network that connects the nodes."""

    number: int
    nodes: tuple[LinkEnd, ...]


@record
class Links:
    """The cluster's links, as this node sees them."""

    links: tuple[Link, ...]


@record
class LinkChange:
    """A link that was added or removed in the configuration `version`. `problems` are those that `force` overrode."""

    number: int
    version: int
    problems: tuple[str, ...] = ()


@operation(Declaration("Links", "cluster link list", route="GET /configuration/links", right="status"))
def list_networks(session: Session) -> Links:
    """List the links, the nodes' addresses on them, and whether this node reaches those."""
    nodes = session.daemon.nodes()
    return Links(by_number((node, link) for node in nodes for link in node.links or (_only_link(node),)))


def by_number(ends: Iterable[tuple[Node, NodeLink]]) -> tuple[Link, ...]:
    """Group the nodes' links by their number."""
    found: dict[int, list[LinkEnd]] = {}
    for node, link in ends:
        state = link.up, link.reason, link.latency_ms, link.loss_percent
        found.setdefault(link.number, []).append(LinkEnd(node.nodeid, node.name, link.address, node.local, *state))
    return tuple(Link(number, tuple(found[number])) for number in sorted(found))


def _only_link(node: Node) -> NodeLink:
    """Infer the state of link 0 from membership, because the daemon reports none for a ring with one link."""
    up = node.local or node.state == "member"
    return NodeLink(0, node.address, up, "" if up else "the node is not in the ring")


@operation(
    Declaration(
        "Add a link",
        "cluster link add NODE=ADDRESS ...",
        "Each link needs two more UDP ports: open them in the firewall first.",
        route="POST /configuration/links",
        right="cluster_add_link",
    )
)
def add_link(
    session: Session,
    addresses: Annotated[dict[str, str], Field("Each node's address on the link, by its name or id")],
    force: bool = False,
    timeout: Timeout = 60.0,
) -> LinkChange:
    """Add a link, after the members have tested it. With `force`, add it even if the test fails."""
    session.progress("testing the link on all members")
    found = session.ask(requests.cluster_add_link(addresses, force=force), timeout)
    session.warnings += [f"the link was added despite this problem: {problem}" for problem in found["problems"]]
    # A new link is reported as down until its first pings are answered.
    deadline = time.monotonic() + (0 if found["problems"] else LINK_UP_TIMEOUT_S)
    with suppress(TotemdClientError):
        while time.monotonic() < deadline and not all(map(_is_connected, session.daemon.nodes())):
            time.sleep(POLL_S)
    return LinkChange(found["number"], found["version"], tuple(found["problems"]))


def _is_connected(node: Node) -> bool:
    return node.local or node.state != "member" or all(link.up for link in node.links)


@operation(
    Declaration(
        "Remove a link",
        "cluster link remove NUMBER",
        "The cluster then depends on its other links.",
        route="DELETE /configuration/links/{number}",
        right="cluster_remove_link",
        destructive=True,
    )
)
def remove_link(
    session: Session,
    number: Annotated[int, Field("Number of the link", 0, LINKS_MAX - 1)],
    force: bool = False,
    timeout: Timeout = 60.0,
) -> LinkChange:
    """Remove a link. Without `force`, this is refused while it is this node's only path to another node."""
    found = session.ask(requests.cluster_remove_link(number, force=force), timeout)
    return LinkChange(found["number"], found["version"])
