"""Parsers and help of `totemctl files`, imported only when that command is used."""

import argparse
from typing import Final

from totemd.cli.command_line import FILES_EXIT_HELP as EXIT
from totemd.cli.command_line import Commands, number, seconds
from totemd.cli.files import backup_parsers
from totemd.cli.files.paths import MOUNTPOINT, add_path, place

_VERSION_MAX: Final = 2**63 - 1


def _mode(text: str) -> int:
    try:
        mode = int(text, 8)
    except ValueError:
        mode = -1
    if not 0 <= mode <= 0o777:
        raise argparse.ArgumentTypeError(f"{text!r} is no mode: octal numbers up to 777 are")
    return mode


def _size(text: str) -> int:
    units = {"K": 1024, "M": 1024**2, "G": 1024**3}
    digits, unit = (text[:-1], units[text[-1]]) if text[-1:] in units else (text, 1)
    if not digits.isdecimal() or not int(digits):
        raise argparse.ArgumentTypeError(f"{text!r} is no size: bytes are, also as 512K, 128M or 4G")
    return int(digits) * unit


def add_commands(commands: Commands) -> None:
    """Add all `totemctl files` commands, in the order in which users typically need them."""
    _add_views(commands)
    _add_watch(commands)
    _add_wait(commands)
    _add_changes(commands)
    backup_parsers.add_commands(commands)
    _add_administration(commands)


