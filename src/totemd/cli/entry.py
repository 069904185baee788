"""Entry points of `totemctl`, `totemd`, `totemd-files` and `totemd-services`.

`python -m` with a command's module comes here too, so that it runs like the installed command.
Ctrl-C stops them without a traceback at any moment, even while modules are still being imported.
"""

import gc
import signal
import sys
lazy from collections.abc import Callable

# Nothing may be imported before the signal is set, and no compiled module before `prefer_sources`.
lazy from totemd.cli import ctl, daemon, files_daemon
lazy from totemd.cli.annotations import free_annotations
lazy from totemd.cli.deferred import ARCHIVE_FORMATS, UNUSED_BY_SERVERS, defer
lazy from totemd.cli.uncompiled import prefer_sources
lazy from totemd.ha.runner import command as runner_command
lazy from totemd.presentation.terminal.command_line import EXIT_INTERRUPTED

_CATCHES = signal.getsignal(signal.SIGINT) is signal.default_int_handler
if _CATCHES:
    # No handler for KeyboardInterrupt is in place yet.
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def totemctl() -> int:
    """Run `totemctl` and return its exit status."""
    _postpone_first_collection()
    defer(*ARCHIVE_FORMATS)
    status = _run(ctl.main)
    # This spares the collections at exit.
    gc.freeze()
    return status


def _postpone_first_collection() -> None:
    """Imports create many objects but little garbage. A short command then ends without any collection."""
    usual = gc.get_threshold()

    def restore(phase: str, info: object) -> None:
        gc.set_threshold(*usual)
        gc.callbacks.remove(restore)

    gc.set_threshold(200_000)
    gc.callbacks.append(restore)


def totemd() -> int:
    """Run `totemd` and return its exit status."""
    free_annotations()
    return _run(daemon.main)


def totemd_files() -> int:
    """Run `totemd-files` and return its exit status."""
    free_annotations()
    return _run(files_daemon.main)


def totemd_services() -> int:
    """Run `totemd-services` and return its exit status."""
    if sys.argv[1:2] == ["run"]:
        free_annotations()
        prefer_sources()
        defer(*UNUSED_BY_SERVERS)
    return _run(runner_command.main)


def _run(main: Callable[[], int]) -> int:
    try:
        if _CATCHES:
            signal.signal(signal.SIGINT, signal.default_int_handler)
        return main()
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    finally:
        if _CATCHES:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
