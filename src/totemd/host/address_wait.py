"""A daemon that is started before its address is there: by DHCP that takes its time, or while the machine still finds
out whether another one has the IPv6 address.
"""

import select
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from typing import Final, TypeVar

from totemd.errors import AddressAway
from totemd.host.addresses import AddressMonitor, machine_addresses, may_bind
from totemd.host.service_manager import notify_service_manager, one_line

LOOK_S: Final = 1.0
"""How often everything is looked at again if the kernel tells of no change: the file may have been corrected."""

BOOT_S: Final = 15.0
"""How long the service manager is kept waiting. Then the daemon reports that it has started, so that the host finishes
booting, and goes on waiting."""

Found = TypeVar("Found")


def once_at_home(find: Callable[[], tuple[str, Found]], tell: Callable[[str], None]) -> Found:
    """What `find` gives along with this node's numeric address, once this machine has that address: however long that
    takes, and looking again meanwhile. `tell` is told what is waited for."""
    awaited = ""
    ready_at = time.monotonic() + BOOT_S
    with ExitStack() as opened:
        changes: AddressMonitor | None = None
        while True:
            try:
                address, found = find()
            except AddressAway as error:
                address = error.address
            else:
                if may_bind(address):
                    break
            if not awaited:
                with suppress(OSError):
                    changes = opened.enter_context(closing(AddressMonitor()))
            if address != awaited:
                awaited = address
                has = ", ".join(machine_addresses()) or "none"
                tell(f"waiting for this node's address {address}, which no interface has yet; this machine has {has}")
            _wait(address, changes, is_late=time.monotonic() >= ready_at)
    if awaited:
        tell(f"the address {address} is there")
    return found


def _wait(address: str, changes: AddressMonitor | None, *, is_late: bool) -> None:
    status = f"STATUS={one_line(f'waiting for the address {address}')}"
    # The watchdog also runs when a daemon that has served loses its address and starts over.
    notify_service_manager(status, "WATCHDOG=1", *(["READY=1"] if is_late else []), wait_s=0)
    select.select([] if changes is None else [changes], [], [], LOOK_S)
    if changes is not None:
        changes.forget()
