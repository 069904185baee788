"""Edits of a corosync.conf's text: a new cluster's, and nodes that come, are counted and go.

Text in, text out, so that comments, order and whatever else the file holds stay as they are. Values that come from
others are checked here, for they must not be able to write lines of their own. What the result means is for
`totemd.config.load` to judge.
"""

import base64
import re
from collections.abc import Iterable
from ipaddress import ip_address
from typing import Final, TypeAlias

from totemd.errors import OperatorError
from totemd.ids import NodeId
from totemd.limits import PROCESSOR_COUNT_MAX, REMOVED_NODES_MAX, VOTES_MAX
from totemd.managed.edited_text import BLANKS, INDENT, Block, EditedText, leading
from totemd.record import record

CLUSTER_NAME_MAX: Final = 15
NODE_NAME_MAX: Final = 63

JOINING_VOTES: Final = "joining_votes"
"""The key of a node that is listed without votes until it has been a member: the votes that it will have then."""

LEAVING: Final = "leaving"
"""The key of a node that has given its votes back and is taken out as soon as it is gone."""

TWO_NODE: Final = "two_node"
"""The option by which one of two nodes has quorum."""

_CLUSTER_NAME: Final = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9-]*[A-Za-z0-9])?")
_NODE_NAME: Final = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?")
_WORD: Final = re.compile(r"[!-z|~]+")
"""A value of one line without blanks and braces."""


Links: TypeAlias = tuple[tuple[int, str], ...]
"""Numbers of networks, and a node's addresses there."""


@record
class ListedNode:
    """A node as it is written into the nodelist. `joining_votes` None: it is counted as it stands."""

    nodeid: NodeId
    name: str
    address: str
    uuid: bytes
    public_key: bytes
    votes: int = 1
    joining_votes: int | None = None
    links: Links = ()
    """Its addresses on further networks, by their numbers; `address` is the one on link 0."""


def check_cluster_name(name: str) -> None:
    """OperatorError unless `name` may be a cluster's."""
    if len(name) > CLUSTER_NAME_MAX:
        raise OperatorError(
            f'the cluster name "{name[:80]}" has {len(name)} characters; at most {CLUSTER_NAME_MAX} are allowed'
        )
    if not _CLUSTER_NAME.fullmatch(name):
        raise OperatorError(f'"{name}" is no cluster name: use letters, digits and inner hyphens, 1 to 15 characters')


