"""Parsers and help of `totemctl files`, imported only when that command is used."""

import argparse
from typing import Final

from totemd.cli.files import backup_parsers
from totemd.cli.files.paths import MOUNTPOINT, add_path, shared_path
from totemd.presentation.terminal.command_line import FILES_EXIT_HELP as EXIT
from totemd.presentation.terminal.command_line import Commands, add_stale, number, seconds

_VERSION_MAX: Final = 2**63 - 1


def _mode(text: str) -> int:
    try:
        mode = int(text, 8)
    except ValueError:
        mode = -1
    if not 0 <= mode <= 0o777:
        raise argparse.ArgumentTypeError(f"invalid mode {text!r}: expected an octal number up to 777")
    return mode


def _size(text: str) -> int:
    units = {"K": 1024, "M": 1024**2, "G": 1024**3}
    digits, unit = (text[:-1], units[text[-1]]) if text[-1:] in units else (text, 1)
    if not digits.isdecimal() or not int(digits):
        raise argparse.ArgumentTypeError(
            f"invalid size {text!r}: expected a number of bytes, or a size such as 512K, 128M or 4G"
        )
    if int(digits) * unit > _VERSION_MAX:
        raise argparse.ArgumentTypeError(f"invalid size {text!r}: too large")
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
    parser.add_argument(
        "path", metavar="PATH", nargs="?", default="/", type=shared_path, help="path in the shared files (default: /)"
    )


def _add_if_version(parser: argparse.ArgumentParser, help_: str) -> None:
    parser.add_argument("--if-version", metavar="V", type=number(0, "version", _VERSION_MAX), help=help_)


def _add_freshness(parser: argparse.ArgumentParser) -> None:
    group = parser.add_mutually_exclusive_group()
    add_stale(group)
    group.add_argument(
        "--consistent",
        action="store_true",
        help="confirm with the other nodes that the result is current, instead of relying on this node's lease",
    )


def _add_views(commands: Commands) -> None:
    commands.add(
        "status",
        "cli.files.reading:status",
        "show whether the files are writable, and list the replicas",
        epilog="""\
Exit status: 0 writable, 2 read-only or stalled, 1 error (such as totemd-files not running), 64 usage error.

example:
  totemctl files status >/dev/null && echo writable""",
    )
    ls = commands.add("ls", "cli.files.reading:ls", "list a directory", epilog=EXIT)
    ls.add_argument("-l", "--long", action="store_true", help="show mode, owner, group, size, time, version and lease")
    ls.add_argument("-r", "-R", "--recursive", action="store_true", help="include subdirectories")
    _add_freshness(ls)
    _add_top(ls)
    get = commands.add(
        "get",
        "cli.files.reading:get",
        "print a shared file, or save it to a local file",
        epilog=f"""\
With --json, a text file is printed under the key `data`, and a binary file under `base64`. If you give FILE, the
content is saved there as well.

With -r, FILE names a local directory, which receives the contents of the shared directory PATH (or PATH itself, if it
is a file or a link). Symbolic links in the local directory are replaced, not followed. Shared directories that you may
not read are skipped with a warning, and the exit status is then 1. Leased files in a directory are not copied.

{EXIT}

examples:
  # Print a shared file
  totemctl files get /web/nginx.conf
  # Copy the shared directory /web to the local directory /tmp/web
  totemctl files get -r /web /tmp/web""",
    )
    get.add_argument(
        "-r", "--recursive", action="store_true", help="download a shared directory's contents recursively"
    )
    get.add_argument(
        "--version",
        metavar="V",
        type=backup_parsers.VERSION,
        help="get this older version of the file, as listed by `totemctl files old` (requires root)",
    )
    _add_freshness(get)
    add_path(get)
    get.add_argument("file", metavar="FILE", nargs="?", help="the local destination (default: standard output)")
    # As an alias of `get`, `cat A B` would overwrite the local file B.
    cat = commands.add("cat", "cli.files.reading:get", "print a shared file", epilog=EXIT)
    cat.set_defaults(file=None, recursive=False, version=None)
    _add_freshness(cat)
    add_path(cat)


