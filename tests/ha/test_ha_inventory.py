"""When the inventory can do without a scan or a reload, and when it cannot."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from unit_models import make_unit

from totemd.ha import host_files
from totemd.ha.core.model import Resources
from totemd.ha.runner.inventory import Inventory

pytestmark = pytest.mark.trio

UNIT = "web.service"
GUARD = ("ConditionPathExists", False, False, f"{host_files.RUN}/web.owner", 0)


@pytest.fixture
async def host(tmp_path, monkeypatch, nursery):
    """An inventory with a systemd that reads a unit's guard at once, unless it keeps the unit loaded."""
    monkeypatch.setattr(host_files, "UNITS", tmp_path)
    monkeypatch.setattr(host_files, "CLAIMS", tmp_path / "claims")
    inventory = Inventory(Mock(), pytest.fail)
    subscriber = Mock(resources=Resources((UNIT,)), revision=1, started_units=())
    host = SimpleNamespace(inventory=inventory, subscriber=subscriber, is_loaded=False, properties={}, ordered=[])

    async def describe(name, _guards):
        is_read = inventory.systemd.reload.called or not host.is_loaded
        conditions = [GUARD] if is_read and host_files.guard_path(name).exists() else []
        return make_unit(name, Conditions=conditions, **host.properties)

    async def get(_name, _interface, key):
        return host.ordered if key == "After" else []

    inventory.systemd = AsyncMock(describe=describe, get=get)
    inventory.shared_mount = AsyncMock()
    nursery.start_soon(inventory.run)
    return host


async def subscribe(host):
    host.inventory.set_unreadable(())
    host.inventory.subscribe("web", host.subscriber)
    await rescan(host)


async def rescan(host):
    with trio.fail_after(30):
        await host.inventory.rescan([UNIT])


@pytest.mark.parametrize(
    ("is_loaded", "ordered", "reloads"), [(False, ["db.service"], 0), (True, ["db.service"], 1), (False, [], 1)]
)
async def test_systemd_reloads_if_it_lacks_the_guard_or_the_stop_order(host, is_loaded, ordered, reloads):
    host.is_loaded = is_loaded
    host.ordered = ordered
    host.properties["After"] = ["db.service"]
    await subscribe(host)
    assert host.inventory.systemd.reload.call_count == reloads
    assert not host.subscriber.rescoped.call_args.args[0].problems


async def test_a_start_waits_for_a_scan_only_if_something_has_changed(host):
    await subscribe(host)
    await rescan(host)
    assert host.subscriber.rescoped.call_count == 1
    host.properties["KillMode"] = "process"
    await rescan(host)
    assert host.subscriber.rescoped.call_count == 2
    host.inventory.forget(())
    await rescan(host)
    assert host.subscriber.rescoped.call_count == 3