def check_node_name(name: str) -> None:
    """OperatorError unless `name` may be a node's."""
    if len(name) > NODE_NAME_MAX or not _NODE_NAME.fullmatch(name):
        raise OperatorError(
            f'"{name[:80]}" is no node name: use letters, digits, inner hyphens and dots, '
            f"1 to {NODE_NAME_MAX} characters"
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
    """The configuration of a managed, sealed cluster of one node; None leaves a key out, and its default in force.

    OperatorError if a value cannot be written.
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
    # By default a ring with multicast is one of IPv4.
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
    # Whoever starts the daemon has its standard error: systemd, a container, a terminal.
    lines += ["logging {", f"{INDENT}to_stderr: yes", f"{INDENT}to_syslog: no", "}"]
    return "\n".join(lines) + "\n"


def add_node(text: str, node: ListedNode) -> str:
    """`text` with `node` behind the other nodes. OperatorError if it cannot be: another node has the id, say."""
    file = EditedText(text)
    if len(file.nodes) >= PROCESSOR_COUNT_MAX:
        raise OperatorError(f"the nodelist has {len(file.nodes)} nodes; a ring has no more")
    if any(block.nodeid == node.nodeid for block in file.nodes):
        raise OperatorError(f"the nodelist has a node {node.nodeid} already")
    nodelist = file.one("nodelist")
    if nodelist is None:
        raise OperatorError("the configuration has no nodelist")
    outer, inner = _indents(file, nodelist)
    behind = file.nodes[-1].end + 1 if file.nodes else nodelist.end
    file.lines[behind:behind] = _node_lines(node, outer, inner)
    return file.checked()


def remove_node(text: str, nodeid: NodeId, version: int) -> str:
    """`text` without the node, whose id, name and uuid are written into section `removed`, with the configuration's
    `version` that removes it. OperatorError if there is no such node."""
    block = EditedText(text).node(nodeid)
    tombstone = [("nodeid", str(nodeid))]
    # As they stood in the file, where blanks are allowed.
    tombstone += [(key, value) for key in ("name", "uuid") if (value := block.value(key))]
    tombstone.append(("version", str(version)))
    lines = [f"{INDENT}node {{", *(f"{2 * INDENT}{key}: {value}" for key, value in tombstone), f"{INDENT}}}"]
    file = EditedText(drop_node(text, nodeid))
    # The oldest go when there are too many: whoever has none but keys of so long ago is not heard anyway.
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


def drop_node(text: str, nodeid: NodeId) -> str:
    """`text` without the node and without a trace of it: for one that never became a member. OperatorError if there is
    no such node."""
    file = EditedText(text)
    block = file.node(nodeid)
    del file.lines[block.start : block.end + 1]
    return file.checked()


def set_votes(text: str, nodeid: NodeId, votes: int, *, joins: bool = False) -> str:
    """`text` with `votes` for the node, which is not a joining one any more, unless it still `joins`. OperatorError if
    there is no such node."""
    file = EditedText(text)
    block = file.node(nodeid)
    _check_votes(votes)
    file.set(block, "quorum_votes", str(votes))
    joining = [line for key, _, line in block.settings if key == JOINING_VOTES]
    for line in reversed(() if joins else joining):
        del file.lines[line]
    return file.checked()


def drop_two_node(text: str) -> str:
    """`text` without quorum.two_node, and so without the wait_for_all that follows from it."""
    file = EditedText(text)
    lines = {
        line for block in file.blocks if block.path == "quorum" for key, _, line in block.settings if key == TWO_NODE
    }
    file.lines = [line for number, line in enumerate(file.lines) if number not in lines]
    return file.checked()


def mark_leaving(text: str, nodeid: NodeId) -> str:
    """`text` in which the node has no votes and is about to go. OperatorError if there is no such node."""
    file = EditedText(set_votes(text, nodeid, 0))
    file.set(file.node(nodeid), LEAVING, "yes")
    return file.checked()


def leaving_nodes(text: str) -> list[str]:
    """The names (or ids) of the nodes that are about to go. ConfigError if `text` is no configuration."""
    blocks = [block for block in EditedText(text).nodes if block.value(LEAVING) == "yes"]
    return [block.value("name") or f"node {block.value('nodeid')}" for block in blocks]


def setting(text: str, nodeid: NodeId, key: str) -> str | None:
    """What `text` says for `key` of the node; None: nothing. OperatorError if there is no such node."""
    return EditedText(text).node(nodeid).value(key)


def _indents(file: EditedText, nodelist: Block) -> tuple[str, str]:
    """How the file indents a node's braces, and by how much more its settings."""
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
        raise OperatorError(f"{node.nodeid} is no node id: a number from 1 to 4294967295 is")
    settings = [
        ("nodeid", str(node.nodeid)),
        ("name", node.name),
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
    return [f"{outer}node {{", *_settings(settings, outer + inner), f"{outer}}}"]


def _checked(address: str) -> str:
    try:
        return str(ip_address(address))
    except ValueError:
        raise OperatorError(f'"{address[:80]}" is no IP address') from None


def _check_votes(votes: int) -> None:
    if not 0 <= votes <= VOTES_MAX:
        raise OperatorError(f"{votes} is no number of votes: 0 to {VOTES_MAX} are allowed")


def _settings(settings: Iterable[tuple[str, str]], indent: str) -> list[str]:
    for key, value in settings:
        if not _WORD.fullmatch(value):
            raise OperatorError(f"{key}: {value[:80]!r} cannot be written into the configuration")
    return [f"{indent}{key}: {value}" for key, value in settings]
