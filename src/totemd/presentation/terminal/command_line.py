"""Building blocks for totemctl's argument parsers: commands, options, number converters and exit statuses.

`Commands` refers to each handler as `module:function` and imports it only when it runs. This keeps startup fast,
because monitoring calls `totemctl status` often.
"""

import argparse
import errno
import io
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final, NoReturn
lazy import json
lazy import textwrap

from totemd import __version__, limits
from totemd.durations import Duration
from totemd.errors import TotemdError, printable, printable_lines
from totemd.spellings import SHORT_OPTIONS
lazy from totemd.host.container_advice import suited

EXIT_OK: Final = 0
EXIT_ERROR: Final = 1
# argparse normally exits with 2, but totemctl uses that status for "not quorate".
EXIT_USAGE: Final = 64
"""The exit status for an invalid command line: EX_USAGE from sysexits.h."""
EXIT_INTERRUPTED: Final = 130
EXIT_PIPE_CLOSED: Final = 141

DEFAULT_FILE: Final = "/etc/corosync/corosync.conf"
"""The default path of the configuration file, overridden by --config."""

KEYFILE_HELP: Final = "the key file, if the daemon is started with --keyfile"

EXIT_HELP: Final = "Exit status: 0 success, 1 error (daemon not running, refused ...), 64 usage error, 130 interrupted."

CHANGE_EXIT_HELP: Final = "Exit status: 0 done, 1 refused or error, 2 no quorum, 64 usage error, 130 interrupted."

FILES_EXIT_HELP: Final = """\
Exit status: 0 success, 1 refused or error, 2 no quorum, 3 version conflict (--if-version), 4 outcome not known yet,
64 usage error, 130 interrupted."""


def version_line(program: str) -> str:
    """Return the output of --version. Scripts parse its first two words."""
    directory, module = os.path.split(limits.__file__)
    if module.endswith(".so"):
        return f"{program} {__version__} (compiled)"
    try:
        # hatch_build.py writes this file if it tried to compile and failed.
        with open(os.path.join(directory, "why_plain.txt"), encoding="utf-8") as file:
            why = f": {file.read().strip()}"
    except OSError:
        why = ""
    return f"{program} {__version__} (plain Python{why})"


class Version(argparse.Action):
    """The argparse action for --version. Unlike argparse's own, it never wraps the output to the terminal width.

    `const` is the program name.
    """

    def __init__(self, option_strings: Sequence[str], dest: str, const: str) -> None:
        words = "show program's version number and exit"
        super().__init__(option_strings, argparse.SUPPRESS, nargs=0, const=const, default=argparse.SUPPRESS, help=words)

    def __call__(self, parser: argparse.ArgumentParser, *given: object) -> NoReturn:
        print(version_line(str(self.const)))
        parser.exit()


class Help(argparse.RawDescriptionHelpFormatter):
    """A help formatter that wraps prose to the terminal width and preserves indented examples and tables."""

    def _fill_text(self, text: str, width: int, indent: str) -> str:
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
"""The line prefixes that start a new paragraph when help text is wrapped."""


class GroupedHelp(Help):
    """A help formatter that lists subcommands under headings. `groups` has the commands of each heading."""

    def __init__(self, prog: str, groups: Mapping[str, Sequence[str]]) -> None:
        super().__init__(prog)
        self._groups = groups

    def _format_action(self, action: argparse.Action) -> str:
        if not isinstance(action, argparse._SubParsersAction):
            return super()._format_action(action)
        commands = {command.dest: command for command in action._choices_actions}
        groups = []
        self._indent()
        for title, names in self._groups.items():
            groups.append(f"  {title}:\n" + "".join([self._format_action(commands[name]) for name in names]))
        self._dedent()
        return "\n".join(groups)


class WrongUsage(TotemdError):
    """An invalid command line. `usage` holds the usage summary to print."""

    exit_status = EXIT_USAGE

    def __init__(self, text: str, usage: str = "") -> None:
        super().__init__(text)
        self.usage = usage


_given: Final[ContextVar[dict[tuple[str, str], list[object]]]] = ContextVar("given")
"""The values of the options on the command line that is being read. argparse shares no state with its subparsers."""


