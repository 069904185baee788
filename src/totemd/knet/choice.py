"""Selection of the links to use for a node (corosync.conf(5), link_mode)."""

from collections.abc import Collection

from totemd.config.model import LinkMode
from totemd.knet.link import Link


def choose_links(links: Collection[Link], mode: LinkMode) -> list[Link]:
    """Return the links over which to send packets to a node.

    Passive mode uses the link with the highest priority. In rr mode the returned links take turns, and active mode uses
    all that are up. In passive and rr mode, links with an overdue ping are skipped while others are available. If no
    link is up, all are tried.
    """
    up = [link for link in links if link.up]
    if not up:
        return list(links)
    healthy = [link for link in up if not link.doubted]
    if mode is LinkMode.ACTIVE or not healthy:
        return up
    if mode is LinkMode.RR:
        return healthy
    return [min(healthy, key=lambda link: (-link.settings.priority, link.number))]
