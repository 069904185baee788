"""How the results of a standby's probes age, and what replaces them."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
import trio
from watching import Watching, watched

from totemd.ha.core.model.observation import CLEAR, maybe_present, present, unable
from totemd.ha.runner.watches import payloads
from totemd.ha.runner.watches.payloads import PROBE_S, PROBE_VALID_S, REPROBE_S, Payloads
from totemd.ownership.states import State
from totemd.record import replace

pytestmark = pytest.mark.trio

NO_ANSWER = maybe_present("no answer")


@pytest.fixture
async def standby(monkeypatch, nursery):
    """`await standby.after(seconds, *results)` probes for that long. A result may be an error, or None to hang."""
    service = watched("ha-ocf@a.service")
    monkeypatch.setattr(payloads, "clock", trio.current_time)
    parts = Payloads(MagicMock(), lambda: None)
    parts.follow(service.scope)
    answers = [None]

    async def probe(*_, adopts):
        while answers[0] is None:
            await trio.sleep(REPROBE_S)
        if isinstance(answers[0], Exception):
            raise answers[0]
        return dict(enumerate(answers))

    async def after(seconds, *results):
        answers[:] = results
        await trio.sleep(seconds)
        return watching.seen

    monkeypatch.setattr(payloads.drivers, "probe", probe)
    watching = Watching(nursery, parts, service)
    return SimpleNamespace(after=after, parts=parts, watching=watching)


@pytest.mark.parametrize("fault", [None, OSError("no memory")])
@pytest.mark.parametrize("last", [CLEAR, NO_ANSWER])
async def test_a_result_that_is_not_renewed_becomes_unknown(autojump_clock, standby, fault, last):
    assert (await standby.after(1, fault)).suggests_copy
    assert await standby.after(REPROBE_S, last) == last
    assert await standby.after(PROBE_VALID_S - 2, fault) == last
    seen = await standby.after(2, fault)
    assert seen != last
    assert seen.bar
    assert seen.suggests_copy == last.suggests_copy
    assert await standby.after(2 * PROBE_VALID_S, CLEAR) == CLEAR


async def test_a_new_time_in_the_output_is_no_change(autojump_clock, standby):
    first = await standby.after(1, unable("12:00:01 status 5"))
    assert await standby.after(REPROBE_S, unable("12:00:06 status 5")) == first
    assert await standby.after(REPROBE_S, unable("12:00:11 status 6")) != first


@pytest.mark.parametrize("other", [CLEAR, NO_ANSWER])
async def test_a_found_payload_counts_at_once_and_its_stop_says_nothing_about_another(autojump_clock, standby, other):
    assert (await standby.after(PROBE_S, present("a"), other)).suggests_copy
    standby.parts.note_stopped()
    assert standby.watching.seen == other
    standby.parts.note_started()
    standby.watching.change(state=State.STARTING)
    standby.parts.note_stopped()
    standby.watching.change(state=State.STOPPED)
    assert standby.watching.seen == CLEAR


@pytest.mark.parametrize(("result", "pause_s"), [(unable("not installed"), PROBE_S), (NO_ANSWER, REPROBE_S)])
async def test_only_a_lasting_obstacle_is_probed_less_often(autojump_clock, standby, result, pause_s):
    await standby.after(1000, result)
    changes = 0
    for second in range(120):
        before = standby.watching.seen
        changes += await standby.after(1, replace(result, evidence="x" * (second + 1))) != before
    assert changes == pytest.approx(120 / pause_s, abs=1)
