"""Provisional addresses: new node addresses that a host uses before they are in its corosync.conf.

They break a circular dependency. To commit or download a configuration with new addresses, the nodes must already reach
each other at those addresses. See protocol/, chapter "Changing a node".
"""

from collections.abc import Collection, Mapping

from totemd.config.addresses import same_address
from totemd.ids import NodeId
from totemd.limits import LINKS_MAX
from totemd.managed.editing.editor import EditedText
from totemd.record import record


@record
class ProvisionalAddress:
    """A node's new address on one link, which this host uses before it is committed to corosync.conf.

    It applies only while corosync.conf still has the address `old` for that node and link.
    """

    nodeid: NodeId
    link: int
    old: str
    new: str


def written_addresses(text: str) -> dict[tuple[NodeId, int], str]:
    """Return the ringX_addr values of a corosync.conf text, by node id and link number."""
    return {
        (block.nodeid, link): address
        for block in EditedText(text).nodes
        for link in range(LINKS_MAX)
        if block.nodeid is not None and (address := block.value(f"ring{link}_addr"))
    }


def applicable(text: str, addresses: Collection[ProvisionalAddress]) -> list[ProvisionalAddress]:
    """Filter `addresses`, a list of changes from an old node address to a new one.

    Return only the changes whose old address is still in the corosync.conf `text`.
    """
    written = written_addresses(text)
    return [each for each in addresses if written.get((each.nodeid, each.link)) == each.old]


def with_addresses(text: str, addresses: Collection[ProvisionalAddress]) -> str:
    """Return the corosync.conf `text` with the node address changes in `addresses` applied.

    A change is skipped if the node no longer has the old address in `text`. A node whose address is taken by another
    gets one that has become free, so that one change is enough for two nodes that have each other's address.
    """
    if not addresses:
        return text
    file = EditedText(text)
    for each in _with_displaced(written_addresses(text), applicable(text, addresses)):
        file.set(file.node(each.nodeid), f"ring{each.link}_addr", each.new)
    return file.checked()


def address_changes(outdated: str, current: str) -> list[ProvisionalAddress]:
    """Return the node address changes that lead from the corosync.conf text `outdated` to `current`."""
    before, after = written_addresses(outdated), written_addresses(current)
    changes = [ProvisionalAddress(*key, old, after[key]) for key, old in before.items() if after.get(key, old) != old]
    # A node may have taken over the address of a removed node.
    return _with_displaced(before, changes)


def _with_displaced(
    written: Mapping[tuple[NodeId, int], str], changes: list[ProvisionalAddress]
) -> list[ProvisionalAddress]:
    """Return `changes`, and one more for each node whose address they take. A nodelist must not have duplicates."""

    def is_taken(link: int, address: str) -> bool:
        return any(each.link == link and same_address(each.new, address) for each in changes)

    moved = {(each.nodeid, each.link) for each in changes}
    freed = [each for each in changes if not is_taken(each.link, each.old)]
    displaced = []
    for (nodeid, link), old in written.items():
        donor = next((each for each in freed if each.link == link), None)
        if donor is not None and (nodeid, link) not in moved and is_taken(link, old):
            freed.remove(donor)
            displaced.append(ProvisionalAddress(nodeid, link, old, donor.old))
    return changes + displaced