def _add_top(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("path", metavar="PATH", nargs="?", default="/", type=place, help="in the files (default: /)")


def _add_if_version(parser: argparse.ArgumentParser, help_: str) -> None:
    parser.add_argument("--if-version", metavar="V", type=number(0, "version", _VERSION_MAX), help=help_)


def _add_views(commands: Commands) -> None:
    commands.add(
        "status",
        "cli.files.reading:status",
        "say whether the files can be changed, and who has copies",
        epilog="""\
Exit status: 0 they can be changed, 2 they can only be read, 1 error (no totemd-files ...), 64 wrong usage.

example:
  totemctl files status >/dev/null && echo writable""",
    )
    ls = commands.add("ls", "cli.files.reading:ls", "list a directory", epilog=EXIT)
    ls.add_argument("-l", "--long", action="store_true", help="with mode, owner, group, size, time and version")
    ls.add_argument("-r", "--recursive", action="store_true", help="with what lies in directories below")
    _add_top(ls)
    get = commands.add(
        "get",
        "cli.files.reading:get",
        "print a file, or write it to one on this machine",
        epilog=f"""\
With --json its content is in `data` if it is text, else in `base64`.

{EXIT}

examples:
  totemctl files get /web/nginx.conf
  totemctl files get -r /web /tmp/web""",
    )
    get.add_argument("-r", "--recursive", action="store_true", help="a whole directory")
    get.add_argument(
        "--version",
        metavar="V",
        type=number(1, "version", _VERSION_MAX),
        help="an older version: see `totemctl files old` (for root)",
    )
    add_path(get)
    get.add_argument("file", metavar="FILE", nargs="?", help="where to write it (default: standard output)")


def _add_watch(commands: Commands) -> None:
    watch = commands.add(
        "watch",
        "cli.files.watch:watch",
        "print changes, or run a command after them, until Ctrl-C",
        epilog=f"""\
Each line has the change's version, its kind (put, directory, link, removed, renamed or rights) and its path. `all`
means that the details are lost: read everything again. The watch continues across restarts of totemd-files.

With --exec, /bin/sh runs COMMAND after each burst of changes, one run at a time. Changes during a run cause another
run, and so does a restart of totemd-files during a run. The changed paths are in "$@" (just PATH if they are unknown or
too many), the version in $TOTEMD_FILES_VERSION. If COMMAND fails the watch continues; with --count it exits with 1 if
the last run failed.

{EXIT}

examples:
  totemctl files watch /web --exec 'systemctl reload nginx'
  totemctl files watch /web --exec 'logger changed: "$@"'
  totemctl files watch --count 1 /web""",
    )
    watch.add_argument(
        "--since", metavar="V", type=number(0, "version", _VERSION_MAX), help="begin with the changes after version V"
    )
    watch.add_argument(
        "--count", metavar="N", type=number(1, "count"), help="end after N changes, or N runs of COMMAND"
    )
    watch.add_argument("--exec", metavar="COMMAND", help="run this shell command after changes")
    watch.add_argument(
        "--debounce",
        metavar="SECONDS",
        type=seconds,
        help="run COMMAND when nothing has changed for this long (default: 0.5); continuous changes delay it "
        "by ten times as long, or one second if that is more",
    )
    watch.add_argument("--initial", action="store_true", help="also run COMMAND once when the watch has begun")
    _add_top(watch)


def _add_wait(commands: Commands) -> None:
    wait = commands.add(
        "wait",
        "cli.files.wait:wait",
        "wait until the files are mounted and up to date",
        "Wait until the shared files are mounted and this node's replica has every write that was acknowledged on any\n"
        "node before the command began. That needs quorum and a majority of the replicas. Neither totemd nor\n"
        "totemd-files has to be running yet.",
        """\
Exit status: 0 ready, 2 not ready within the timeout, 1 error, 64 wrong usage, 130 ended with Ctrl-C.

example:
  totemctl files wait --timeout 60 && cat /etc/totemd/shared/web/nginx.conf""",
    )
    wait.add_argument("--timeout", metavar="SECONDS", type=seconds, help="give up after this time (default: never)")
    where = wait.add_mutually_exclusive_group()
    where.add_argument("--mount", metavar="DIR", default=MOUNTPOINT, help=f"the mount point (default: {MOUNTPOINT})")
    where.add_argument("--no-mount", action="store_true", help="wait for the replica only")


def _add_changes(commands: Commands) -> None:
    put = commands.add(
        "put",
        "cli.files.changing:put",
        "have a file with this content, on all nodes",
        "Have a file with the content of one on this machine, or of standard input. When the command ends all nodes\n"
        "have it, and nobody ever sees a part of it.",
        f"""\
With -r a directory gets what is in FILE, with modes, times and (for root) owners: all at one moment if it is new, else
one part after the other, and what else is in it stays.

{EXIT}

examples:
  totemctl files put /web/nginx.conf nginx.conf
  echo on | totemctl files put /web/maintenance
  totemctl files put -r /web /srv/web""",
    )
    put.add_argument("-r", "--recursive", action="store_true", help="FILE is a directory")
    _add_if_version(put, "only if it still has this version; 0: only if there is none")
    put.add_argument("--mode", metavar="MODE", type=_mode, help="such as 640 (a new file: default FILE's, or 644)")
    add_path(put)
    put.add_argument("file", metavar="FILE", nargs="?", help="on this machine (default: standard input)")
    rm = commands.add(
        "rm", "cli.files.changing:rm", "remove files, links or directories, all at one moment", epilog=EXIT
    )
    rm.add_argument("-r", "--recursive", action="store_true", help="directories with all that is in them")
    _add_if_version(rm, "only if it still has this version")
    rm.add_argument("paths", metavar="PATH", nargs="+", type=place, help="in the files, from / on")
    mv = commands.add("mv", "cli.files.changing:mv", "rename or move a file or a directory", epilog=EXIT)
    mv.add_argument("-n", "--no-clobber", action="store_true", help="do not replace what is there")
    add_path(mv)
    mv.add_argument("to", metavar="TO", type=place, help="its new path, or a directory that it comes into")
    mkdir = commands.add("mkdir", "cli.files.changing:mkdir", "make directories", epilog=EXIT)
    mkdir.add_argument("-p", "--parents", action="store_true", help="with those above; they may be there already")
    mkdir.add_argument("--mode", metavar="MODE", type=_mode, help="such as 700 (default: 755)")
    mkdir.add_argument("paths", metavar="PATH", nargs="+", type=place, help="in the files, from / on")
    ln = commands.add(
        "ln",
        "cli.files.changing:ln",
        "make a symbolic link",
        epilog=f"""\
TO is relative to the link's directory, and leads to something in the files. Programs on the mounted files follow links,
`totemctl files` does not.

{EXIT}

example:
  totemctl files ln releases/5 /web/current""",
    )
    ln.add_argument("to", metavar="TO", help="where it leads")
    add_path(ln)


def _add_administration(commands: Commands) -> None:
    commands.add(
        "verify",
        "cli.files.reading:verify",
        "say whether all copies are equal, and mend them",
        "Have all copies that are here look at what they have in memory and on their disks. What is wrong in one "
        "of the two is mended from the other. For root.",
        """\
Exit status: 0 they are equal, 1 they are not, or error, 2 no quorum, 64 wrong usage, 130 ended with Ctrl-C.""",
    )
    log = commands.add(
        "log",
        "cli.files.reading:log",
        "show what was said to all nodes, or say something",
        "Show the cluster's log, or put a line into it. It needs no quorum, and is gone when all nodes were. For root.",
        EXIT,
    )
    severities = ("error", "warning", "notice", "info")
    log.add_argument("--severity", choices=severities, default="notice", help="of the new line (default: notice)")
    log.add_argument("text", metavar="TEXT", nargs="?", help="the new line")
    commands.add("locks", "cli.files.reading:locks", "list the locks that are held, and where", epilog=EXIT)
    limits = commands.add(
        "limits",
        "cli.files.changing:limits",
        "show or set how much there may be",
        epilog=f"""\
They are the same on all nodes, and each has all files in its memory. To set them is for root.

{EXIT}

example:
  totemctl files limits --total 512M""",
    )
    limits.add_argument("--file", dest="file_bytes", metavar="SIZE", type=_size, help="of one file, 1M at most")
    limits.add_argument("--total", dest="total_bytes", metavar="SIZE", type=_size, help="of all together, 4G at most")
    limits.add_argument("--entries", metavar="N", type=number(1, "number of entries"), help="4000000 at most")
    forget = commands.add(
        "forget",
        "cli.files.changing:forget",
        "have the copy of a node that is away count no more",
        "Have the copy of a node that is away count no more. More than half of the copies have to be there for\n"
        "changes, and for this, too. While they are, that of a node which was taken out of the cluster is forgotten\n"
        "by itself; this is for one that stays, but without totemd-files. For root.",
        f"""\
With half of the copies or fewer, as when one of two disks is lost, nothing can be changed. If the others never come
back, --lost goes on with those that are here. What only the others had is gone: have them back if there is a way.

{EXIT}

examples:
  totemctl files forget n3
  totemctl files forget --lost         say what it would mean
  totemctl files forget --lost --yes""",
    )
    forget.add_argument("--lost", action="store_true", help="all that are away, though they are half of all or more")
    forget.add_argument("--yes", action="store_true", help="with --lost: do it")
    forget.add_argument("node", metavar="NODE", nargs="?", help="node id or name")
