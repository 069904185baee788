"""Edits to a corosync.conf text: creating a cluster, adding and removing nodes, and setting votes.

The functions map text to text, so comments, order and all other content are preserved. Values from other nodes are
validated here, so that they cannot inject lines. `totemd.config.load` validates the meaning of the result.
"""

import base64
import re
from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from typing import Final

from totemd.errors import OperatorError
from totemd.ids import NodeId
from totemd.limits import PROCESSOR_COUNT_MAX, REMOVED_NODES_MAX, VOTES_MAX
from totemd.managed.editing.editor import BLANKS, INDENT, Block, EditedText, leading
from totemd.managed.editing.witness import drop_witness
from totemd.record import record

CLUSTER_NAME_MAX: Final = 15
NODE_NAME_MAX: Final = 63

JOINING_VOTES: Final = "joining_votes"
"""The nodelist key that marks a node as still joining. Its value is the votes that the node will get after joining."""

LEAVING: Final = "leaving"
"""The nodelist key that marks a departing node. It has no votes, and is removed once it has left the ring."""

REPLACED_IN: Final = "replaced_in"
"""The nodelist key that holds the configuration version in which a new host took over the node."""

TWO_NODE: Final = "two_node"
"""The name of the quorum option that lets a two-node cluster stay quorate with only one node."""

_CLUSTER_NAME: Final = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9-]*[A-Za-z0-9])?")
_NODE_NAME: Final = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?")
_WORD: Final = re.compile(r"[!-z|~]+")
"""The pattern of values that are safe to write into corosync.conf: printable ASCII without spaces or braces."""


type Links = tuple[tuple[int, str], ...]
"""A node's addresses as (link number, address) pairs."""


@record
class ListedNode:
    """A node's entry in the nodelist.

    `joining_votes` is set only while the node is joining, and holds the votes that it will get.
    """

    nodeid: NodeId
    name: str
    address: str
    uuid: bytes
    public_key: bytes
    votes: int = 1
    joining_votes: int | None = None
    links: Links = ()
    """The node's addresses on the links other than link 0. Its address on link 0 is in `address`."""


def check_cluster_name(name: str) -> None:
    """Raise OperatorError unless `name` is a valid cluster name."""
    if len(name) > CLUSTER_NAME_MAX:
        raise OperatorError(
            f'the cluster name "{name[:80]}" has {len(name)} characters; at most {CLUSTER_NAME_MAX} are allowed'
        )
    if not _CLUSTER_NAME.fullmatch(name):
        raise OperatorError(
            f'invalid cluster name "{name}": use 1 to {CLUSTER_NAME_MAX} letters, digits or hyphens, '
            "and begin and end with a letter or digit"
        )


def check_node_name(name: str) -> None:
    """Raise OperatorError unless `name` is a valid node name."""
    if len(name) > NODE_NAME_MAX or not _NODE_NAME.fullmatch(name):
        raise OperatorError(
            f'invalid node name "{name[:80]}": use 1 to {NODE_NAME_MAX} letters, digits, hyphens or dots, '
            "and begin and end with a letter or digit"
        )


def new_cluster(
    *,
    name: str,
    cluster_id: bytes,
    node: ListedNode,
    transport: str = "udp",
    mcast_address: str | None = None,
    mcast_port: int | None = None,
    token_ms: int | None = None,
    join_port: int | None = None,
    keyfile: str | None = None,
) -> str:
    """Return the configuration for a managed, encrypted cluster of one node.

    An argument of None omits its key, so that the default applies. Raises OperatorError if a value cannot be written.
    """
    check_cluster_name(name)
    totem = [
        ("version", "2"),
        ("config_version", "1"),
        ("cluster_name", name),
        ("cluster_id", cluster_id.hex()),
        ("transport", transport),
        ("crypto_cipher", "aes256"),
    ]
    # A multicast ring defaults to IPv4.
    ip_version = "ipv6" if transport == "udp" and ":" in node.address else None
    optional = (("ip_version", ip_version), ("keyfile", keyfile), ("token", token_ms), ("join_port", join_port))
    for key, value in optional:
        if value is not None:
            totem.append((key, str(value)))
    interface = [("linknumber", "0")]
    if mcast_address is not None:
        interface.append(("mcastaddr", mcast_address))
    if mcast_port is not None:
        interface.append(("mcastport", str(mcast_port)))
    lines = ["totem {", *_settings(totem, INDENT)]
    if len(interface) > 1:
        lines += [f"{INDENT}interface {{", *_settings(interface, 2 * INDENT), f"{INDENT}}}"]
    lines += ["}", "", "nodelist {", *_node_lines(node, INDENT, INDENT), "}", ""]
    lines += ["quorum {", f"{INDENT}provider: corosync_votequorum", "}", ""]
    # Log to stderr, which systemd, a container runtime and a terminal all capture.
    lines += ["logging {", f"{INDENT}to_stderr: yes", f"{INDENT}to_syslog: no", "}"]
    return "\n".join(lines) + "\n"


