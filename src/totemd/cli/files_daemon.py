"""`totemd-files`: the process that maintains this node's replica of the shared files."""

import argparse
import os
import sys
import time
from pathlib import Path
from typing import Final

from totemd.cli.deferred import UNUSED_BY_SERVERS, defer
from totemd.cli.files.paths import MOUNTPOINT
from totemd.errors import MachineError, OperatorError
from totemd.host import container
from totemd.presentation.terminal.command_line import EXIT_ERROR, Help, Parser, WrongUsage, prepare_streams
lazy from totemd.cli import entry
lazy from totemd.cli.files.serve import serve as run_store
lazy from totemd.client.files import DEFAULT_SOCKET, SOCKET_VARIABLE
lazy from totemd.files.mount import mountpoint
lazy from totemd.files.mount import process as mount
lazy from totemd.host.service_manager import notify_service_manager

STATE: Final = "/var/lib/totemd-files"
RUN: Final = "/run/totemd-files"

EXAMPLES: Final = """\
examples:
  totemd-files serve   keep a replica of the shared files (needs a local totemd)
  totemd-files mount   mount the shared files (as root)

Clients access the shared files with `totemctl files` or the Python client. Run `serve` as root or as totemd's own
user, so that it can use totemd's socket. It needs no other privileges.

Exit status: 0 clean shutdown, 1 error, 64 usage error"""


SERVE: Final = """\
Maintain this node's replica of the shared files and serve clients, until SIGTERM or Ctrl-C. The files stay readable
while totemd is not running. totemd-files.service runs this command. The ring must be encrypted, unless corosync.conf
says `secauth: off`.

Exit status: 0 clean shutdown, 1 error, 64 usage error, 78 unencrypted ring"""


MOUNT: Final = """\
Mount the shared files as a directory on this host, until SIGTERM or Ctrl-C.

Writes are visible on this node at once, and on the others when the process that opened the file closes it. Without
quorum, files can still be read, but opening one for writing fails with "Read-only file system".

Exclusive file locks are refused, because they would apply to this node only; use `totemctl lock` instead.

File owners are matched across nodes by user name. If this host has no such user, the file appears to belong to root."""

MOUNT_EXAMPLES: Final = """\
examples:
  # Mount the shared files now and at every boot
  systemctl enable --now totemd-files-mount
  # Mount them at /mnt/shared until you run umount
  totemd-files mount /mnt/shared

Exit status: 0 clean shutdown, 1 error, 64 usage error"""


GUARD: Final = """\
Write-protect the mount point, even against root, while the shared files are not mounted there. Otherwise, files written
there would stay on this host and be hidden by the next mount. totemd-files-mount.service protects its own mount point.

The command sets the directory's immutable attribute (chattr +i), which survives a reboot. If it cannot, it mounts an
empty read-only tmpfs on the directory, which lasts until the next boot."""

GUARD_EXAMPLES: Final = """\
examples:
  # Write-protect /mnt/shared before you first mount the shared files there
  totemd-files guard /mnt/shared
  # Remove the protection, so that you can delete the directory
  totemd-files guard --undo /mnt/shared

Exit status: 0 success, 1 error, 64 usage error"""


def _parser() -> Parser:
    parser = Parser(
        prog="totemd-files",
        description="Maintain and mount this node's replica of the shared files.",
        epilog=EXAMPLES,
        formatter_class=Help,
        allow_abbrev=False,
    )
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", required=True)
    serve = commands.add_parser(
        "serve",
        help="run this node's replica",
        description=SERVE,
        formatter_class=Help,
        allow_abbrev=False,
    )
    serve.add_argument(
        "--socket", metavar="PATH", help="the daemon's socket (default: $TOTEMD_SOCKET or /run/totemd/totemd.sock)"
    )
    state = container.store_state(STATE)
    serve.add_argument(
        "--state-dir", metavar="DIR", default=state, type=Path, help=f"state directory (default: {STATE})"
    )
    serve.add_argument("--run-dir", metavar="DIR", default=RUN, type=Path, help=f"socket directory (default: {RUN})")
    serve.add_argument(
        "--init",
        action="store_true",
        help="if no running node has a replica of the shared files, create a new, empty file system instead of "
        "waiting for offline nodes. If those nodes return with files, nothing is merged: the cluster uses the "
        "file system with more online replicas",
    )
    mount = commands.add_parser(
        "mount",
        help="mount the shared files",
        description=MOUNT,
        epilog=MOUNT_EXAMPLES,
        formatter_class=Help,
        allow_abbrev=False,
    )
    mount.add_argument(
        "directory",
        metavar="DIR",
        nargs="?",
        default=MOUNTPOINT,
        type=Path,
        help=f"mount point (default: {MOUNTPOINT})",
    )
    mount.add_argument(
        "--socket", metavar="PATH", help=f"the store's socket (default: $TOTEMD_FILES_SOCKET or {RUN}/files.sock)"
    )
    guard = commands.add_parser(
        "guard",
        help="block writes to the mount point while nothing is mounted",
        description=GUARD,
        epilog=GUARD_EXAMPLES,
        formatter_class=Help,
        allow_abbrev=False,
    )
    guard.add_argument(
        "directory",
        metavar="DIR",
        nargs="?",
        default=MOUNTPOINT,
        type=Path,
        help=f"mount point (default: {MOUNTPOINT})",
    )
    mode = guard.add_mutually_exclusive_group()
    mode.add_argument(
        "--move-aside",
        action="store_true",
        help="if the mount point DIR contains local files, move them to DIR.local-TIME first",
    )
    mode.add_argument(
        "--undo",
        action="store_true",
        help="allow local writes to the mount point directory again while nothing is mounted",
    )
    return parser


def _log(severity: str, text: str) -> None:
    if severity != "debug":
        sys.stderr.write(f"{time.strftime('%b %d %H:%M:%S')} {severity:7} [FILES ] {text}\n")


def main() -> int:
    """Run `totemd-files` and return its exit status."""
    prepare_streams()
    defer(*UNUSED_BY_SERVERS)
    try:
        arguments = _parser().read_and_warn()
        return {"serve": _serve, "mount": _mount, "guard": _guard}[arguments.command](arguments)
    except WrongUsage as error:
        print(f"{error.usage}totemd-files: {error}", file=sys.stderr)
        return error.exit_status
    except (MachineError, OperatorError) as error:
        print(f"totemd-files: {error}", file=sys.stderr)
        return EXIT_ERROR


def _serve(arguments: argparse.Namespace) -> int:
    if container.hand_over(container.STORE, arguments.run_dir):
        return 0
    # trio imports this for networks, and the store has only Unix sockets.
    defer("ssl")
    return run_store(arguments, _log)


def _mount(arguments: argparse.Namespace) -> int:

    def ready() -> None:
        notify_service_manager("READY=1")

    socket = arguments.socket or os.environ.get(SOCKET_VARIABLE) or DEFAULT_SOCKET
    mount.run(arguments.directory.absolute(), socket, _log, ready)
    return 0


def _guard(arguments: argparse.Namespace) -> int:
    if arguments.undo:
        mountpoint.remove_guard(arguments.directory.absolute())
    else:
        mountpoint.guard(arguments.directory.absolute(), _log, move_aside=arguments.move_aside)
    return 0


if __name__ == "__main__":
    sys.exit(entry.totemd_files())
