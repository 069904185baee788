"""Adding and removing links in a running cluster: address validation and edits to the configuration text."""

import re
from collections.abc import Mapping, Sequence
from typing import Final

from totemd.config.addresses import is_loopback, numeric, same_address
from totemd.config.model import Configuration
from totemd.config.transport import BROADCAST_ADDRESS, PORT_MAX, link_port
from totemd.errors import OperatorError
from totemd.ids import NodeId
from totemd.limits import LINKS_MAX
from totemd.managed.editing.editor import EditedText
from totemd.managed.removal import find_listed
from totemd.record import record

_ADDRESS: Final = re.compile(r"[0-9A-Fa-f:.]+(%[A-Za-z0-9_.-]{1,15})?")
"""Matches the characters allowed in an IP address.

Python's own parser is not strict enough: it accepts any text as an IPv6 zone, even line breaks.
"""


@record
class NewLink:
    """A network link to add to corosync.conf: its link number X, and each node's ringX_addr."""

    number: int
    addresses: Mapping[NodeId, str]

    def edit(self, text: str) -> str:
        """Return the corosync.conf `text` with each node's address on the new link added.

        Raise OperatorError if the nodes or links have changed meanwhile.
        """
        file = EditedText(text)
        key = f"ring{self.number}_addr"
        if {block.nodeid for block in file.nodes} != set(self.addresses) or any(
            block.value(key) for block in file.nodes
        ):
            raise OperatorError(
                "cannot add the link: the nodelist has changed meanwhile; "
                "check the current links with totemctl cluster link, and try again"
            )
        for block in file.nodes:
            assert block.nodeid is not None
            file.set(block, key, self.addresses[block.nodeid])
        return file.checked()


def plan_link(configuration: Configuration, given: Mapping[str, str]) -> NewLink:
    """Plan a new link from `given`, which maps node names or ids to addresses.

    Raises OperatorError if a node is missing or an address is unusable.
    """
    if configuration.seal is None:
        raise OperatorError("this cluster is unencrypted, and multiple links require encryption")
    used = {number for number, _ in configuration.local.links}
    number = next((number for number in range(LINKS_MAX) if number not in used), LINKS_MAX)
    if number == LINKS_MAX:
        raise OperatorError(f"the cluster already has the maximum of {LINKS_MAX} links")
    if link_port(configuration.transport.port, number) > PORT_MAX:
        raise OperatorError(
            f"the ring's port {configuration.transport.port} is too high for link {number}, which would need port "
            f"{link_port(configuration.transport.port, number)}; lower totem.interface.mcastport"
        )
    addresses: dict[NodeId, str] = {}
    for wanted, address in given.items():
        node = find_listed(configuration, wanted)
        if node.nodeid in addresses:
            raise OperatorError(f"node {node.name or node.nodeid} is named twice; give one address per node")
        usable = usable_address(configuration, address)
        if any(same_address(usable, other) for other in addresses.values()):
            raise OperatorError(f"{usable} is given to two nodes; each node needs its own address")
        addresses[node.nodeid] = usable
    missing = [f"{node.name or node.nodeid}=ADDRESS" for node in configuration.nodes if node.nodeid not in addresses]
    if missing:
        raise OperatorError(f"every node needs an address on the new link; missing: {', '.join(missing)}")
    return NewLink(number, addresses)


def usable_address(configuration: Configuration, given: str, owner: NodeId | None = None) -> str:
    """Validate `given` as a node's IP address on a link, and return the address in canonical form.

    Raise OperatorError if the address:
    - is not the numeric address of a single host;
    - would mix IPv4 with IPv6, or loopback with other addresses, in the cluster; or
    - already belongs to a node other than `owner`.
    """
    parsed = numeric(given) if _ADDRESS.fullmatch(given) else None
    if parsed is None or parsed.is_unspecified or parsed.is_multicast or given == BROADCAST_ADDRESS:
        raise OperatorError(f'"{given[:80]}" is not the IP address of a host; host names are not resolved')
    address, first = str(parsed), configuration.local.address
    if (":" in address) != (":" in first):
        raise OperatorError(f"{address} and {first} have different IP versions; all links must use the same IP version")
    if is_loopback(address) != is_loopback(first):
        raise OperatorError(
            f"{address if is_loopback(address) else first} is a loopback address, but the other addresses are not; "
            "a cluster's links cannot mix loopback and other addresses"
        )
    for node in configuration.nodes:
        for number, known in node.links:
            if node.nodeid != owner and same_address(known, address):
                who = node.name or node.nodeid
                raise OperatorError(f"{address} is already the address of {who} on link {number}")
    return address


def check_link_exists(configuration: Configuration, number: int) -> None:
    """Raise OperatorError if the cluster has no link `number`."""
    numbers = [known for known, _ in configuration.local.links]
    if number not in numbers:
        raise OperatorError(f"there is no link {number}; existing links: {_listed(numbers)}")


def check_removable(configuration: Configuration, number: int) -> None:
    """Check that link `number` can be removed. If not, raise OperatorError that says what to do instead."""
    check_link_exists(configuration, number)
    if len(configuration.local.links) == 1:
        raise OperatorError(
            f"cannot remove link {number}: it is the only link; add another first (totemctl cluster link add)"
        )
    if number == 0:
        raise OperatorError(
            "link 0 cannot be removed, because new nodes join over it. If it has only failed, leave it: the other "
            "links are used automatically. To move it to another network, run totemctl node set NODE "
            "--address ADDRESS for each node"
        )


def without_link(text: str, number: int) -> str:
    """Return the corosync.conf `text` without link `number`. Raise OperatorError if the link is already gone."""
    file = EditedText(text)
    lines = [line for block in file.nodes for key, _, line in block.settings if key == f"ring{number}_addr"]
    if not lines:
        raise OperatorError(f"link {number} no longer exists: another change removed it")
    for line in lines:
        file.drop(line, line)
    return file.checked()


def link_numbers(text: str) -> set[int]:
    """Return the link numbers that the nodes in a configuration text use."""
    nodes = EditedText(text).nodes
    return {number for number in range(LINKS_MAX) if any(block.value(f"ring{number}_addr") for block in nodes)}


def _listed(numbers: Sequence[int]) -> str:
    return ", ".join(map(str, numbers))