class Parser(argparse.ArgumentParser):
    """An argument parser that raises WrongUsage with a pointer to --help instead of exiting.

    It also understands the word `help`, and notices when an option's value replaces an earlier one.
    """

    def __init__(self, *arguments: Any, **details: Any) -> None:
        super().__init__(*arguments, **details)
        # argparse would colour a text whenever standard output is a terminal, wherever the text then goes.
        self.color = False

    def error(self, message: str) -> NoReturn:
        raise WrongUsage(f"{message} (see {self.prog} --help)", self.format_usage())

    def add_argument(self, *names: str, **details: Any) -> argparse.Action:
        if names[0] in SHORT_OPTIONS:
            names = (SHORT_OPTIONS[names[0]], *names)
        return super().add_argument(*names, **details)

    def read(self, words: Sequence[str] | None, arguments: argparse.Namespace) -> str:
        """Parse `words` into `arguments`, and return a line of warning for each option that has lost a value.

        That is not an error, because scripts override their own defaults by repeating an option.
        """
        given: dict[tuple[str, str], list[object]] = {}
        token = _given.set(given)
        try:
            self.parse_args(words, arguments)
        finally:
            _given.reset(token)
        warnings = ""
        for (_, option), values in given.items():
            if any(value != values[-1] for value in values):
                # The values may be secret.
                warnings += f"{self.prog}: warning: {option} takes one value, so only the last {option} is used\n"
        return warnings

    def read_and_warn(self, words: Sequence[str] | None = None) -> argparse.Namespace:
        """Return the parsed command line, and print its warnings."""
        arguments = argparse.Namespace()
        if warnings := self.read(words, arguments):
            sys.stderr.write(warnings)
        return arguments

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        arguments, unknown = super().parse_known_args(args, namespace)
        words = sys.argv[1:] if args is None else list(args)
        # After other arguments, `help` may be a surplus name, and a script must not get status 0 for that.
        if words == unknown == ["help"]:
            self._exit_with_help(())
        return arguments, unknown

    def subcommands(self) -> dict[str, Parser]:
        """Return the parser of each subcommand. One that the caller adds is accepted, but not listed in the help."""
        for action in self._actions:
            if isinstance(action, argparse._SubParsersAction):
                return action.choices
        return {}

    def find(self, words: Sequence[str]) -> Parser | None:
        """Return the parser of the subcommand that `words` name."""
        if not words:
            return self
        child = self.subcommands().get(words[0])
        return child and child.find(words[1:])

    def _exit_with_help(self, words: Sequence[str]) -> NoReturn:
        children = self.subcommands()
        if words and children:
            if words[0] not in children:
                self.error(f"there is no command {words[0]!r}")
            children[words[0]]._exit_with_help(words[1:])
        self.print_help()
        self.exit()

    def _get_values(self, action: argparse.Action, arg_strings: list[str]) -> Any:
        if isinstance(action, argparse._SubParsersAction) and arg_strings[:1] == ["help"]:
            self._exit_with_help([word for word in arg_strings if word != "help" and not word.startswith("-")])
        value = super()._get_values(action, arg_strings)
        if action.option_strings and not isinstance(action, argparse._AppendAction):
            # A command's --socket may be that of another program than the global --socket.
            scope = self.prog if action.dest == "socket" else ""
            _given.get({}).setdefault((scope, action.option_strings[-1]), []).append(value)
        return value

    def _check_value(self, action: argparse.Action, value: object) -> None:
        # argparse would also suggest the aliases.
        if isinstance(action, argparse._SubParsersAction) and value not in action.choices:
            listed = ", ".join(repr(command.dest) for command in action._choices_actions)
            raise argparse.ArgumentError(action, f"invalid choice: {value!r} (choose from {listed})")
        super()._check_value(action, value)


def print_error(text: str, status: int, *, as_json: bool, also_as_result: bool = False) -> None:
    """Print an error message on standard error.

    With `as_json`, print a JSON object that holds the message and the exit `status`. If `also_as_result` is set too,
    repeat that object on standard output.
    """
    text = suited(text)
    if not as_json:
        print(f"totemctl: {printable_lines(text)}", file=sys.stderr)
        return
    encoded = json.dumps({"error": text, "code": status})
    print(encoded, file=sys.stderr)
    if also_as_result:
        with suppress(OSError):
            print(encoded, flush=True)


def interrupted_status(interrupt: KeyboardInterrupt) -> int:
    """Return the exit status after a signal: 128 plus the signal number if it is known, else 130 (Ctrl-C)."""
    return int(getattr(interrupt, "status", EXIT_INTERRUPTED))


def os_error_text(error: OSError) -> str:
    """Format an OSError as one line, suggesting root if permission was denied."""
    text = error.strerror or str(error)
    if error.filename is not None:
        text = f"{printable(str(error.filename))}: {text}"
    return f"{text}; run it as root" if error.errno in (errno.EACCES, errno.EPERM) else text


