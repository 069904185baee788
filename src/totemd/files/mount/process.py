"""The two processes of the FUSE mount: a supervisor and a FUSE server.

The supervisor runs as root and only mounts, tests, unmounts, and looks for locks on directories.
The FUSE server answers the kernel's requests. It inherits an open /dev/fuse, and runs without privileges as the
same user as totemd-files.

When the FUSE server exits, the kernel fails all waiting requests and the supervisor unmounts. If the supervisor was
killed too, the stale mount is removed at the next start.
"""

import ctypes
import errno
import gc
import os
import signal
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final
lazy import traceback

from totemd.errors import MachineError, OperatorError
from totemd.files.mount.calls import StoreCalls
from totemd.files.mount.lock_finder import LockFinder
from totemd.files.mount.mountpoint import (
    DEAD_MOUNT_ERRORS,
    FILES,
    GUARD_TMPFS,
    Log,
    locked,
    mounted_source,
    topmost_mount,
    unmount,
)
from totemd.files.mount.operations import Operations
from totemd.files.mount.probe import MountProbe
from totemd.files.mount.reclaim import Reclaimer
from totemd.files.mount.requests import Requests
from totemd.files.mount.threads import STOP_SIGNALS, Threads, who
from totemd.host.allocator import share_one_heap
from totemd.host.core_files import disable_core_dumps
from totemd.host.portability import system_call

STOP_S: Final = 5
"""Seconds that the FUSE server gets at shutdown to finish its requests, before it is killed."""

_SIGNALS: Final = (*STOP_SIGNALS, signal.SIGCHLD)

# From mount(2) and prctl(2).
_MS_NOSUID, _MS_NODEV, _MS_NOATIME = 2, 4, 1024
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NO_NEW_PRIVS: Final = 38


def run(directory: Path, socket: str, log: Log, ready: Callable[[], None]) -> None:
    """Mount the shared files, call `ready`, and run until SIGTERM or an unmount.

    Raise MachineError or OperatorError if mounting fails or the server process exits unexpectedly.
    """
    uid, gid = _store_owner(socket)
    share_one_heap()
    # The two processes share their pages until one writes to them, and a garbage collection writes to every object.
    gc.freeze()
    with (
        MountProbe(directory, socket) as probe,
        closing(Reclaimer(directory, log)) as reclaimer,
        closing(LockFinder(log)) as finder,
    ):
        _supervise(directory, socket, uid, gid, log, ready, probe, reclaimer, finder)


def _supervise(
    directory: Path,
    socket: str,
    uid: int,
    gid: int,
    log: Log,
    ready: Callable[[], None],
    probe: MountProbe,
    reclaimer: Reclaimer,
    finder: LockFinder,
) -> None:
    with locked(directory):
        _prepare(directory, log)
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
        device = _open_device()
        _mount(directory, device)
        mount = topmost_mount(directory)
    server = 0
    try:
        ready_reader, ready_writer = os.pipe()
        server = os.fork()
        if not server:
            os.close(ready_reader)
            _run_server(device, socket, uid, gid, ready_writer, log, reclaimer, finder)
        os.close(device)
        os.close(ready_writer)
        if not os.read(ready_reader, 1):
            raise MachineError(f"the FUSE server for {directory} failed to start: see the error above")
        log("notice", f"the shared files are mounted at {directory}")
        probe.start()
        reclaimer.start()
        finder.start("" if mount is None else mount.device)
        ready()
        while signal.sigwait(_SIGNALS) == signal.SIGCHLD:
            ended, status = os.waitpid(server, os.WNOHANG)
            if ended:
                server = 0
                if status:
                    text = f"the FUSE server for {directory} exited with status {os.waitstatus_to_exitcode(status)}"
                    raise MachineError(text)
                log("notice", f"{directory} was unmounted by another process")
                break
    finally:
        probe.stop()
        # After a manual unmount, the topmost mount may be the guard.
        if mounted_source(directory) == FILES:
            unmount(directory)
        if server:
            _stop_server(server)


def _store_owner(socket: str) -> tuple[int, int]:
    """Return the uid and gid of the totemd-files server, taken from the owner of its socket."""
    if os.geteuid() != 0:
        raise OperatorError("only root can mount the shared files; the `totemctl files` commands work without a mount")
    try:
        found = os.stat(socket)
    except OSError as error:
        raise MachineError(
            f"cannot connect to totemd-files at {socket}: {error.strerror}. Start it first: systemctl start "
            "totemd-files"
        ) from None
    return found.st_uid, found.st_gid


def _prepare(directory: Path, log: Log) -> None:
    """Create the mount point if needed, and remove any stale mount from it."""
    already_mounted = OperatorError(
        f"a file system is already mounted at {directory}: umount {directory}, or name another directory"
    )
    try:
        while True:
            try:
                os.stat(directory)
                break
            except FileNotFoundError:
                directory.mkdir(parents=True)
            except OSError as error:
                if error.errno == errno.ECONNREFUSED:
                    # The shared files are already mounted here, but their store is down.
                    raise already_mounted from None
                if error.errno not in DEAD_MOUNT_ERRORS:
                    raise
                unmount(directory)
                log("notice", f"removed a stale mount at {directory}")
        if directory.is_mount() and mounted_source(directory) != GUARD_TMPFS:
            raise already_mounted
        hidden = sorted(os.listdir(directory))
    except OSError as error:
        raise MachineError(f"cannot mount at {directory}: {error.strerror}") from error
    if hidden:
        log("warning", f"local files in {directory} are hidden while it is mounted: {', '.join(hidden[:10])}")


def _open_device() -> int:
    try:
        return os.open("/dev/fuse", os.O_RDWR | os.O_CLOEXEC)
    except OSError as error:
        raise MachineError(
            f"cannot open /dev/fuse: {error.strerror}; run `modprobe fuse` or, in a container, "
            "grant access to that device"
        ) from error


def _mount(directory: Path, device: int) -> None:
    options = f"fd={device},rootmode=40755,user_id=0,group_id=0,default_permissions,allow_other"
    flags = ctypes.c_ulong(_MS_NOSUID | _MS_NODEV | _MS_NOATIME)
    try:
        system_call("mount", FILES.encode(), os.fsencode(directory), b"fuse.totemd-files", flags, options.encode())
    except OSError as error:
        raise MachineError(f"cannot mount at {directory}: {error.strerror}") from error


def _run_server(
    device: int, socket: str, uid: int, gid: int, ready_writer: int, log: Log, reclaimer: Reclaimer, finder: LockFinder
) -> None:
    """Drop privileges and serve FUSE requests in the forked child process, then exit. This function does not return."""
    status = 1
    try:
        # Only the supervisor should receive the terminal's Ctrl-C.
        os.setpgid(0, 0)
        if uid:
            os.setgroups([])
            os.setgid(gid)
            os.setuid(uid)
        system_call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        system_call("prctl", _PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)
        disable_core_dumps()

        def began() -> None:
            os.write(ready_writer, b"1")

        operations = Operations(StoreCalls(socket), who, log, finder.find)
        operations.backend.entries.reclaim_inodes = reclaimer.request
        Threads(device, Requests(operations, began), log).run()
        status = 0
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(status)


def _stop_server(server: int) -> None:
    """Stop the FUSE server process with SIGTERM, and kill it if it does not exit in time."""
    os.kill(server, signal.SIGTERM)
    if signal.sigtimedwait({signal.SIGCHLD}, STOP_S) is None:
        os.kill(server, signal.SIGKILL)
    os.waitpid(server, 0)
