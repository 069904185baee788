"""Reads the commands and expected output from a page of the manual."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path


@dataclass
class Step:
    """A command from the manual, with its documented output."""

    line: int
    host: str
    command: str
    shown: list[str] = field(default_factory=list)
    status: int = 0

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


def steps(page: Path) -> Iterator[Step]:
    """Yield the commands of the page's console blocks, whose prompts look like `hake# `."""
    step: Step | None = None
    inside = False
    for number, line in enumerate(page.read_text().splitlines(), 1):
        if line.startswith("```"):
            inside = line == "```console"
            if step is not None:
                yield step
            step = None
        elif inside and (prompt := re.match(r"([a-z]+)# (.*)", line)):
            if step is not None:
                yield step
            step = Step(number, prompt[1], prompt[2])
        elif inside and step is not None:
            if exit_status := re.fullmatch(r"\(exit status (\d+)\)", line):
                step.status = int(exit_status[1])
            else:
                step.shown.append(line)
