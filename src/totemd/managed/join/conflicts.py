"""All checks for conflicts between a joining node and the existing configuration."""

from ipaddress import ip_address

from totemd.config.addresses import is_loopback, same_address
from totemd.config.model import Configuration, NodeEntry, RemovedNode
from totemd.ids import NodeId
from totemd.managed.editing.nodelist import Links
from totemd.managed.reserved_ids import SECTION, reserved_ids
from totemd.naming import node_name
from totemd.record import record


@record
class Candidate:
    """A node that asks to be added to the nodelist. If `nodeid` is None, it accepts any node id."""

    name: str
    address: str
    uuid: bytes
    public_key: bytes
    nodeid: NodeId | None = None
    links: Links = ()
    """The node's addresses on the links other than link 0."""
    replaces: NodeId | None = None
    """The dead node whose name, id and addresses this host may take."""


def free_nodeid(configuration: Configuration, name: str = "") -> NodeId:
    """Return the node id that is reserved for the joining host `name`, or else the lowest available one.

    Ids of removed nodes are skipped, and so is any number that an existing node uses as its name.
    """
    if own := _reserved_for(configuration, name):
        return own
    taken = {node.nodeid for node in configuration.nodes} | {node.nodeid for node in configuration.removed}
    taken.update(reserved_ids(configuration))
    names = {node.name for node in configuration.nodes}
    nodeid = 1
    while nodeid in taken or str(nodeid) in names:
        nodeid += 1
    return nodeid


def objections(configuration: Configuration, candidate: Candidate) -> list[str]:
    """Return all reasons why `candidate` cannot be added, each with a remedy. Empty if it can be added."""
    found = [*_name_conflicts(configuration, candidate), *_address_conflicts(configuration, candidate)]
    found += _reservation_conflicts(configuration, candidate)
    uuid = candidate.uuid.hex()
    for removed_node in configuration.removed:
        if removed_node.uuid == uuid:
            found.append(
                f"this host used to be {_label(removed_node)}, which was removed from the cluster. The host can "
                "return only as a new node: join again with --replace, which moves its old files aside"
            )
        if removed_node.nodeid == candidate.nodeid:
            found.append(f"node id {removed_node.nodeid} belonged to a removed node and cannot be reused")
    for node in configuration.nodes:
        label = _label(node)
        if node.uuid == uuid:
            found.append(
                f"the joining host has the same uuid as {label}: was its disk copied? To give it a new identity, "
                "run: totemctl cluster join --replace"
            )
        elif node.public_key == candidate.public_key:
            found.append(
                f"the joining host has the same public key as {label}; to give it a new identity, run: totemctl "
                "cluster join --replace"
            )
        if node.nodeid == candidate.nodeid != candidate.replaces:
            found.append(f"node id {node.nodeid} is already used by {label}; choose another, or omit it")
    return found


def _reserved_for(configuration: Configuration, name: str) -> NodeId:
    return min((one for one, host in reserved_ids(configuration).items() if host.lower() == name.lower()), default=0)


def _reservation_conflicts(configuration: Configuration, candidate: Candidate) -> list[str]:
    if candidate.nodeid is None or candidate.replaces is not None:
        return []
    own, reserved = _reserved_for(configuration, candidate.name), reserved_ids(configuration)
    nodeid = own or candidate.nodeid
    if candidate.nodeid == own or nodeid not in reserved:
        return []
    text = (
        f"node id {nodeid} is reserved for the host {reserved[nodeid]}; omit --node-id, or delete that line from the "
        f"section {SECTION} with totemctl cluster config edit"
    )
    return [text]


def _name_conflicts(configuration: Configuration, candidate: Candidate) -> list[str]:
    wanted = candidate.name.lower()
    return [
        f'the name "{candidate.name}" is already used by node {node.nodeid} ({node.address}); '
        "choose another with --node-name or, if that node is dead, get a ticket from totemctl cluster invite "
        f"--replace {node.nodeid}"
        for node in configuration.nodes
        # Commands and daemons accept a name or an id for a node, so a name must match neither.
        if wanted in ((node.name or "").lower(), str(node.nodeid)) and candidate.replaces is None
    ]


def _address_conflicts(configuration: Configuration, candidate: Candidate) -> list[str]:
    found = []
    for node in configuration.nodes:
        if node.nodeid == candidate.replaces:
            continue
        if same_address(node.address, candidate.address):
            found.append(
                f"the address {candidate.address} is already used by {_label(node)}; give this host's address with "
                "--address"
            )
        found += [
            f"the address {address} on link {number} is already used by {_label(node)}; give this host's address with "
            "--link"
            for number, address in candidate.links
            if same_address(dict(node.links).get(number, ""), address)
        ]
    first = configuration.nodes[0].address
    if ip_address(first).version != ip_address(candidate.address).version:
        family = f"IPv{ip_address(first).version}"
        found.append(f"the cluster's nodes have {family} addresses; give this host's {family} address with --address")
    elif is_loopback(first) != is_loopback(candidate.address):
        found.append(
            f"the joining host ({candidate.address}) and the cluster ({first}) cannot reach each other: "
            "only one of them uses a loopback address; choose another address with --address"
        )
    return found


def _label(node: NodeEntry | RemovedNode) -> str:
    return node_name(node.nodeid, node.name)
