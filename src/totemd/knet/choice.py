"""Chooses which knet links carry the packets to a peer, according to `link_mode` in corosync.conf."""

from collections.abc import Collection

from totemd.config.model import LinkMode
from totemd.knet.link import Link


def choose_links(links: Collection[Link], mode: LinkMode) -> list[Link]:
    """Return the links over which to send packets to a node, according to totem.link_mode."""
    # Active mode uses all links that are up. Passive mode uses the one with the highest priority, and in rr mode the
    # returned links take turns; both avoid links with an overdue ping reply. If no link is up, all are tried.
    up = [link for link in links if link.up]
    if not up:
        return list(links)
    healthy = [link for link in up if not link.doubted]
    if mode is LinkMode.ACTIVE or not healthy:
        return up
    if mode is LinkMode.RR:
        return healthy
    return [min(healthy, key=lambda link: (-link.settings.priority, link.number))]
