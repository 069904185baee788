"""Periodic tasks wake at common moments."""

from itertools import pairwise

import pytest
import trio
import trio.testing

from totemd.host.ticks import next_tick


@pytest.mark.trio
@pytest.mark.parametrize("period_s", [0.01, 1 / 3, 2.0])
async def test_ticks_are_one_period_apart(autojump_clock: trio.testing.MockClock, period_s: float) -> None:
    await trio.sleep(0.7 * period_s)
    ticks = []
    for _ in range(200):
        await trio.sleep_until(next_tick(period_s))
        ticks.append(trio.current_time())
    assert ticks[0] == pytest.approx(period_s)
    assert [later - earlier for earlier, later in pairwise(ticks)] == pytest.approx([period_s] * 199)
