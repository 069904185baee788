"""Parser and help of `totemctl lock`."""

import argparse

from totemd.cli.command_line import time_up_to


def add_lock(lock: argparse.ArgumentParser) -> None:
    """Add the arguments of `totemctl lock`."""
    add_lock_options(lock, default=True)
    lock.add_argument("name", metavar="NAME", help="the lock's name; must begin with USER/ unless you are root")
    lock.add_argument(
        "command", metavar="-- COMMAND ...", nargs=argparse.REMAINDER, help="the command to run while holding the lock"
    )


def add_lock_options(lock: argparse.ArgumentParser, *, default: bool) -> None:
    """Add --lease, --wait and --pid-namespace to a parser for `totemctl lock`.

    These options may also follow the lock's name. Pass `default=False` when parsing them there, so that defaults do not
    overwrite values given earlier.
    """
    lock.add_argument(
        "--lease",
        metavar="SECONDS",
        type=time_up_to(3600, 1),
        default=20.0 if default else argparse.SUPPRESS,
        help="how long after its holder fails the lock is released (default: 20)",
    )
    lock.add_argument(
        "--wait",
        metavar="SECONDS",
        type=time_up_to(10**9),
        default=0.0 if default else argparse.SUPPRESS,
        help="how long to wait for the lock (default: 0)",
    )
    lock.add_argument(
        "--pid-namespace",
        action="store_true",
        default=False if default else argparse.SUPPRESS,
        help="run the command in its own PID namespace, which the kernel kills even if all of totemctl's processes "
        "are killed together (needs root)",
    )
