"""A line-based editor for corosync.conf that leaves comments, formatting and unrelated settings unchanged."""

import re
from typing import Final

from totemd.config.parser import FILE_SIZE_MAX, parse
from totemd.errors import ConfigError, OperatorError
from totemd.ids import NodeId

INDENT: Final = "    "
BLANKS: Final = " \t\r\v\f"

_DROPPED: Final = "\0"
"""The text that stands in for a deleted line while corosync.conf is edited, so that other lines keep their indexes.

No valid configuration line equals it.
"""


class Block:
    """One `name { ... }` section of corosync.conf, with the line indexes of its braces and its settings."""

    def __init__(self, path: str, start: int) -> None:
        self.path = path
        self.start = self.end = start
        self.settings: list[tuple[str, str, int]] = []

    def value(self, key: str) -> str | None:
        """Return the value of `key`. The last occurrence wins."""
        return next((value for name, value, _ in reversed(self.settings) if name == key), None)

    @property
    def nodeid(self) -> NodeId | None:
        """The nodeid setting of this corosync.conf section; None if it is missing or not a number."""
        value = self.value("nodeid")
        return int(value) if value is not None and re.fullmatch(r"[0-9]{1,10}", value) else None


class EditedText:
    """A corosync.conf text split into lines and sections, so that it can be edited without changing anything else."""

    def __init__(self, text: str) -> None:
        """Parse the `text` of a corosync.conf for editing. Raise ConfigError on a syntax error."""
        parse(text, "corosync.conf")
        self.lines = text.split("\n")
        self.blocks: list[Block] = []
        self._scan()

    def _scan(self) -> None:
        # The parser has accepted the text, so every line has one of these forms and the braces match.
        open_blocks: list[Block] = []
        for number, raw in enumerate(self.lines):
            line = raw.strip(BLANKS)
            if not line or line.startswith("#"):
                continue
            if "{" in line:
                name = line.partition("{")[0].strip(BLANKS + ":")
                path = f"{open_blocks[-1].path}.{name}" if open_blocks else name
                open_blocks.append(Block(path, number))
                self.blocks.append(open_blocks[-1])
            elif ":" in line:
                key, _, value = line.partition(":")
                if open_blocks:
                    open_blocks[-1].settings.append((key.strip(BLANKS), value.strip(BLANKS), number))
            else:
                open_blocks.pop().end = number

    @property
    def nodes(self) -> list[Block]:
        return self.all("nodelist.node")

    def all(self, path: str) -> list[Block]:
        """Return all corosync.conf sections with a dotted `path` such as "nodelist.node", in file order."""
        return [block for block in self.blocks if block.path == path]

    def one(self, path: str) -> Block | None:
        """Return the last corosync.conf section with a dotted `path` such as "totem.interface", or None."""
        return next(reversed(self.all(path)), None)

    def node(self, nodeid: NodeId) -> Block:
        for block in self.nodes:
            if block.nodeid == nodeid:
                return block
        raise OperatorError(f"node {nodeid} is no longer in the nodelist: another change removed it")

    def set(self, block: Block, key: str, value: str) -> None:
        """Set `key` to `value` in the corosync.conf section `block`, adding the key at the end if it is missing.

        If the key is repeated, every occurrence is updated. Line indexes that the caller holds stay valid.
        """
        written = [line for known, _, line in block.settings if known == key]
        for line in written:
            self.lines[line] = f"{leading(self.lines[line])}{key}: {value}"
        if not written:
            indent = leading(self.lines[block.settings[0][2]]) if block.settings else 2 * INDENT
            before, newline, brace = self.lines[block.end].rpartition("\n")
            self.lines[block.end] = f"{before}{newline}{indent}{key}: {value}\n{brace}"

    def drop(self, first: int, last: int) -> None:
        """Mark the lines from index `first` to `last` inclusive as deleted. The remaining lines keep their indexes."""
        self.lines[first : last + 1] = [_DROPPED] * (last + 1 - first)

    def checked(self) -> str:
        """Return the edited text. Raise OperatorError if it no longer parses."""
        text = "\n".join(line for line in self.lines if line != _DROPPED)
        try:
            parse(text, "corosync.conf")
        except ConfigError as error:
            raise OperatorError(
                f"the configuration cannot be changed: {error} (the size limit is {FILE_SIZE_MAX} characters)"
            ) from None
        return text


def leading(line: str) -> str:
    """Return a line's leading whitespace."""
    return line[: len(line) - len(line.lstrip(BLANKS))]
