"""Text and JSON formatting for `totemctl`.

`status` and `nodes` match the layout of corosync-quorumtool(8) -siH and -l from corosync 3.1 byte for byte, because
scripts parse it. Labels are 18 columns wide. Table cells are 10 wide, right-aligned and followed by one space.
"""

import time
from collections.abc import Collection, Iterable, Mapping
from dataclasses import fields, is_dataclass
from functools import cache
from typing import Any, Final

from totemd.client.records import (
    CmapValue,
    ConfigurationInForce,
    GroupMember,
    KeptOut,
    Member,
    Node,
    NodeLink,
    Status,
)
from totemd.errors import printable
from totemd.ids import NO_RING, RingId
from totemd.naming import Phrase, node_name
from totemd.presentation.table import Table

_FIELDS: Final = Table({"Label": "<17", "Value": ""})
_MEMBERS: Final = Table({"Nodeid": ">10", "Votes": ">10", "Name": ""})
NODES_TABLE: Final = Table({"Nodeid": ">10", "Votes": ">10", "State": ">10", "Address": "<15", "Name": ""})
_LINKS: Final = Table(
    {"Nodeid": ">10", "Link": ">10", "State": ">10", "Latency": ">10", "Loss": ">10", "MTU": ">10", "Address": ""}
)


NOT_CONFIGURED: Final = "Not configured"
"""The text that `totemctl status` shows as "Quorum provider" if none is configured."""


def status_text(status: Status, date: str | None = None) -> str:
    """Format the output of `totemctl status`: the quorum, votequorum and membership blocks of corosync-quorumtool.

    The votequorum block is omitted if there is no quorum provider. `date` is in the format of ctime(3).
    """
    blocks = [_quorum_block(status, date or time.ctime())]
    if status.provider is not None:
        blocks.append(_votequorum_block(status))
    rows = [
        (f"0x{member.nodeid:08x}", member.votes, member.address or member.name, member.local)
        for member in _by_id(status.members)
    ]
    blocks.append(_membership_block(rows))
    if status.kept_out is not None:
        blocks.append("".join(f"{line}\n" for line in exclusion_lines(status.kept_out)))
    return "\n".join(blocks)


def pending_restart_lines(configuration: ConfigurationInForce | None) -> Iterable[str]:
    """Yield lines about changed settings that are not in effect yet, and how to apply them."""
    if configuration is None:
        return
    together = configuration.all_at_once
    alone = [key for key in configuration.after_restart if key not in together]
    if together:
        keys = ", ".join(map(printable, together))
        yield f"These settings are not in effect yet, because all nodes must change them at once: {keys}."
        yield "Stop the daemons on all nodes, then start them."
        yield (
            "Do not restart just one daemon: with the new settings, it cannot rejoin nodes that still use the old ones."
        )
        yield "An automatic restart after a crash also activates the new settings."
    if alone:
        yield f"Not in effect until the daemon is restarted: {', '.join(map(printable, alone))}."


def exclusion_lines(kept_out: KeptOut | None) -> Iterable[str]:
    """Yield status lines that explain why the other nodes exclude this node from the ring, and how to fix it."""
    if kept_out is not None:
        problem = printable(kept_out.text)
        yield f"This node is excluded from the ring because large packets do not reach it: {problem}."
        yield f"To do: {printable(kept_out.remedy)}. This node tries to rejoin in {kept_out.again_in_s:.0f} s."


def members_text(members: Iterable[Member]) -> str:
    """Format the member table of `totemctl nodes` exactly as `corosync-quorumtool -l` does."""
    rows = [
        (str(member.nodeid), member.votes, member.name or member.address, member.local) for member in _by_id(members)
    ]
    return "\n" + _membership_block(rows)


def all_nodes_text(nodes: Iterable[Node]) -> str:
    """Format the table of `totemctl nodes --all`, followed by a table of links if there are several."""
    known = list(nodes)
    lines = [NODES_TABLE.header()]
    for node in known:
        local = " (local)" if node.local else ""
        lines.append(
            NODES_TABLE.row(node.nodeid, node.votes, state_text(node.state), node.address, f"{node.name}{local}")
        )
    if any(len(node.links) > 1 for node in known):
        lines += ["", _LINKS.header()]
        lines += [_link_row(node.nodeid, link) for node in known if not node.local for link in node.links]
    return "\n".join(lines) + "\n"


def _link_row(nodeid: int, link: NodeLink) -> str:
    latency = "-" if link.latency_ms is None else latency_text(link.latency_ms)
    loss = "-" if link.loss_percent is None else loss_text(link.loss_percent)
    state, why = ("up", "") if link.up else ("down", f": {printable(link.reason)}")
    return _LINKS.row(nodeid, link.number, state, latency, loss, link.mtu_bytes or "-", f"{link.address}{why}")


def link_lines(members: Iterable[Member]) -> Iterable[str]:
    """Yield a status line for each network link, with the number of reachable members, latency, MTU and loss.

    Yield nothing if this node has only one link.
    """
    own = [link for member in members if member.local for link in member.links]
    if len(own) < 2:
        return
    others = [member for member in members if not member.local]
    for end in own:
        up = [link for member in others for link in member.links if link.number == end.number and link.up]
        latencies = [link.latency_ms for link in up if link.latency_ms is not None]
        # The udp and udpu transports do not discover the MTU.
        sizes = [str(link.mtu_bytes) for link in up if link.mtu_bytes is not None]
        how = f", {latency_text(*latencies)}" if latencies else ""
        how += f", MTU {_range(sizes)}" if sizes else ""
        lost = max((link.loss_percent or 0.0 for link in up), default=0.0)
        how += f", up to {loss_text(lost)} lost" if lost >= 1 else ""
        yield f"{end.number}, {end.address}: reaches {len(up)} of {len(others)} other members{how}"


