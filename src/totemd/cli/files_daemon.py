"""`totemd-files`: the process that maintains this node's replica of the shared files."""

import argparse
import gc
import os
import signal
import sys
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

from totemd import __version__
from totemd.cli.deferred import UNUSED_BY_SERVERS, defer
from totemd.cli.files.paths import MOUNTPOINT
from totemd.errors import MachineError, OperatorError
from totemd.host import container
from totemd.presentation.terminal.command_line import EXIT_ERROR, Help, Parser, WrongUsage, prepare_streams

if TYPE_CHECKING:
    from totemd.files.store.store import FileStore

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
    import trio

    from totemd.cli.files.store_hooks import HOOKS
    from totemd.daemon.clock import Clock
    from totemd.files import exposed_ring
    from totemd.files.store.disk import REPLACED_BYTES, Disk
    from totemd.files.store.server import Server
    from totemd.files.store.store import FileStore
    from totemd.files.store.watching import follow_paths
    from totemd.firewall.shared import ROOT as FIREWALL
    from totemd.firewall.shared import ChangeFlag
    from totemd.ha.core.model.paths import DEFINITIONS
    from totemd.ha.store.flag import Flag, ServicesFlag
    from totemd.host.allocator import keep_memory, reserve_huge_pages
    from totemd.host.core_files import disable_core_dumps, enable_fatal_traceback
    from totemd.host.loop import run_trio
    from totemd.host.service_manager import notify_service_manager, send_watchdog_and_status
    from totemd.host.shortage.crashes import note_clean_stop, note_start
    from totemd.host.shortage.preparation import prepare_for_shortage
    from totemd.host.start_error import clear_start_error, note_start_error
    from totemd.host.web.settings import FLAG, SETTINGS

    disable_core_dumps()
    enable_fatal_traceback()
    os.umask(0o077)
    # The data is not locked: it may take gigabytes, and the unit forbids swapping.
    prepare_for_shortage(partial(_log, "warning"), arguments.run_dir, code_only=True)
    try:
        disk = Disk(arguments.state_dir / "files.sqlite", os.urandom(16))
    except MachineError as error:
        from totemd.diagnosis.store_startup import store_fault

        fault = store_fault(arguments.state_dir, error)
        text, remedy = (fault.sentence, fault.remedy) if fault else (str(error), "")
        note_start_error(arguments.run_dir, text, remedy)
        raise MachineError(f"{text}. To do: {remedy}" if remedy else text) from error
    clear_start_error(arguments.run_dir)
    note_start(arguments.run_dir)
    disk.preallocate_journal()
    store = FileStore(disk, arguments.socket, _log, founds=arguments.init)
    server = Server(store, arguments.run_dir, __version__, HOOKS)
    view, run_dir = store.view, arguments.run_dir
    follow_paths(store, [DEFINITIONS], ServicesFlag(view, run_dir).update)
    follow_paths(store, [FIREWALL, DEFINITIONS], ChangeFlag(view, run_dir).update)
    follow_paths(store, [SETTINGS], Flag(run_dir / FLAG, lambda: view.tree.find(SETTINGS) is not None).update)
    # During a checkpoint, the event loop waits this long for the GIL after each system call.
    sys.setswitchinterval(0.001)
    # With up to a million files in memory, a garbage collection that scans them all would stall clients.
    gc.freeze()
    # Overwritten contents are freed in batches after the database write, while new contents keep arriving.
    keep_memory(3 * REPLACED_BYTES)
    reserve_huge_pages(5 * REPLACED_BYTES // 2)

    async def run() -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(store.run)
                nursery.start_soon(server.run)
                nursery.start_soon(send_watchdog_and_status, partial(_summary, store))
                notify_service_manager("READY=1")
                async for _ in signals:
                    break
                notify_service_manager("STOPPING=1")
                nursery.cancel_scope.cancel()

    refusal = None
    try:
        run_trio(run, clock=cast("trio.abc.Clock", Clock()))
    except* exposed_ring.ExposedRing as group:
        refusal = _first_error(group)
    disk.close()
    note_clean_stop(arguments.run_dir)
    if isinstance(refusal, exposed_ring.ExposedRing):
        note_start_error(arguments.run_dir, exposed_ring.CAUSE, refusal.remedy, exposed_ring.FAULT)
        print(f"totemd-files: {refusal}", file=sys.stderr)
        return exposed_ring.EXIT_STATUS
    clear_start_error(arguments.run_dir)
    return 0


def _first_error(error: BaseException) -> BaseException:
    return _first_error(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else error


def _summary(store: FileStore) -> str:
    """Return the status line for `systemctl status`."""
    from totemd.files.core.round import REASONS

    reason = "apart" if store.replica is None else store.replica.reason
    state = store.state
    return f"{REASONS.get(reason, 'writable')}; {len(state.copies)} replicas, {state.tree.count} entries"


def _mount(arguments: argparse.Namespace) -> int:
    # dataclasses imports it, but seldom uses it.
    defer("inspect")
    from totemd.client.files import DEFAULT_SOCKET, SOCKET_VARIABLE
    from totemd.files.mount import process as mount

    def ready() -> None:
        from totemd.host.service_manager import notify_service_manager

        notify_service_manager("READY=1")

    socket = arguments.socket or os.environ.get(SOCKET_VARIABLE) or DEFAULT_SOCKET
    mount.run(arguments.directory.absolute(), socket, _log, ready)
    return 0


def _guard(arguments: argparse.Namespace) -> int:
    from totemd.files.mount import mountpoint

    if arguments.undo:
        mountpoint.remove_guard(arguments.directory.absolute())
    else:
        mountpoint.guard(arguments.directory.absolute(), _log, move_aside=arguments.move_aside)
    return 0


if __name__ == "__main__":
    sys.exit(main())
