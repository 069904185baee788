"""Entry points of `totemctl`, `totemd`, `totemd-files` and `totemd-services`.

Ctrl-C stops them without a traceback at any moment, even while modules are still being imported.
"""

import gc
import signal
import sys

_CATCHES = signal.getsignal(signal.SIGINT) is signal.default_int_handler
if _CATCHES:
    # No handler for KeyboardInterrupt is in place yet.
    signal.signal(signal.SIGINT, signal.SIG_DFL)

from collections.abc import Callable  # noqa: E402

from totemd.cli.deferred import UNUSED_BY_SERVERS, defer  # noqa: E402


def totemctl() -> int:
    """Run `totemctl` and return its exit status."""
    _postpone_first_collection()
    # dataclasses imports it, but seldom uses it.
    defer("inspect")
    from totemd.cli.ctl import main

    status = _run(main)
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
    from totemd.cli.daemon import main

    return _run(main)


def totemd_files() -> int:
    """Run `totemd-files` and return its exit status."""
    from totemd.cli.files_daemon import main

    return _run(main)


def totemd_services() -> int:
    """Run `totemd-services` and return its exit status."""
    if sys.argv[1:2] == ["run"]:
        from totemd.cli.uncompiled import prefer_sources

        prefer_sources()
        defer(*UNUSED_BY_SERVERS)
    from totemd.ha.runner.command import main

    return _run(main)


def _run(main: Callable[[], int]) -> int:
    # This imports a compiled module, so it must follow `prefer_sources`.
    from totemd.presentation.terminal.command_line import EXIT_INTERRUPTED

    try:
        if _CATCHES:
            signal.signal(signal.SIGINT, signal.default_int_handler)
        return main()
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    finally:
        if _CATCHES:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