def add_node(text: str, node: ListedNode) -> str:
    """Return `text` with `node` appended to the nodelist. Raises OperatorError, for example if the id is taken."""
    file = EditedText(text)
    if len(file.nodes) >= PROCESSOR_COUNT_MAX:
        raise OperatorError(f"cannot add a node: the nodelist has {len(file.nodes)} nodes, the maximum for a ring")
    if any(block.nodeid == node.nodeid for block in file.nodes):
        raise OperatorError(f"the nodelist already has a node with id {node.nodeid}")
    nodelist = file.one("nodelist")
    if nodelist is None:
        raise OperatorError("the configuration has no nodelist")
    outer, inner = _indents(file, nodelist)
    insert_at = file.nodes[-1].end + 1 if file.nodes else nodelist.end
    file.lines[insert_at:insert_at] = _node_lines(node, outer, inner)
    return file.checked()


def remove_node(text: str, nodeid: NodeId, version: int) -> str:
    """Return the corosync.conf `text` with the node moved from the nodelist to the section `removed`.

    The new entry records the node's id, name and uuid. It also records `version`, which must be the config_version of
    the resulting file. Raise OperatorError if there is no such node.
    """
    block = EditedText(text).node(nodeid)
    tombstone = [("nodeid", str(nodeid))]
    # Copy the values verbatim, because the file may have whitespace in them.
    tombstone += [(key, value) for key in ("name", "uuid") if (value := block.value(key))]
    tombstone.append(("version", str(version)))
    lines = [f"{INDENT}node {{", *(f"{2 * INDENT}{key}: {value}" for key, value in tombstone), f"{INDENT}}}"]
    file = EditedText(drop_node(text, nodeid))
    # Drop the oldest tombstones beyond the limit. Those nodes' keys are too old to be accepted anyway.
    tombstones = file.all("removed.node")
    for old in tombstones[: max(0, len(tombstones) + 1 - REMOVED_NODES_MAX)]:
        file.drop(old.start, old.end)
    removed = file.one("removed")
    if removed is not None:
        file.lines[removed.end : removed.end] = lines
    else:
        while file.lines and not file.lines[-1].strip(BLANKS):
            file.lines.pop()
        file.lines += ["", "removed {", *lines, "}", ""]
    return file.checked()


def replace_host(text: str, node: ListedNode, version: int) -> str:
    """Return the corosync.conf `text` with a node's entry updated for the new host that replaces it.

    The entry gets the addresses, identity and votes in `node`, and keeps its name, position and other keys. `version`
    is the config_version of the resulting file.
    """
    file = EditedText(text)
    block = file.node(node.nodeid)
    for key, value in (*_host_settings(node), (REPLACED_IN, str(version))):
        _check_word(key, value)
        file.set(block, key, value)
    return file.checked()


def withhold_votes(text: str, nodeid: NodeId, votes: int, full_votes: int) -> str:
    """Return the corosync.conf `text` with a dead node's votes lowered to `votes`, before its host is replaced.

    Lowering the votes in steps keeps the old and new majorities overlapping. The node's entry also records
    `full_votes`, the number of votes to restore when the node rejoins.
    """
    file = EditedText(set_votes(text, nodeid, votes))
    file.set(file.node(nodeid), JOINING_VOTES, str(full_votes))
    return file.checked()


def drop_node(text: str, nodeid: NodeId) -> str:
    """Return the corosync.conf `text` without the node. Raise OperatorError if there is no such node.

    Unlike `remove_node`, this keeps no record of the node. Use it for a node that never became a member.
    """
    file = EditedText(text)
    block = file.node(nodeid)
    del file.lines[block.start : block.end + 1]
    return file.checked()


def set_votes(text: str, nodeid: NodeId, votes: int, *, joins: bool = False) -> str:
    """Return the corosync.conf `text` with quorum_votes of node `nodeid` set to `votes`.

    Pass `joins=True` if the node is still joining the cluster. Otherwise its joining_votes key, which marks an
    unfinished join, is removed. Raise OperatorError if there is no such node.
    """
    file = EditedText(text)
    block = file.node(nodeid)
    _check_votes(votes)
    file.set(block, "quorum_votes", str(votes))
    joining = [line for key, _, line in block.settings if key == JOINING_VOTES]
    for line in reversed(() if joins else joining):
        del file.lines[line]
    return file.checked()