def prepare_streams() -> None:
    """Set up stdin, stdout and stderr so that a closed stream or an encoding error cannot crash the command.

    Closed streams are replaced with /dev/null. Text that cannot be encoded or decoded is escaped.
    """
    # Open them in descriptor order, so that each stream gets its usual number.
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        # Python sets a stream to None if the parent process closed it (`>&-`).
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115 - stays open until exit
    for stream in (sys.stdin, sys.stdout):
        if isinstance(stream, io.TextIOWrapper):
            # Python uses the same error handler for standard error.
            stream.reconfigure(errors="backslashreplace")


def flush_or_discard_output() -> None:
    """Flush standard output, or discard the buffered text if it cannot be written."""
    try:
        sys.stdout.flush()
    except OSError:
        # Python flushes again at exit, and would print an error if that failed too.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def number(least: int, what: str, most: int = 0xFFFFFFFF) -> Callable[[str], int]:
    """Return an argparse converter for a decimal integer from `least` to `most`. `what` names the value in errors."""

    def convert(text: str) -> int:
        try:
            value = int(text)
        except ValueError:
            value = -1
        if not least <= value <= most:
            raise argparse.ArgumentTypeError(f"invalid {what} {text!r}: expected {least} to {most}")
        return value

    return convert


seconds: Final = Duration(86400)
"""An argparse converter for a duration of up to one day."""


class Commands:
    """A set of subcommands whose handlers are given as `module:name` and imported when they run."""

    def __init__(
        self,
        parser: argparse.ArgumentParser,
        common: argparse.ArgumentParser,
        title: str,
        *,
        required: bool = True,
        dest: str = argparse.SUPPRESS,
    ) -> None:
        """Prepare `parser` to take subcommands. Pass `required=False` if it can also run without a subcommand.

        The subcommand's name is stored as `dest`, even if its arguments are then rejected.
        """
        self._common = common
        self._commands = parser.add_subparsers(title=title, metavar="COMMAND", required=required, dest=dest)

    def add(
        self,
        name: str,
        target: str | None,
        brief: str,
        text: str = "",
        epilog: str = "",
        common: argparse.ArgumentParser | None = None,
    ) -> argparse.ArgumentParser:
        """Add a subcommand and return its parser.

        `target` names the handler as `module:function`. `brief` is the one-line help, and `text` the full description.
        The subcommand inherits the options of the parser `common`, by default the global options.
        """
        has_exit_help = target == "cli.commands_ring:status" or "Exit status:" in epilog
        parser: argparse.ArgumentParser = self._commands.add_parser(
            name,
            help=brief,
            description=text or f"{brief[0].upper()}{brief[1:]}.",
            epilog=epilog.strip() if has_exit_help else f"{epilog.strip()}\n\n{EXIT_HELP}",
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
    """Return an argparse parent parser that defines the global options: --socket, --json and --change-id.

    Pass `default=True` for the main parser and False for subcommands, so that the options work both before and after a
    subcommand. The other arguments appear only in the help for --socket.
    """
    # argparse would let a subcommand's defaults overwrite the options given before the subcommand.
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
        help="print JSON; commands that stream events print one object per line",
    )
    add_change_id(common, default=default)
    return common


def add_change_id(parser: argparse.ArgumentParser, *, default: bool) -> None:
    """Add --change-id. Only the main parser, which has the default, describes it."""
    text = (
        "run the command once: a repeat with this ID, on any node, gets the first result. "
        "A named input file must have the same content; pipes, standard input and directories are not compared"
    )
    if default:
        parser.add_argument("--change-id", metavar="ID", help=text)
    else:
        parser.add_argument("--change-id", metavar="ID", default=argparse.SUPPRESS, help=argparse.SUPPRESS)


def add_timeout(parser: argparse.ArgumentParser, default_s: float = 60.0) -> None:
    """Add --timeout, for commands that wait for the other nodes."""
    text = f"time limit (default: {default_s:g})"
    parser.add_argument("--timeout", metavar="SECONDS", type=seconds, default=default_s, help=text)


def add_config_option(parser: argparse.ArgumentParser) -> None:
    """Add --config, for commands that only read the configuration file."""
    parser.add_argument(
        "--config", metavar="FILE", default=DEFAULT_FILE, help=f"the node's corosync.conf (default: {DEFAULT_FILE})"
    )


def add_file_options(parser: argparse.ArgumentParser) -> None:
    """Add the options --config and --state-dir to a command that reads or writes the node's local files."""
    add_config_option(parser)
    parser.add_argument(
        "--state-dir",
        metavar="DIR",
        help="state directory (default: system.state_dir in the configuration, else /var/lib/totemd)",
    )


def add_stale(parser: argparse._ActionsContainer) -> None:
    """Add --stale to a command that shows or saves shared files."""
    parser.add_argument(
        "--stale", action="store_true", help="without quorum, use this node's data, which may be outdated, and warn"
    )
