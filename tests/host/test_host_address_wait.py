"""Starting before the host has the node's address."""

import pytest

from totemd.errors import AddressAway, ConfigError
from totemd.host import address_wait
from totemd.host.address_wait import wait_for_own_address
from totemd.host.addresses import may_bind

pytestmark = pytest.mark.realtime


def test_addresses_of_this_machine() -> None:
    assert may_bind("127.0.0.1")
    assert not may_bind("198.51.100.1")


def test_waits_until_the_address_is_there(monkeypatch: pytest.MonkeyPatch) -> None:
    """The address may change during the wait, if someone corrects the configuration file."""
    monkeypatch.setattr(address_wait, "POLL_INTERVAL_S", 0.01)
    looks = iter(("198.51.100.1", "198.51.100.1", None, "127.0.0.1"))
    told: list[str] = []

    def find() -> tuple[str, str]:
        address = next(looks)
        if address is None:
            raise AddressAway(ConfigError("no interface has it"), "198.51.100.2")
        return address, f"found {address}"

    assert wait_for_own_address(find, told.append) == "found 127.0.0.1"
    assert [text.partition(", ")[0] for text in told] == [
        "waiting for this node's address 198.51.100.1",
        "waiting for this node's address 198.51.100.2",
        "the address 127.0.0.1 is now available",
    ]


def test_an_available_address_is_not_logged() -> None:
    assert wait_for_own_address(lambda: ("127.0.0.1", 7), pytest.fail) == 7


def test_the_service_manager_is_not_kept_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(address_wait, "POLL_INTERVAL_S", 0.01)
    notices: list[tuple[str, ...]] = []
    monkeypatch.setattr(address_wait, "notify_service_manager", lambda *words, wait_s: notices.append(words))
    for boot_s in (3600.0, 0.0):
        monkeypatch.setattr(address_wait, "BOOT_S", boot_s)
        looks = iter((("198.51.100.1", 0), ("127.0.0.1", 0)))
        wait_for_own_address(looks.__next__, lambda text: None)
    status = "STATUS=waiting for the address 198.51.100.1"
    assert notices == [(status, "WATCHDOG=1"), (status, "WATCHDOG=1", "READY=1")]
