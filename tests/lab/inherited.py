"""Process state that pytest inherits from whoever starts it, and would pass on to the programs under test."""

import os
import signal

IGNORED_BY_PYTHON = {signal.SIGPIPE, signal.SIGXFSZ}
"""`subprocess` restores these in its children."""


def reset() -> None:
    """Stop ignoring and blocking signals, and set the usual umask.

    nohup ignores SIGHUP, and a shell's background job ignores SIGINT and SIGQUIT. A handler that does nothing keeps
    this process as safe as before, but is not inherited by the programs that it starts.
    """
    for number in signal.valid_signals() - IGNORED_BY_PYTHON:
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler if number == signal.SIGINT else lambda *_: None)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    os.umask(0o022)


def leave_process_group() -> None:
    """Give a worker that has no terminal its own process group, which cannot be orphaned while pytest runs.

    The group of a detached job can be. The kernel then sends SIGHUP and SIGCONT, which end or wake the processes that
    a test has paused. With a terminal the worker stays in its group, so that Ctrl-C reaches it.
    """
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY))
    except OSError:
        os.setpgid(0, 0)
