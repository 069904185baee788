"""An async client notices what the long timers of its event loop cannot: a host suspend, and a refused renewal."""

import anyio
import pytest

from lonely_files import LonelyFiles
from totemd.client import LockLost, open_files_async
from totemd.client._locks import acquisition, asynchronous, joint
from totemd.host.clock import clock

pytestmark = [pytest.mark.libraries, pytest.mark.realtime, pytest.mark.parametrize("backend", ["asyncio", "trio"])]

LEASE_S = 3600
CHECK_S = 0.02


@pytest.fixture
def socket(tmp_path, monkeypatch):
    monkeypatch.setattr(asynchronous, "CHECK_INTERVAL_S", CHECK_S)
    with LonelyFiles(tmp_path) as lonely:
        yield lonely.socket


def suspend(monkeypatch, seconds):
    """Advance the clock of the leases, but not that of the event loop."""
    for module in (acquisition, joint):
        monkeypatch.setattr(module, "clock", lambda: clock() + seconds)


@pytest.mark.parametrize("cause", ["suspend", "refusal"])
def test_a_loss_cancels_the_block_long_before_its_timer(socket, monkeypatch, backend, cause):
    async def main():
        async with open_files_async(socket) as files, files.lease(LEASE_S) as lease:
            await anyio.sleep(5 * CHECK_S)
            if cause == "suspend":
                suspend(monkeypatch, LEASE_S)
            else:
                lease.lost = "the store refused a renewal"
            await anyio.sleep(10)
            pytest.fail("the block was not cancelled")

    with pytest.raises(LockLost):
        anyio.run(main, backend=backend)


def test_a_lease_is_renewed_soon_after_a_suspend(socket, monkeypatch, backend):
    async def main():
        async with open_files_async(socket) as files, files.lease(LEASE_S) as lease:
            await anyio.sleep(5 * CHECK_S)
            suspend(monkeypatch, LEASE_S / 2)
            with anyio.fail_after(10):
                while lease.left_s < 0.9 * LEASE_S:
                    await anyio.sleep(CHECK_S)

    anyio.run(main, backend=backend)
