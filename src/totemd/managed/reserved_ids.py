"""The section `reserved_ids`, which keeps node ids for hosts that are expected to join (protocol/, "Joining").

Services name nodes by id. After a restore, each host must therefore get its former id, in whatever order they join.
"""

import re
from collections.abc import Mapping
from typing import Final

from totemd.config.model import Configuration
from totemd.errors import OperatorError
from totemd.ids import NodeId
from totemd.managed.editing.editor import INDENT, EditedText
from totemd.managed.editing.nodelist import check_node_name

SECTION: Final = "reserved_ids"

_KEY: Final = re.compile(rf"{SECTION}\.([1-9][0-9]{{0,9}})")


def parse_reservations(values: Mapping[str, object]) -> dict[NodeId, str]:
    """Return the host name for each id in the section, given the cmap's values by key. Other lines are ignored."""
    found = {int(match[1]): str(value) for key, value in values.items() if (match := _KEY.fullmatch(key))}
    return {nodeid: name for nodeid, name in found.items() if nodeid < 2**32 and is_node_name(name)}


def reserved_ids(configuration: Configuration) -> dict[NodeId, str]:
    """Return the host name for each reserved id. A reservation has no effect once its id is listed or removed."""
    used = {node.nodeid for node in configuration.nodes} | {node.nodeid for node in configuration.removed}
    found = parse_reservations({key: entry.value for key, entry in configuration.entries.items()})
    return {nodeid: name for nodeid, name in found.items() if nodeid not in used}


def is_node_name(name: str) -> bool:
    """Return whether a host can join under this name."""
    try:
        check_node_name(name)
    except OperatorError:
        return False
    return True


def with_reserved_ids(text: str, names: Mapping[NodeId, str]) -> str:
    """Return the corosync.conf `text` with exactly these reservations. Raise OperatorError for an invalid name."""
    file = EditedText(text)
    for block in file.all(SECTION):
        file.drop(block.start, block.end)
    text = file.checked().rstrip("\n") + "\n"
    if not names:
        return text
    for name in names.values():
        check_node_name(name)
    lines = "".join(f"{INDENT}{nodeid}: {name}\n" for nodeid, name in sorted(names.items()))
    return f"{text}\n{SECTION} {{\n{lines}}}\n"
