"""Generate man pages and shell completion for all programs from their parsers: `make man`.

shtab generates the completion. The man pages are formatted here because argparse-manpage omits the epilogs of
subcommands, which hold their examples and exit statuses.
"""

import argparse
import re
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

lazy import shtab

from totemd import __version__
from totemd.cli import ctl, files_daemon
from totemd.cli import daemon as totemd
from totemd.ha.runner import command as runner

PROGRAMS: Final = ("totemd", "totemctl", "totemd-files", "totemd-services")
PAGES: Final = ("totemd.8", "totemctl.8", "totemctl-cluster.8", "totemd-files.8", "totemd-services.8")
COMPLETIONS: Final = tuple(file for name in PROGRAMS for file in (f"{name}.bash", f"_{name}", f"{name}.fish"))


@dataclass
class Command:
    """A command or subcommand: its full name as words, its parser, its one-line summary and its subcommands."""

    words: tuple[str, ...]
    parser: argparse.ArgumentParser
    brief: str
    children: list[Command]

    def walk(self) -> Iterator[Command]:
        """Yield this command and all its subcommands, depth first."""
        yield self
        for child in self.children:
            yield from child.walk()

    def options(self) -> list[argparse.Action]:
        """Return the options, including --help."""
        return [action for action in self.parser._actions if action.option_strings]

    def positionals(self) -> list[argparse.Action]:
        """Return the positional arguments, without the subcommand."""
        actions = self.parser._get_positional_actions()
        return [action for action in actions if not isinstance(action, argparse._SubParsersAction)]


def read(parser: argparse.ArgumentParser, words: tuple[str, ...], brief: str = "") -> Command:
    """Build the tree of commands from a parser. argparse has no public API for this."""
    children = []
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            briefs = {choice.dest: choice.help or "" for choice in action._choices_actions}
            children += [read(child, (*words, name), briefs[name]) for name, child in action.choices.items()]
    return Command(words, parser, brief, children)


def programs() -> dict[str, Command]:
    """Return the command tree of each program, by name."""
    parsers = (totemd._parser(), ctl.build_parser(aliases=False), files_daemon._parser(), runner.build_parser())
    briefs = (
        "run one node of a Totem ring",
        "query and control totemd on this host",
        "maintain a replica of the shared files",
        "run highly available services on this node",
    )
    return {name: read(parser, (name,), brief) for name, parser, brief in zip(PROGRAMS, parsers, briefs, strict=True)}


# --- man pages: the man macros of groff_man(7)


def escaped(text: str) -> str:
    """Escape the characters that troff would interpret."""
    text = text.replace("\\", "\\e").replace("-", "\\-").replace("'", "\\(aq").replace("`", "\\(ga")
    return re.sub(r"(?m)^([.'])", r"\\&\1", text)


def prose(text: str) -> list[str]:
    """Convert help text to troff paragraphs, keeping the line breaks of indented examples and tables."""
    lines: list[str] = []
    fixed = False
    for line in text.strip("\n").split("\n"):
        if lines and line.startswith(("Exit status:", "example:", "examples:")) and lines[-1] != ".PP":
            lines.append(".PP")
        indented = line.startswith("  ")
        if indented != fixed and line.strip():
            lines.append(".nf" if indented else ".fi")
            fixed = indented
        if line.strip():
            lines.append(escaped(line.rstrip()))
        else:
            if fixed:
                lines.append(".fi")
                fixed = False
            lines.append(".PP")
    if fixed:
        lines.append(".fi")
    return lines


def usage(command: Command) -> list[str]:
    """Format a command's synopsis as one troff paragraph."""
    parts = [f"\\fB{escaped(' '.join(command.words))}\\fR"]
    for action in _own_options(command):
        flag = action.option_strings[-1]
        value = f" \\fI{escaped(_value(action))}\\fR" if _takes_value(action) else ""
        parts.append(f"[\\fB{escaped(flag)}\\fR{value}]")
    for action in command.positionals():
        word = f"\\fI{escaped(_value(action))}\\fR"
        parts.append(f"[{word}]" if action.nargs in ("?", "*", argparse.REMAINDER) else word)
    if command.children:
        parts.append("\\fICOMMAND\\fR ...")
    return [" ".join(parts)]


def arguments(command: Command) -> list[str]:
    """Format each argument and option as a tagged troff paragraph."""
    lines = []
    for action in (*command.positionals(), *_own_options(command)):
        names = ", ".join(f"\\fB{escaped(flag)}\\fR" for flag in action.option_strings)
        value = f"\\fI{escaped(_value(action))}\\fR" if _takes_value(action) or not names else ""
        lines += [".TP", f"{names} {value}".strip(), escaped(_help(action, command.parser)) or "\\&"]
    return lines