def _add_watch(commands: Commands) -> None:
    watch = commands.add(
        "watch",
        "cli.files.watch:watch",
        "print changes, or run a command after them, until Ctrl-C",
        epilog=f"""\
Each change is printed as one line: version, kind (put, directory, link, removed, renamed or rights) and path. The kind
`all` means that the individual changes are unknown: reread all watched files. Starting needs quorum or --stale.
The watch then continues across losses of quorum and restarts of totemd-files.

With --exec, /bin/sh runs COMMAND after each burst of changes, one run at a time. If files change or totemd-files
restarts while COMMAND is running, it runs again afterwards.

COMMAND gets the version of the shared files in $TOTEMD_FILES_VERSION, and the changed paths in "$@". If those paths are
unknown or too many, "$@" holds only the watched PATH.

The watch continues even if COMMAND fails. With --count, the exit status is 1 if the last run failed.

{EXIT}

examples:
  # Reload nginx whenever something under /web changes
  totemctl files watch /web --exec 'systemctl reload nginx'
  # Log the changed paths
  totemctl files watch /web --exec 'logger changed: "$@"'
  # Wait for one change, print it and exit
  totemctl files watch --count 1 /web""",
    )
    watch.add_argument(
        "--since",
        metavar="V",
        type=number(0, "version", _VERSION_MAX),
        help="report the changes made since version V of the shared files, then watch for new ones",
    )
    watch.add_argument(
        "--count",
        metavar="N",
        type=number(1, "count"),
        help="exit after N file changes or, with --exec, after N runs of the command",
    )
    watch.add_argument(
        "--transactions", action="store_true", help="print the line `VERSION end` after the changes of each transaction"
    )
    watch.add_argument("--exec", metavar="COMMAND", help="run this shell command whenever the watched files change")
    watch.add_argument(
        "--debounce",
        metavar="SECONDS",
        type=seconds,
        help="run the --exec command only after this many seconds without changes (default: 0.5). If files keep "
        "changing, it runs anyway after ten times this delay (at least 1 s)",
    )
    watch.add_argument(
        "--initial", action="store_true", help="also run the --exec command once at the start, before any change"
    )
    add_stale(watch)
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
Exit status: 0 ready, 2 not ready within the timeout, 1 error, 64 usage error, 130 interrupted.

example:
  totemctl files wait --timeout 60 && cat /etc/totemd/shared/web/nginx.conf""",
    )
    wait.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        help="give up if the shared files are not mounted and up to date after this many seconds (default: wait "
        "forever)",
    )
    where = wait.add_mutually_exclusive_group()
    where.add_argument("--mount", metavar="DIR", default=MOUNTPOINT, help=f"the mount point (default: {MOUNTPOINT})")
    where.add_argument(
        "--no-mount",
        action="store_true",
        help="wait only until this node's shared files are up to date, even if they are not mounted",
    )


def _add_changes(commands: Commands) -> None:
    put = commands.add(
        "put",
        "cli.files.changing:put",
        "write a shared file on all nodes",
        "Write a shared file from a local file or standard input. The write is atomic. When the command succeeds,\n"
        "all nodes have the new content, except those that are offline, cut off, stalled or catching up.",
        f"""\
With -r, FILE names a local directory, whose contents are copied into the shared directory PATH. Times are
preserved, and so are owners if you are root. New entries get their local modes less the umask, and existing ones do
not become more open. --mode then applies to every file, but not to directories.

A new shared directory appears atomically. An existing one is updated in several steps, and keeps its other entries.

{EXIT}

