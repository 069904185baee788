"""Reads the commands and expected output from a page of the manual."""

import re
from dataclasses import dataclass, field
from pathlib import Path

SWITCH_ON = "(switch on)"
"""The command of a step that the reader does not type, written as `(switch hake on)`."""


@dataclass
class Step:
    """A command from the manual, with its documented output."""

    line: int
    host: str
    command: str
    shown: list[str] = field(default_factory=list)
    status: int = 0
    prose: str = ""
    """For the first command of a block, the text since the previous block."""

    @property
    def pattern(self) -> re.Pattern[str]:
        """A regular expression for the documented output. `...` matches anything, and more output may follow."""
        lines = [
            "(?:.*\n)*?"
            if line == "..."
            else ".*".join(map(re.escape, line.split("..."))) + ".*\n"
            if "..." in line
            else re.escape(line.rstrip()) + " *\n"
            for line in self.shown
        ]
        return re.compile("".join(lines))

    def begins(self, output: str) -> bool:
        """Return whether `output` begins with the documented lines."""
        return bool(self.pattern.match(output))

    def is_within(self, output: str) -> bool:
        """Return whether `output` contains the documented lines, one after the other."""
        return bool(self.pattern.search(output))

    def abridges(self, output: str) -> bool:
        """Return whether each documented line is part of a line of `output`. `...` matches anything."""
        patterns = [".*".join(map(re.escape, line.split("..."))) for line in self.shown]
        return all(re.search(pattern, output) for pattern in patterns)


def blocks(page: Path, heading: str = "") -> list[list[Step]]:
    """Return the commands of each console block of the page, or of one `## ` section. Prompts look like `hake# `."""
    found: list[list[Step]] = []
    section, prose, fence, in_document = "", "", "", False
    for number, line in enumerate(page.read_text().splitlines(), 1):
        if line.startswith("```"):
            fence, block = "" if fence else line, list[Step]()
            if fence == "```console" and heading in ("", section):
                found.append(block)
        elif not fence:
            section = line[3:] if line.startswith("## ") else section
            prose += f"{line}\n"
        elif in_document:
            block[-1].command += f"\n{line}"
            in_document = line != "EOF"
        elif fence == "```console" and (prompt := re.match(r"([a-z]+)# (.*)", line)):
            block.append(Step(number, prompt[1], prompt[2], prose=prose))
            prose, in_document = "", line.endswith("<<'EOF'")
        elif fence == "```console" and (switch := re.fullmatch(r"\(switch ([a-z]+) on\)", line)):
            block.append(Step(number, switch[1], SWITCH_ON, prose=prose))
            prose = ""
        elif block and (exit_status := re.fullmatch(r"\(exit status (\d+)\)", line)):
            block[-1].status = int(exit_status[1])
        elif block:
            block[-1].shown.append(line)
    assert any(found), f"{page.name} has no commands under {heading!r}"
    return found


def steps(page: Path, heading: str = "") -> list[Step]:
    """Return the commands of `blocks` in one list."""
    return [step for block in blocks(page, heading) for step in block]
