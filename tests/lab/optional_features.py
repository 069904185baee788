"""Names that CPython builds for Linux may lack, and a Python that lacks all of them."""

import re
from collections.abc import Iterator
from importlib import import_module
from types import ModuleType

OPTIONAL = {
    "os": (
        r"memfd_create|MFD_.*|p(read|write)v|RWF_.*|eventfd.*|EFD_.*|pidfd_open|P_PIDFD|PIDFD_.*|timerfd_.*|TFD_.*"
        r"|copy_file_range|splice|SPLICE_.*|getrandom|GRND_.*|setns|unshare|CLONE_.*|.*xattr|XATTR_.*"
        r"|posix_fa(llocate|dvise)|POSIX_FADV_.*|O_(DIRECT|PATH|TMPFILE|NOATIME)|SEEK_(DATA|HOLE)|sched_.*|SCHED_.*"
    ),
    "fcntl": r"F_(ADD|GET)_SEALS|F_SEAL_.*|F_OFD_.*|F_[GS]ETPIPE_SZ|FICLONE.*",
    "mmap": r"MADV_.*|MAP_(POPULATE|STACK)",
    "resource": r"RUSAGE_THREAD|prlimit",
    "select": r"EPOLLEXCLUSIVE",
    "signal": r"pidfd_send_signal",
    "socket": (
        r"SO_(REUSEPORT|INCOMING_.*|BINDTOIFINDEX|MARK|(RCV|SND)BUFFORCE)|TCP_(USER_TIMEOUT|NOTSENT_LOWAT|FASTOPEN.*)"
        r"|IP(V6)?_(RECVERR|FREEBIND|MULTICAST_ALL|PKTINFO|BIND_ADDRESS_NO_PORT)|UDP_.*"
    ),
    "time": r"CLOCK_(BOOTTIME|TAI|MONOTONIC_RAW)",
}
"""Patterns by module. All else that totemd uses is in POSIX or in every build for Linux, like epoll and SO_PEERCRED."""


def is_optional(module: str, name: str) -> bool:
    return module in OPTIONAL and re.fullmatch(OPTIONAL[module], name) is not None


def present() -> Iterator[tuple[ModuleType, str]]:
    """Yield each optional name that this Python has, with its module."""
    for module in map(import_module, OPTIONAL):
        yield from ((module, name) for name in dir(module) if is_optional(module.__name__, name))


def remove_all() -> None:
    """Permanently remove all optional names from this process."""
    for module, name in list(present()):
        delattr(module, name)
        if name in getattr(module, "__all__", ()):
            module.__all__.remove(name)