examples:
  # Upload the local file nginx.conf
  totemctl files put /web/nginx.conf nginx.conf
  # Write a shared file from standard input
  echo on | totemctl files put /web/maintenance
  # Copy the local directory /srv/web to the shared directory /web
  totemctl files put -r /web /srv/web""",
    )
    put.add_argument("-r", "--recursive", action="store_true", help="upload a local directory's contents recursively")
    put.add_argument("--secret", action="store_true", help="withhold the file from API tokens")
    _add_if_version(put, "write only if the file's current version is V; with 0, only if the file does not exist")
    put.add_argument(
        "--mode",
        metavar="MODE",
        type=_mode,
        help="octal permissions, such as 640 (default for a new file: the local file's or 644, less the umask)",
    )
    add_path(put)
    put.set_defaults(reads="file")
    put.add_argument("file", metavar="FILE", nargs="?", help="the local file (default: standard input)")
    rm = commands.add("rm", "cli.files.changing:rm", "remove files, links or directories atomically", epilog=EXIT)
    rm.add_argument("-r", "--recursive", action="store_true", help="remove directories and their contents")
    _add_if_version(rm, "remove the file only if its current version is V")
    rm.add_argument("paths", metavar="PATH", nargs="+", type=shared_path, help="absolute path in the shared files")
    mv = commands.add("mv", "cli.files.changing:mv", "rename or move a file or a directory", epilog=EXIT)
    mv.add_argument("-n", "--no-clobber", action="store_true", help="do not overwrite the destination if it exists")
    add_path(mv)
    mv.add_argument(
        "to", metavar="TO", type=shared_path, help="the new path, or an existing directory to move the file into"
    )
    mkdir = commands.add("mkdir", "cli.files.changing:mkdir", "create directories", epilog=EXIT)
    mkdir.add_argument(
        "-p", "--parents", action="store_true", help="create missing parents; no error if a directory exists"
    )
    mkdir.add_argument(
        "--mode", metavar="MODE", type=_mode, help="octal mode, such as 700 (default: 755, less the umask)"
    )
    mkdir.add_argument("paths", metavar="PATH", nargs="+", type=shared_path, help="absolute path in the shared files")
    chmod = commands.add("chmod", "cli.files.changing:chmod", "change the mode, owner or group of a file", epilog=EXIT)
    chmod.add_argument("--owner", metavar="USER", help="the new owner (requires root)")
    chmod.add_argument("--group", metavar="GROUP", help="the new group")
    chmod.add_argument("mode", metavar="MODE", nargs="?", type=_mode, help="octal mode, such as 640")
    add_path(chmod)
    ln = commands.add(
        "ln",
        "cli.files.changing:ln",
        "create a symbolic link",
        epilog=f"""\
The target TO is relative to the link's directory, and must be inside the shared files. Links are followed in the
mounted file system, but not by `totemctl files` commands.

{EXIT}

example:
  # Create /web/current as a link to /web/releases/5
  totemctl files ln releases/5 /web/current""",
    )
    ln.add_argument("to", metavar="TO", help="the link's target")
    add_path(ln)
    _add_secrets(commands)


def _add_secrets(commands: Commands) -> None:
    secret = commands.add(
        "secret",
        "cli.files.changing:secret",
        "withhold a file or directory from API tokens",
        "Make a file, or a directory with everything below it, secret. No API token can then read it or its older\n"
        "versions. Its mode loses the access of others; owner and group keep theirs. `totemctl files ls -l` shows\n"
        "what is secret.",
        EXIT,
    )
    secret.add_argument("--off", action="store_true", help="let API tokens read it again")
    add_path(secret)
    erase = commands.add(
        "erase",
        "cli.files.changing:erase",
        "erase the older versions of a secret",
        "Erase the older versions of a secret or removed file or directory from the disks of all nodes, for good.\n"
        "The current content stays. This requires root.",
        "The exit status is 4 if a node has yet to erase them. It does so by itself when it is back.",
    )
    add_path(erase)


def _add_space(commands: Commands) -> None:
    du = commands.add(
        "du",
        "cli.files.space:du",
        "show who uses the space, by directory and by owner",
        epilog=f"""\
The largest come first. An entry is a file, a directory or a link.

{EXIT}

example:
  totemctl files du /apps --depth 2""",
    )
    add_stale(du)
    _add_top(du)
    du.add_argument(
        "--depth",
        metavar="N",
        type=number(0, "depth", 100),
        default=1,
        help="list subdirectories down to this many levels (default: 1)",
    )
    quota = commands.add(
        "quota",
        "cli.files.space:quota",
        "list the quotas of directories, or set one",
        epilog=f"""\
