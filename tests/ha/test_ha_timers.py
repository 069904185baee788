"""How the stamps of persistent timers travel between a host and the shared files."""

import time

import pytest
import trio

from totemd.documents import encode
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.model.timer_stamps import AHEAD_MAX_US, STAMPS, Stamp, Stamps
from totemd.ha.runner.activation import timers

pytestmark = pytest.mark.trio


def stamp(at_us):
    return Stamp("a", "a.timer", at_us)


class Store:
    def __init__(self, at_us):
        self.version = 0
        self.shared = timers.SharedStamps(self.write)
        self.write(STAMPS, encode(Stamps((stamp(at_us),))), 0, lambda *_: None)

    def write(self, path, data, if_version, done):
        assert if_version == self.version
        self.version += 1
        self.shared.observe({f"{DEFINITIONS}/a": (1, b""), path: (self.version, data)})
        done(self.version, 0)

    @property
    def latest(self):
        return self.shared.stored.latest("a", "a.timer")


@pytest.mark.parametrize("is_owner", [False, True])
async def test_only_the_owner_replaces_a_stamp_that_is_far_ahead_of_its_clock(nursery, autojump_clock, is_owner):
    ahead_us = time.time_ns() // 1000 + 2 * AHEAD_MAX_US
    store = Store(ahead_us)
    nursery.start_soon(store.shared.run)
    store.shared.offer(stamp(5), is_owner=is_owner)
    await trio.sleep(0.1)
    assert store.latest == (5 if is_owner else ahead_us)


async def test_a_frequent_timer_costs_few_writes_and_a_move_takes_its_last_stamp(nursery, autojump_clock):
    store = Store(0)
    nursery.start_soon(store.shared.run)
    for second in range(1, 106):
        store.shared.offer(stamp(second), is_owner=True)
        await trio.sleep(1)
        assert store.latest >= second - timers.PACE_S
    assert store.version < 20
    with trio.fail_after(0.1):
        await store.shared.flush("a")
    assert store.latest == 105


async def test_systemd_gets_no_stamp_from_the_future(tmp_path, monkeypatch):
    monkeypatch.setattr(timers, "DIRECTORY", tmp_path)
    began = time.time()
    store = Store(int((began + 600) * 1e6))
    await timers.Timers("a", None, store.shared, print)._reset("a.timer")
    assert began - 1 <= (tmp_path / "stamp-a.timer").stat().st_mtime <= time.time()