def with_settings(text: str, nodeid: NodeId, settings: Mapping[str, str]) -> str:
    """Return the corosync.conf `text` with these keys set in a node's entry. The caller must validate the values."""
    file = EditedText(text)
    for key, value in settings.items():
        file.set(file.node(nodeid), key, value)
    return file.checked()


def drop_two_node(text: str) -> str:
    """Return the corosync.conf `text` without quorum.two_node.

    This also ends the wait_for_all that two_node implies.
    """
    file = EditedText(text)
    lines = {
        line for block in file.blocks if block.path == "quorum" for key, _, line in block.settings if key == TWO_NODE
    }
    file.lines = [line for number, line in enumerate(file.lines) if number not in lines]
    return file.checked()


def mark_leaving(text: str, nodeid: NodeId) -> str:
    """Return the corosync.conf `text` with node `nodeid` marked as leaving and its votes set to 0.

    If the node had a vote, any `quorum.witness` section is removed too, because a witness (tie-breaking server) needs
    two voting nodes. Raise OperatorError if the node is not in the nodelist.
    """
    if setting(text, nodeid, "quorum_votes") != "0":
        text = drop_witness(text)
    file = EditedText(set_votes(text, nodeid, 0))
    file.set(file.node(nodeid), LEAVING, "yes")
    return file.checked()


def leaving_nodes(text: str) -> list[str]:
    """Return the names or ids of the nodes marked as leaving. Raise ConfigError if `text` does not parse."""
    blocks = [block for block in EditedText(text).nodes if block.value(LEAVING) == "yes"]
    return [block.value("name") or f"node {block.value('nodeid')}" for block in blocks]


def setting(text: str, nodeid: NodeId, key: str) -> str | None:
    """Return a node's value for `key`, or None if it is not set. Raise OperatorError if there is no such node."""
    return EditedText(text).node(nodeid).value(key)


def _indents(file: EditedText, nodelist: Block) -> tuple[str, str]:
    """Return the indentation that corosync.conf uses for a `node {` line, and the additional indentation inside it."""
    if not file.nodes:
        return leading(file.lines[nodelist.start]) + INDENT, INDENT
    last = file.nodes[-1]
    outer = leading(file.lines[last.start])
    if not last.settings:
        return outer, INDENT
    inner = leading(file.lines[last.settings[0][2]])
    return outer, inner[len(outer) :] if inner.startswith(outer) and inner != outer else INDENT


def _node_lines(node: ListedNode, outer: str, inner: str) -> list[str]:
    check_node_name(node.name)
    if not 1 <= node.nodeid <= 0xFFFFFFFF:
        raise OperatorError(f"invalid node id {node.nodeid}: expected 1 to 4294967295")
    settings = [("nodeid", str(node.nodeid)), ("name", node.name), *_host_settings(node)]
    return [f"{outer}node {{", *_settings(settings, outer + inner), f"{outer}}}"]


def _host_settings(node: ListedNode) -> list[tuple[str, str]]:
    settings = [
        *((f"ring{number}_addr", _checked(address)) for number, address in ((0, node.address), *node.links)),
        ("uuid", node.uuid.hex()),
        ("public_key", base64.b64encode(node.public_key).decode()),
    ]
    _check_votes(node.votes)
    if node.votes != 1 or node.joining_votes is not None:
        settings.append(("quorum_votes", str(node.votes)))
    if node.joining_votes is not None:
        _check_votes(node.joining_votes)
        settings.append((JOINING_VOTES, str(node.joining_votes)))
    return settings


def _checked(address: str) -> str:
    try:
        return str(ip_address(address))
    except ValueError:
        raise OperatorError(f'"{address[:80]}" is not an IP address') from None


def _check_votes(votes: int) -> None:
    if not 0 <= votes <= VOTES_MAX:
        raise OperatorError(f"invalid number of votes {votes}: expected 0 to {VOTES_MAX}")


def _settings(settings: Iterable[tuple[str, str]], indent: str) -> list[str]:
    for key, value in settings:
        _check_word(key, value)
    return [f"{indent}{key}: {value}" for key, value in settings]


def _check_word(key: str, value: str) -> None:
    if not _WORD.fullmatch(value):
        raise OperatorError(
            f"{key}: {value[:80]!r} cannot be written into the configuration: "
            "use printable ASCII without spaces or braces"
        )
