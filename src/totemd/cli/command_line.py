"""The words that all of totemctl's parsers are made of: commands, options, numbers, exit statuses.

`Commands` adds commands whose function is named `module:function` and imported when it runs, because monitoring calls
`totemctl status` often.
"""

import argparse
import errno
import io
import os
import re
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NoReturn

from totemd import __version__, errors
from totemd.errors import TotemdError, printable

EXIT_OK: Final = 0
EXIT_ERROR: Final = 1
EXIT_USAGE: Final = 64
"""EX_USAGE of sysexits.h: argparse's own 2 would read as "not quorate"."""
EXIT_INTERRUPTED: Final = 130
EXIT_PIPE_CLOSED: Final = 141

DEFAULT_FILE: Final = "/etc/corosync/corosync.conf"
"""Where a node's configuration is unless --config names another place."""

EXIT_HELP: Final = "Exit status: 0 done, 1 error (no daemon, refused ...), 64 wrong usage, 130 ended with Ctrl-C."


FILES_EXIT_HELP: Final = """\
Exit status: 0 done, 1 refused or error, 2 no quorum, 3 somebody else has changed it (--if-version), 4 it is not known
yet whether it was done, 64 wrong usage, 130 ended with Ctrl-C."""


def version_line(program: str) -> str:
    """What --version prints. Programs read its first two words."""
    directory, module = os.path.split(errors.__file__)
    if module.endswith(".so"):
        return f"{program} {__version__} (compiled)"
    try:
        # hatch_build.py leaves it where compiling was tried.
        with open(os.path.join(directory, "why_plain.txt"), encoding="utf-8", errors="replace") as file:
            why = f": {file.read().strip()}"
    except OSError:
        why = ""
    return f"{program} {__version__} (plain Python{why})"


class Version(argparse.Action):
    """--version, on one line however long it is; `const` is the program's name."""

    def __init__(self, option_strings: Sequence[str], dest: str, const: str) -> None:
        words = "show program's version number and exit"
        super().__init__(option_strings, argparse.SUPPRESS, nargs=0, const=const, default=argparse.SUPPRESS, help=words)

    def __call__(self, parser: argparse.ArgumentParser, *given: object) -> NoReturn:
        print(version_line(str(self.const)))
        parser.exit()


class Help(argparse.RawDescriptionHelpFormatter):
    """Prose as wide as the terminal; lines that are indented, as examples and tables are, stay as they are."""

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        # Here, as in argparse: a command that shows no help does without.
        import textwrap

        lines: list[str] = []
        prose: list[str] = []
        for line in [*text.strip("\n").split("\n"), ""]:
            fixed = not line.strip() or line.startswith(" ")
            if prose and (fixed or line.startswith(_PARAGRAPHS)):
                lines += textwrap.wrap(" ".join(prose), width, break_long_words=False, break_on_hyphens=False)
                prose = []
            if fixed:
                lines.append(line.rstrip())
            else:
                prose.append(line.strip())
        return "\n".join(indent + line for line in lines[:-1])


_PARAGRAPHS: Final = ("Exit status:", "example:", "examples:")
"""What begins a paragraph of its own."""


class WrongUsage(TotemdError):
    """A line that cannot be understood; `usage` shows how such a line is written."""

    exit_status = EXIT_USAGE

    def __init__(self, text: str, usage: str = "") -> None:
        super().__init__(text)
        self.usage = usage


class Parser(argparse.ArgumentParser):
    """argparse that raises WrongUsage, with a pointer to the help."""

    def error(self, message: str) -> NoReturn:
        raise WrongUsage(f"{message} (see {self.prog} --help)", self.format_usage())


def tell_failure(text: str, status: int, *, as_json: bool, also_as_result: bool = False) -> None:
    """Why the command ends with `status`, on standard error: a line for people, or an object for programs, which
    `also_as_result` puts on standard output as well."""
    if not as_json:
        print(f"totemctl: {text}", file=sys.stderr)
        return
    # Here, as in Help: most commands end well.
    import json

    told = json.dumps({"error": text, "code": status})
    print(told, file=sys.stderr)
    if also_as_result:
        with suppress(OSError):
            print(told, flush=True)


def interrupted_status(interrupt: KeyboardInterrupt) -> int:
    """The exit status of a command that was interrupted: by Ctrl-C, or by the signal that the exception knows."""
    return int(getattr(interrupt, "status", EXIT_INTERRUPTED))


def trouble(error: OSError) -> str:
    """What the machine refused, in one line, with the way out where the rights do not suffice."""
    text = error.strerror or str(error)
    if error.filename is not None:
        text = f"{printable(str(error.filename))}: {text}"
    return f"{text}; run it as root" if error.errno in (errno.EACCES, errno.EPERM) else text


