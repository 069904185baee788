"""`totemd-files serve`: set up the store, and run it until a signal ends it."""

import argparse
import gc
import os
import signal
import sys
from collections.abc import Callable
from functools import partial
from typing import cast

import trio

from totemd import __version__
from totemd.cli.files.store_hooks import HOOKS
from totemd.daemon.clock import Clock
from totemd.errors import MachineError
from totemd.files import exposed_ring
from totemd.files.core.round import REASONS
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
lazy from totemd.diagnosis.store_startup import store_fault


def serve(arguments: argparse.Namespace, log: Callable[[str, str], None]) -> int:
    """Run the store and return its exit status. `log` takes a severity and a text."""
    disable_core_dumps()
    enable_fatal_traceback()
    os.umask(0o077)
    # The data is not locked: it may take gigabytes, and the unit forbids swapping.
    prepare_for_shortage(partial(log, "warning"), arguments.run_dir, code_only=True)
    try:
        disk = Disk(arguments.state_dir / "files.sqlite", os.urandom(16))
    except MachineError as error:
        fault = store_fault(arguments.state_dir, error)
        text, remedy = (fault.sentence, fault.remedy) if fault else (str(error), "")
        note_start_error(arguments.run_dir, text, remedy)
        raise MachineError(f"{text}. To do: {remedy}" if remedy else text) from error
    clear_start_error(arguments.run_dir)
    note_start(arguments.run_dir)
    disk.preallocate_journal()
    store = FileStore(disk, arguments.socket, log, founds=arguments.init)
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
    reason = "apart" if store.replica is None else store.replica.reason
    state = store.state
    return f"{REASONS.get(reason, 'writable')}; {len(state.copies)} replicas, {state.tree.count} entries"
