"""No bug in a source ends the runner, or makes a service look better than is known."""

import pytest
import trio
from test_ha_sources import OfHost, OfService, ids, simulate
from watching import Watching, watched

from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.observation import CLEAR
from totemd.ha.runner.sources.scheduler import Scheduler


def crash(*_):
    raise KeyError("bug")


@pytest.mark.parametrize("kind", [OfHost, OfService])
@pytest.mark.parametrize("method", ["pause_s", "first_result", "lapse"])
@pytest.mark.parametrize("bug", [crash, lambda *_: None])
def test_a_source_goes_on_despite_a_bug_in_any_of_its_methods(kind, method, bug):
    async def story(tasks):
        source = kind(Effect.BARS)
        source.causes = {"web"}
        setattr(source, method, bug)
        watching = Watching(tasks, source, watched())
        assert watching.seen.is_absent == (method != "first_result")
        await trio.sleep(2)
        assert ids(watching) == ["cause:web"]
        source.mood = "hangs"
        await trio.sleep(2 * source.valid_s)
        assert watching.seen.bar.id == "unwatched:cause"
        assert watching.seen.is_absent == (method != "lapse")
        source.mood = "works"
        source.causes = set()
        await trio.sleep(10)
        assert watching.seen == CLEAR
        assert watching.complaints

    simulate(story)


@pytest.mark.parametrize("result", ["a text", [None], Condition("cause", "web", "it is not in a list")])
def test_a_malformed_result_is_a_failed_examination(result):
    class Careless(OfService):
        async def examine(self, service):
            return result

    async def story(tasks):
        watching = Watching(tasks, Careless(), watched())
        await trio.sleep(Careless.valid_s + 1)
        assert ids(watching) == ["unwatched:cause"]

    simulate(story)


@pytest.mark.parametrize("kind", [OfHost, OfService])
def test_a_source_that_cannot_be_created_leaves_its_topic_unwatched(kind):
    class Stillborn(kind):
        __init__ = crash

    async def story(tasks):
        scheduler = Scheduler(tasks, lambda _: None)
        scheduler.add(Stillborn)
        watching = Watching(tasks, None, watched(), scheduler)
        await trio.sleep(Stillborn.valid_s + 1)
        assert (ids(watching), watching.seen.ability) == (["unwatched:cause"], "unknown")

    simulate(story)


def test_a_bug_in_a_repair_is_only_logged():
    async def story(tasks):
        async def repair():
            crash()

        source = OfService()
        watching = Watching(tasks, source, watched())
        source.schedule.start_soon(repair)
        await source.wait_for_look()
        assert len(watching.complaints) == 1

    simulate(story)