def prepare_streams() -> None:
    """Have standard streams that our parent has closed (`>&-`) be empty ones: Python leaves None in their place. Have
    letters that the terminal's encoding lacks, and bytes that are no letters, spelt out."""
    # In the order of their numbers, so that each gets its own.
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115 - open for life
    for stream in (sys.stdin, sys.stdout):
        if isinstance(stream, io.TextIOWrapper):
            # As Python has it for standard error.
            stream.reconfigure(errors="backslashreplace")


def settle_output() -> None:
    """Have what standard output still holds written or, if nobody takes it, go nowhere: Python would complain when it
    flushes at exit."""
    try:
        sys.stdout.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def number(least: int, what: str, most: int = 0xFFFFFFFF) -> Callable[[str], int]:
    """A converter for a decimal number from `least` to `most`."""

    def convert(text: str) -> int:
        try:
            value = int(text)
        except ValueError:
            value = -1
        if not least <= value <= most:
            raise argparse.ArgumentTypeError(f"{text!r} is no {what}: a number from {least} to {most} is")
        return value

    return convert


_TIME: Final = re.compile(r"([0-9]{1,9}(?:\.[0-9]{0,9})?|\.[0-9]{1,9}) ?(s|m|min|h|d|)")
_UNITS_S: Final = {"": 1, "s": 1, "m": 60, "min": 60, "h": 3600, "d": 86400}


def time_up_to(most_s: int, least_s: float = 0) -> Callable[[str], float]:
    """A converter for a time in seconds."""

    def convert(text: str) -> float:
        found = _TIME.fullmatch(text)
        value = float(found.group(1)) * _UNITS_S[found.group(2)] if found else -1.0
        if not least_s <= value <= most_s:
            allowed = f"seconds from {least_s} to {most_s} are, also as 90s, 15m or 1h"
            raise argparse.ArgumentTypeError(f"{text!r} is no time that can be: {allowed}")
        return value

    return convert


seconds: Final = time_up_to(86400)
"""A converter for a time of up to a day."""


class Commands:
    """Adds commands whose function is `module:name`, imported when it runs."""

    def __init__(
        self, parser: argparse.ArgumentParser, common: argparse.ArgumentParser, title: str, *, required: bool = True
    ) -> None:
        """Not `required`: without one of them `parser` has a function of its own."""
        self._common = common
        self._commands = parser.add_subparsers(title=title, metavar="COMMAND", required=required)

    def add(
        self,
        name: str,
        target: str | None,
        brief: str,
        text: str = "",
        epilog: str = "",
        common: argparse.ArgumentParser | None = None,
    ) -> argparse.ArgumentParser:
        """`common`: the options of this one, if they are others than those of all."""
        says_exit = target == "cli.commands_ring:status" or "Exit status:" in epilog
        parser: argparse.ArgumentParser = self._commands.add_parser(
            name,
            help=brief,
            description=text or f"{brief[0].upper()}{brief[1:]}.",
            epilog=epilog.strip() if says_exit else f"{epilog.strip()}\n\n{EXIT_HELP}",
            formatter_class=Help,
            parents=[common or self._common],
        )
        if target is not None:
            parser.set_defaults(target=target)
        return parser


def common_options(
    *,
    default: bool,
    daemon: str = "the daemon",
    variable: str = "TOTEMD_SOCKET",
    socket: str = "/run/totemd/totemd.sock",
) -> argparse.ArgumentParser:
    """--socket and --json, understood before and after the command; the second time without a default."""
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument(
        "--socket",
        metavar="PATH",
        default=None if default else argparse.SUPPRESS,
        help=f"{daemon}'s socket (default: ${variable} or {socket})",
    )
    common.add_argument(
        "--json",
        action="store_true",
        default=False if default else argparse.SUPPRESS,
        help="print JSON for programs; commands that follow events print one object per line",
    )
    return common


def add_config_option(parser: argparse.ArgumentParser) -> None:
    """--config, for commands that only read it."""
    parser.add_argument(
        "--config", metavar="FILE", default=DEFAULT_FILE, help=f"the node's corosync.conf (default: {DEFAULT_FILE})"
    )


def add_file_options(parser: argparse.ArgumentParser) -> None:
    """--config and --state-dir, as `totemd` has them, for commands that read or write the node's own files."""
    add_config_option(parser)
    parser.add_argument(
        "--state-dir",
        metavar="DIR",
        help="what survives restarts (default: system.state_dir of the configuration, else /var/lib/totemd)",
    )