A quota limits everything below the directory with that path, whoever writes it. Requires root.

{EXIT}

example:
  totemctl files quota /apps/shop --total 10M --entries 1000""",
    )
    add_stale(quota)
    quota.add_argument("path", metavar="PATH", nargs="?", type=shared_path, help="directory (default: list all quotas)")
    quota.add_argument("--total", dest="total_bytes", metavar="SIZE", type=_size, help="limit the total size")
    quota.add_argument(
        "--entries",
        metavar="N",
        type=number(1, "number of entries", _VERSION_MAX),
        help="limit the number of files, links and directories",
    )
    quota.add_argument("--clear", action="store_true", help="remove the directory's quota")


def _add_administration(commands: Commands) -> None:
    commands.add(
        "verify",
        "cli.files.reading:verify",
        "check that all replicas are equal, and repair them",
        "Make every online replica check its data in memory and on disk. Corrupt data in memory is repaired from\n"
        "the disk, and vice versa. Requires root.",
        """\
Exit status: 0 all replicas are equal, 1 they differ or an error occurred, 2 no quorum, 64 usage error,
130 interrupted.""",
    )
    log = commands.add(
        "log",
        "cli.files.reading:log",
        "show or add to the log that applications share",
        "Show or add to the cluster log, in which applications and administrators leave messages for all nodes. The "
        "log works without quorum, and is lost when all nodes are down. Requires root.",
        EXIT,
    )
    severities = ("error", "warning", "notice", "info")
    log.add_argument(
        "--severity",
        choices=severities,
        default="notice",
        help="severity of the message to add to the cluster log (default: notice)",
    )
    log.add_argument(
        "text", metavar="TEXT", nargs="?", help="message to add to the cluster log (default: print the log)"
    )
    locks = commands.add("locks", "cli.files.reading:locks", "list the locks and the nodes that hold them", epilog=EXIT)
    _add_freshness(locks)
    limits = commands.add(
        "limits",
        "cli.files.changing:limits",
        "show or set the size limits of the shared files",
        epilog=f"""\
The limits apply to all nodes, and each node keeps all shared files in memory. Setting them requires root.

{EXIT}

example:
  totemctl files limits --total 512M""",
    )
    limits.add_argument(
        "--file",
        dest="file_bytes",
        metavar="SIZE",
        type=_size,
        help="set the maximum size of one shared file, up to 1M",
    )
    limits.add_argument(
        "--total",
        dest="total_bytes",
        metavar="SIZE",
        type=_size,
        help="set the maximum total size of all shared files, up to 4G",
    )
    limits.add_argument(
        "--entries",
        metavar="N",
        type=number(1, "number of entries"),
        help="set the maximum number of shared files, links and directories, up to 4000000",
    )
    _add_space(commands)
    forget = commands.add(
        "forget",
        "cli.files.changing:forget",
        "stop counting an absent replica towards the majority",
        "Stop counting an absent node's replica of the shared files towards the majority that writes need.\n"
        "Like any change, this requires a majority of the replicas.\n"
        "Use this command for a node that stays in the cluster without totemd-files. A removed node's replica is\n"
        "forgotten automatically, as long as a majority is online. Requires root.",
        f"""\
Without a witness, the files are read-only if half or more of the replicas are offline, such as one of two.
If the offline replicas will never return, use --lost to continue without them. Writes that only those replicas had
are lost, so recover the replicas instead if you can.

{EXIT}

examples:
  totemctl files forget n3             stop counting the replica on node n3
  totemctl files forget --lost         show what would be lost
  totemctl files forget --lost --yes   continue without the offline replicas""",
    )
    forget.add_argument(
        "--lost",
        action="store_true",
        help="forget every offline replica, so that the online replicas form a majority and accept writes again",
    )
    forget.add_argument("--yes", action="store_true", help="confirm --lost")
    forget.add_argument(
        "node",
        metavar="NODE",
        nargs="?",
        help="id or name of the node whose replica should no longer count towards the write majority",
    )
