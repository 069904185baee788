"""Waiting at startup until the node's address is configured, as with slow DHCP or IPv6 duplicate address detection."""

import select
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from typing import Final, Protocol

from totemd.errors import AddressAway
from totemd.host.addresses import AddressMonitor, machine_addresses, may_bind
from totemd.host.service_manager import notify_service_manager, one_line

# The wait also ends if the administrator corrects a wrong address in the configuration. The kernel sends no
# notification for that, so polling is needed.
POLL_INTERVAL_S: Final = 1.0
"""Interval for rechecking at startup whether the host has the node's configured IP address."""

# The limit lets the host finish booting. The daemon keeps waiting for the address afterwards.
BOOT_S: Final = 15.0
"""Seconds after which the daemon tells systemd that it is ready, even if the host still lacks the node's IP address."""

SEARCH_INTERVAL_S: Final = 0.1
"""Interval for reading the other nodes' replies while asking them for this node's address."""


class Search(Protocol):
    """A query that asks the other nodes whether this node's address has changed.

    It runs at startup while the host lacks the configured address. `advice` is a hint to log for the operator.
    """

    advice: str

    def poll(self) -> None: ...

    def close(self) -> None: ...


def wait_for_own_address[Found](
    find: Callable[[], tuple[str, Found]],
    tell: Callable[[str], None],
    start_search: Callable[[], Search | None] = lambda: None,
) -> Found:
    """Block, without a timeout, until this host has the node's IP address.

    - `find` is called repeatedly. It returns the address and a value of the caller's choice, such as the parsed
      configuration. This function returns that value once the address can be bound.
    - `tell` is called with progress messages.
    - `start_search` is called once if the address is missing. It asks the other nodes whether this node has been given
      a new address.
    """
    awaited = ""
    ready_at = time.monotonic() + BOOT_S
    with ExitStack() as opened:
        changes: AddressMonitor | None = None
        search: Search | None = None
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
                search = start_search()
                if search is not None:
                    opened.callback(search.close)
            if address != awaited:
                awaited = address
                has = ", ".join(machine_addresses()) or "none"
                tell(f"waiting for this node's address {address}, which no interface has yet; this host has {has}")
                if search is not None:
                    tell(search.advice)
            _wait(address, changes, search, is_late=time.monotonic() >= ready_at)
    if awaited:
        tell(f"the address {address} is now available")
    return found


def _wait(address: str, changes: AddressMonitor | None, search: Search | None, *, is_late: bool) -> None:
    status = f"STATUS={one_line(f'waiting for the address {address}')}"
    # The watchdog is also active when a running daemon loses its address and starts over.
    notify_service_manager(status, "WATCHDOG=1", *(["READY=1"] if is_late else []), wait_s=0)
    end = time.monotonic() + POLL_INTERVAL_S
    interval_s = POLL_INTERVAL_S if search is None else SEARCH_INTERVAL_S
    while time.monotonic() < end and not select.select([] if changes is None else [changes], [], [], interval_s)[0]:
        if search is not None:
            search.poll()
    if changes is not None:
        changes.forget()