def _own_options(command: Command) -> list[argparse.Action]:
    """Return the options to document for a command, without --help and those that its man page lists only once."""
    has_common = command.words[0] == "totemctl" and len(command.words) > 1 and command.words[-1] != "cluster"
    common = ("-h", "--socket", "--json") if has_common else ("-h",)
    return [
        action
        for action in command.options()
        if action.option_strings[0] not in common and action.help != argparse.SUPPRESS
    ]


def _takes_value(action: argparse.Action) -> bool:
    return action.nargs != 0


def _value(action: argparse.Action) -> str:
    if isinstance(action.metavar, str):
        return action.metavar
    if action.choices is not None:
        return "|".join(map(str, action.choices))
    return action.dest.upper()


def _help(action: argparse.Action, parser: argparse.ArgumentParser) -> str:
    return parser._get_formatter()._expand_help(action) if action.help else ""


def page(name: str, section: int, brief: str, command: Command, commands: Sequence[Command]) -> str:
    """Format a man page for `command`, with a subsection for each of `commands`."""
    parser = command.parser
    lines = [
        '.\\" Made from the commands\\(aq own help by packaging/manuals.py.',
        f'.TH {name.upper()} {section} "" "totemd {__version__}" "totemd"',
        ".SH NAME",
        f"{escaped(name)} \\- {escaped(brief)}",
        ".SH SYNOPSIS",
        *usage(command),
        ".SH DESCRIPTION",
        *prose(parser.description or ""),
        ".SH OPTIONS",
        *arguments(command),
    ]
    if commands:
        lines += [".SH COMMANDS"]
    for child in commands:
        lines += [f".SS {escaped(' '.join(child.words[1:]))}", *usage(child), ".PP"]
        lines += prose(child.parser.description or child.brief)
        lines += arguments(child)
        if child.parser.epilog and not child.children:
            lines += [".PP", *prose(child.parser.epilog)]
    if parser.epilog:
        lines += [".SH NOTES", *prose(parser.epilog)]
    others = [f"\\fB{escaped(page[:-2])}\\fR(8)" for page in PAGES if page != f"{name}.{section}"]
    lines += [".SH SEE ALSO", ", ".join([*others, "\\fBcorosync.conf\\fR(5)", "\\fBvotequorum\\fR(5)"])]
    return "\n".join(lines) + "\n"


def man_pages() -> dict[str, str]:
    """Return the text of all man pages, by file name."""
    found = programs()
    ctl_ = found["totemctl"]
    cluster = next(child for child in ctl_.children if child.words[-1] == "cluster")
    others = [command for child in ctl_.children for command in child.walk() if child is not cluster]
    store, services = found["totemd-files"], found["totemd-services"]
    inside = [command for child in cluster.children for command in child.walk()]
    return {
        "totemd.8": page("totemd", 8, found["totemd"].brief, found["totemd"], ()),
        "totemctl.8": page("totemctl", 8, ctl_.brief, ctl_, [*others, cluster]),
        "totemctl-cluster.8": page("totemctl-cluster", 8, cluster.brief, cluster, inside),
        "totemd-files.8": page("totemd-files", 8, store.brief, store, store.children),
        "totemd-services.8": page("totemd-services", 8, services.brief, services, services.children),
    }


# --- completion

_PATH_PLACEHOLDERS: Final = ("FILE", "DIR", "PATH", "PCAP-or-HEX")


def completions() -> dict[str, str]:
    """Return the completion scripts for bash, zsh and fish, by file name."""
    scripts = {}
    for name, program in programs().items():
        for command in program.walk():
            # shtab shows the description in menus, where only the one-line summary fits.
            command.parser.description = command.brief
            for action in (*command.options(), *command.positionals()):
                if _value(action) in _PATH_PLACEHOLDERS:
                    action.complete = shtab.FILE  # type: ignore[attr-defined]
        for shell, file in (("bash", f"{name}.bash"), ("zsh", f"_{name}"), ("fish", f"{name}.fish")):
            scripts[file] = shtab.complete(program.parser, shell) + "\n"
    return scripts


def main(directory: str = "build", *folders: str) -> None:
    """Write the subdirectories man/ and completion/ of `directory`, or only those named in `folders`."""
    generators = {"man": man_pages, "completion": completions}
    for folder in folders or generators:
        target = Path(directory) / folder
        target.mkdir(parents=True, exist_ok=True)
        for name, text in generators[folder]().items():
            (target / name).write_text(text)
            print(target / name)


if __name__ == "__main__":
    main(*sys.argv[1:])