def latency_text(*latencies_ms: float) -> str:
    """Format a latency such as `0.2 ms`, or a range such as `0.2 to 12.3 ms`."""
    return f"{_range([f'{latency_ms:.1f}' for latency_ms in latencies_ms])} ms"


def loss_text(loss_percent: float) -> str:
    """Format a loss rate such as `3 %`."""
    return f"{loss_percent:.0f} %"


def _range(numbers: Collection[str]) -> str:
    least, most = (choose(numbers, key=float) for choose in (min, max))
    return least if least == most else f"{least} to {most}"


def _by_id(members: Iterable[Member]) -> list[Member]:
    return sorted(members, key=lambda member: member.nodeid)


def _heading(text: str) -> str:
    return f"{text}\n{'-' * len(text)}\n"


def field_line(label: str, value: object) -> str:
    """Format one `Label: value` line in the layout of corosync-quorumtool."""
    return _FIELDS.row(f"{label}:", value) + "\n"


def _quorum_block(status: Status, date: str) -> str:
    ring = status.ring or NO_RING
    return (
        _heading("Quorum information")
        + field_line("Date", date)
        + field_line("Quorum provider", status.provider or NOT_CONFIGURED)
        + field_line("Nodes", len(status.members))
        + field_line("Node ID", f"0x{status.nodeid:08x}")
        + field_line("Ring ID", ring if status.provider is not None else f"{ring.seq:x}")
        + field_line("Quorate", "Yes" if status.quorate else "No")
    )


def _votequorum_block(status: Status) -> str:
    votes = status.votes
    return (
        _heading("Votequorum information")
        + field_line("Expected votes", votes.expected)
        + field_line("Highest expected", votes.highest)
        + field_line("Total votes", votes.total)
        + field_line("Quorum", f"{votes.quorum} {' ' if status.quorate else 'Activity blocked'}")
        + field_line("Flags", "".join(f"{flag} " for flag in status.flags))
    )


def _membership_block(rows: Iterable[tuple[str, int, str, bool]]) -> str:
    lines = [_MEMBERS.row(nodeid, votes, f"{name} (local)" if local else name) for nodeid, votes, name, local in rows]
    return _heading("Membership information") + "\n".join([_MEMBERS.header(), *lines]) + "\n"


def escape(data: bytes) -> str:
    r"""Escape bytes reversibly for a terminal, using \\ and \xNN. Printable UTF-8 is left unchanged."""
    text = data.decode("utf-8", "surrogateescape")
    return "".join(_escape_character(character) for character in text)


def _escape_character(character: str) -> str:
    if character == "\\":
        return "\\\\"
    if character.isprintable():
        return character
    return "".join(f"\\x{byte:02x}" for byte in character.encode("utf-8", "surrogateescape"))


def state_text(state: str) -> str:
    """Return a node's votequorum state for display. "dead" and "never" become "absent", meaning not in this ring."""
    return "absent" if state in ("dead", "never") else state


def process_label(member: GroupMember, names: Mapping[int, str]) -> str:
    """Return a label such as `n1 pid 4711`."""
    return f"{node_name(member.nodeid, names.get(member.nodeid))} pid {member.pid}"


def cmap_text(entry: CmapValue) -> str:
    """Format an entry as `key (type) = value`, like corosync-cmapctl(8). Binary values are shown in hex."""
    value = entry.value
    if isinstance(value, bytes):
        shown = value.hex()
    elif isinstance(value, float):
        shown = f"{value:f}"
    elif isinstance(value, str):
        shown = escape(value.encode("utf-8", "surrogateescape"))
    else:
        shown = str(value)
    return f"{entry.key} ({entry.type}) = {shown}"


def flattened(value: Mapping[str, Any], prefix: str = "") -> Iterable[tuple[str, object]]:
    """Yield (dotted key, value) pairs for nested mappings, preserving their order."""
    for key, item in value.items():
        if isinstance(item, Mapping):
            yield from flattened(item, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}", item


_PLAIN_TYPES: Final = frozenset({str, int, float, bool, type(None)})


@cache
def _field_names(kind: Any) -> tuple[str, ...]:
    return tuple(field.name for field in fields(kind))


def jsonable(value: object) -> Any:
    """Convert a value to JSON-compatible types.

    Dataclasses become dicts, ring ids become {rep, seq, id}, and bytes become strings with backslash escapes.
    """
    if type(value) in _PLAIN_TYPES:
        return value
    if type(value) is tuple:
        return [jsonable(item) for item in value]
    if isinstance(value, RingId):
        return {"rep": value.rep, "seq": value.seq, "id": str(value)}
    if is_dataclass(value):
        return {name: jsonable(getattr(value, name)) for name in _field_names(value.__class__)}
    if isinstance(value, bytes):
        return escape(value)
    if isinstance(value, Phrase):
        return str(value)
    if isinstance(value, Mapping):
        return {str(key): jsonable(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [jsonable(item) for item in value]
    return value
