"""The scheduler of the sources: no condition outlives its cause, and no source holds up another."""

import threading
from collections import Counter
from math import inf

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st
from watching import Watching, watched

from totemd.errors import OperatorError
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.observation import CLEAR
from totemd.ha.runner.hazards import all_hazards
from totemd.ha.runner.sources import source as source_module
from totemd.ha.runner.sources.scheduler import GATHER_S, RETRY_S, Scheduler
from totemd.ha.runner.sources.source import Exposed, HostSource, ServiceSource
from totemd.limits import SERVICES_MAX
from totemd.ownership.states import State

NAMES = ("a", "b")


class Cause:
    """The mood is "works", "hangs", "fails" or "crashes". An examination reads the causes, and then takes a second."""

    topic = "cause"
    if_unknown = Effect.LAST_RESORT

    def __init__(self, effect=Effect.WARNS):
        self.effect = effect
        self.causes = set()
        self.mood = "works"
        self.calls = []

    def concerns(self, service):
        return service.state is not State.STOPPING

    async def find(self, services):
        self.calls.append([service.name for service in services])
        while self.mood == "hangs":
            await trio.sleep(1)
        found = {name: [Condition("cause", name, "it is so", self.effect)] for name in self.causes}
        await trio.sleep(1)
        if self.mood in ("fails", "crashes"):
            raise OSError("no disk") if self.mood == "fails" else KeyError("bug")
        return found


class OfHost(Cause, HostSource):
    async def examine(self, services):
        return await self.find(services)


class OfService(Cause, ServiceSource):
    async def examine(self, service):
        return (await self.find([service])).get(service.name, ())


def simulate(story):
    async def main():
        async with trio.open_nursery() as tasks:
            await story(tasks)
            tasks.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def ids(watching):
    return [condition.id for condition in watching.seen.conditions]


STEPS = st.one_of(
    st.tuples(st.just("toggle"), st.sampled_from(NAMES)),
    st.tuples(st.just("mood"), st.sampled_from(("works", "hangs", "fails", "crashes"))),
    st.tuples(st.sampled_from((State.STOPPED, State.RUNNING, State.STOPPING)), st.sampled_from(NAMES)),
    st.tuples(st.sampled_from(("wake", "restart")), st.none()),
    st.tuples(st.just("sleep"), st.sampled_from((0, 0.5, 1, 7, 70, 7200))),
)


@pytest.mark.parametrize("kind", ["service", "host", "in turn"])
@given(steps=st.lists(STEPS, max_size=12), last_mood=st.sampled_from(("works", "hangs", "fails")))
def test_whatever_came_before_the_conditions_follow_the_present_state(kind, steps, last_mood):
    async def story(tasks):
        scheduler = Scheduler(tasks, lambda _: None)
        if kind == "service":
            sources = {name: OfService() for name in NAMES}
            services = {name: Watching(tasks, sources[name], watched(name=name), scheduler) for name in NAMES}
        else:
            sources = dict.fromkeys(NAMES, OfHost())
            sources["a"].standbys_max = 1 if kind == "in turn" else None
            scheduler.add(sources["a"])
            services = {name: Watching(tasks, None, watched(name=name), scheduler) for name in NAMES}
        for action, argument in (*steps, ("mood", last_mood)):
            if action == "toggle":
                sources[argument].causes ^= {argument}
            elif action == "mood":
                for source in sources.values():
                    source.mood = argument
            elif action == "sleep":
                await trio.sleep(min(argument, 200) if sources["a"].mood != "works" else argument / 10)
            elif isinstance(action, State):
                services[argument].change(state=action)
                assert action is not State.STOPPING or services[argument].seen == CLEAR
            else:
                getattr(sources["a"], action)()
        await trio.sleep(15 if last_mood == "works" else sources["a"].valid_s + 2)
        for name, service in services.items():
            if service.board.service.state is State.STOPPING:
                assert service.seen == CLEAR
            elif last_mood == "works":
                assert ids(service) == [f"cause:{name}"] * (name in sources[name].causes)
            else:
                assert ids(service) == ["unwatched:cause"]
                assert service.seen.ability == "unknown"

    simulate(story)


@pytest.mark.parametrize("mood", ["hangs", "fails", "crashes"])
@pytest.mark.parametrize("effect", list(Effect))
def test_a_result_holds_for_its_time_and_its_lapse_lifts_no_bar_and_fails_no_service(mood, effect):
    async def story(tasks):
        source = OfService(effect)
        source.causes = {"web"}
        watching = Watching(tasks, source, watched())
        await trio.sleep(1.5)
        source.mood = mood
        await trio.sleep(source.valid_s - 1)
        assert ids(watching) == ["cause:web"]
        await trio.sleep(1)
        [unknown] = watching.seen.conditions
        assert unknown.id == "unwatched:cause"
        assert unknown.effect is (Effect.BARS if effect is Effect.BARS else Effect.LAST_RESORT)
        assert watching.changes == 2
        assert bool(watching.complaints) == (mood != "hangs")

    simulate(story)


@pytest.mark.parametrize("kind", [OfHost, OfService])
def test_a_source_that_cannot_tell_whether_it_is_concerned_examines_the_service(kind):
    async def story(tasks):
        source = kind()
        source.causes = {"web"}
        source.concerns = lambda service: service.unit_states["none.service"]
        watching = Watching(tasks, source, watched())
        await source.wait_for_look()
        assert ids(watching) == ["cause:web"]
        assert watching.complaints

    simulate(story)


def test_a_report_waits_for_the_first_result_only_so_long():
    async def story(tasks):
        source = OfHost()
        source.awaited_s = 10
        source.mood = "hangs"
        watching = Watching(tasks, source, watched())
        await trio.sleep(9.9)
        assert watching.seen.is_pending
        await trio.sleep(0.2)
        assert not watching.seen.is_pending
        assert (watching.seen.ability, watching.seen.bar) == ("unknown", None)

    simulate(story)


@pytest.mark.parametrize("kind", [OfHost, OfService])
def test_a_look_that_began_before_a_change_does_not_answer_for_it(kind):
    async def story(tasks):
        source = kind()
        source.causes = {"web"}
        watching = Watching(tasks, source, watched())
        Watching(tasks, None, watched(name="other"), watching.scheduler)
        await trio.sleep(0.5)
        source.causes = set()
        watching.change(state=State.STOPPING)
        watching.change(state=State.STOPPED)
        await trio.sleep(0.7)
        assert watching.changes == 0
        source.causes = {"web"}
        await source.wait_for_look()
        assert ids(watching) == ["cause:web"]
        assert trio.current_time() < 3.5

    simulate(story)


def test_a_burst_of_wake_ups_causes_few_examinations_of_the_host():
    class Quick(OfHost):
        async def examine(self, services):
            self.calls.append(trio.current_time())
            return {}

    async def story(tasks):
        source = Quick()
        scheduler = Scheduler(tasks, pytest.fail)
        scheduler.add(source)
        Watching(tasks, None, watched(), scheduler)
        await trio.sleep(1)
        source.calls.clear()
        for _ in range(20):
            source.wake()
            await trio.sleep(GATHER_S / 50)
        await trio.sleep(1)
        assert source.calls == pytest.approx([1, 1 + GATHER_S])

    simulate(story)


@pytest.mark.parametrize("standbys_max", [None, 200])
def test_a_thousand_services_cost_a_host_wide_source_few_calls_and_two_tasks(standbys_max):
    async def story(tasks):
        source = OfHost()
        source.standbys_max = standbys_max
        scheduler = Scheduler(tasks, pytest.fail)
        scheduler.add(source)
        services = []
        for number in range(SERVICES_MAX):
            state = State.RUNNING if number < 10 else State.STOPPED
            services.append(Watching(tasks, None, watched(name=str(number), state=state), scheduler))
            await trio.sleep(GATHER_S / 50)
        await trio.sleep(3)
        assert len(source.calls) <= 3
        assert len(tasks.child_tasks) == 1
        source.calls.clear()
        await trio.sleep(2 * source.valid_s)
        turns = Counter(name for call in source.calls for name in call)
        assert turns["0"] == len(source.calls) <= 24
        assert len(turns) == SERVICES_MAX
        assert max(map(len, source.calls)) == (210 if standbys_max else SERVICES_MAX)
        assert not any(service.changes for service in services)

    simulate(story)


class Clocked(ServiceSource):
    """Finds one condition at once, or raises `error`."""

    topic = "clock"

    def __init__(self, **settings):
        self.error = None
        self.times = []
        vars(self).update(settings)

    async def examine(self, service):
        self.times.append(trio.current_time())
        if self.error:
            raise self.error
        return [Condition("cause", service.name, "it is so")]


@pytest.mark.parametrize(
    ("settings", "times"),
    [
        ({}, [0, 5, 7, 12]),
        ({"follows_changes": False}, [0, 5, 10]),
        ({"interval_s": inf}, [0, 7]),
        ({"interval_s": 7200, "error": OSError()}, [RETRY_S * count for count in range(14)]),
    ],
)
def test_a_source_runs_after_its_pause_after_a_change_and_soon_after_a_failure(settings, times):
    async def story(tasks):
        source = Clocked(**settings)
        watching = Watching(tasks, source, watched())
        await trio.sleep(3)
        watching.change()
        await trio.sleep(4)
        if not source.error:
            watching.change(state=State.RUNNING)
        await trio.sleep(6.5)
        watching.board.close()
        watching.change(state=State.STARTING)
        source.wake()
        source.restart()
        await source.wait_for_look()
        assert trio.current_time() == 13.5
        await trio.sleep(7200)
        assert source.times == times
        assert (watching.seen, watching.changes) == (CLEAR, 0 if source.error else 1)

    simulate(story)


@pytest.mark.parametrize("error", [OSError("no disk"), MemoryError(), OperatorError("no agent"), KeyError("bug")])
def test_a_result_without_a_pause_holds_for_hours_and_lapses_each_time_that_a_look_fails(error):
    async def story(tasks):
        source = Clocked(interval_s=inf)
        watching = Watching(tasks, source, watched())
        for _ in range(2):
            await trio.sleep(5 * 3600)
            source.error = error
            source.wake()
            await trio.sleep(59.5)
            assert ids(watching) == ["cause:web"]
            await trio.sleep(1)
            [unknown] = watching.seen.conditions
            assert (unknown.id, unknown.effect, unknown.is_certain) == ("unwatched:clock", Effect.WARNS, False)
            assert unknown.evidence.endswith(str(error) or "MemoryError")
            source.error = None
        assert {"Traceback" in complaint for complaint in watching.complaints} == {isinstance(error, KeyError)}

    simulate(story)


def test_the_caller_of_show_is_not_told_of_its_own_change_but_of_each_later_one():
    async def story(tasks):
        source = OfService()
        source.awaited_s = 10
        source.causes = {"web"}
        watching = Watching(tasks, source, watched())
        assert (watching.seen.is_pending, watching.changes) == (True, 0)
        await source.wait_for_look()
        assert (ids(watching), watching.changes) == (["cause:web"], 1)
        source.restart()
        assert (watching.seen.is_pending, watching.changes) == (True, 2)
        await trio.sleep(1.5)
        watching.change(state=State.STOPPING)
        assert (watching.seen, watching.changes) == (CLEAR, 3)
        calls = len(source.calls)
        await trio.sleep(7200)
        assert len(source.calls) == calls

    simulate(story)


def test_a_wait_for_a_look_ends_with_the_service_or_with_the_time_of_a_result():
    async def story(tasks):
        source = OfService()
        source.mood = "hangs"
        watching = Watching(tasks, source, watched())
        await source.wait_for_look()
        assert trio.current_time() == source.valid_s
        async with trio.open_nursery() as callers:
            for _ in range(2):
                callers.start_soon(source.wait_for_look)
            await trio.sleep(1)
            watching.board.close()
        assert trio.current_time() == source.valid_s + 1

    simulate(story)


def test_a_new_service_is_examined_by_itself_and_the_standbys_in_turn():
    async def story(tasks):
        source = OfHost()
        source.standbys_max = 1
        scheduler = Scheduler(tasks, pytest.fail)
        scheduler.add(source)
        for name, state in (("a", State.RUNNING), ("b", State.STOPPED)):
            Watching(tasks, None, watched(name=name, state=state), scheduler)
        await trio.sleep(2)
        Watching(tasks, None, watched(name="c", state=State.UNKNOWN), scheduler)
        await trio.sleep(3.9)
        assert source.calls == [["a", "b"], ["c"]]
        await trio.sleep(13)
        assert source.calls[2:] == [["a", "b"], ["a", "c"], ["a", "b"]]

    simulate(story)


def test_each_service_gets_its_own_instance_of_a_class_of_source():
    async def story(tasks):
        scheduler = Scheduler(tasks, pytest.fail)
        scheduler.add(Clocked)
        services = [Watching(tasks, None, watched(name=name), scheduler) for name in NAMES]
        await trio.sleep(1)
        assert list(map(ids, services)) == [["cause:a"], ["cause:b"]]

    simulate(story)


def test_only_a_change_of_the_exposure_is_told():
    told = []
    exposed = Exposed(lambda: told.append(exposed.exposure.memory_mib))
    for memory_mib in (0, 5, 5, 3):
        exposed.update(memory_mib=memory_mib)
    assert told == [5, 3]


def test_hung_disks_take_no_thread_from_another_source(monkeypatch):
    class Hanging(ServiceSource):
        topic = "hanging"

        async def examine(self, service):
            await self.in_thread(repaired.wait)
            return ()

    class Working(Hanging):
        async def examine(self, service):
            return await self.in_thread(lambda: [Condition("cause", "web", "it is so")])

    async def main():
        trio.to_thread.current_default_thread_limiter().total_tokens = 2
        async with trio.open_nursery() as tasks:
            for _ in range(3):
                Watching(tasks, Hanging(), watched())
            await trio.testing.wait_all_tasks_blocked()
            watching = Watching(tasks, Working(), watched())
            with trio.fail_after(30):
                await watching.source.wait_for_look()
            assert ids(watching) == ["cause:web"]
            tasks.cancel_scope.cancel()

    monkeypatch.setattr(source_module, "THREADS_MAX", 2)
    repaired = threading.Event()
    try:
        trio.run(main)
    finally:
        repaired.set()


def test_each_hazard_has_its_own_topic_and_is_renewed_before_it_expires():
    hazards = all_hazards()
    assert len({hazard.topic for hazard in hazards}) == len(hazards) > 1
    for hazard in hazards:
        assert 2 * hazard.interval_s <= hazard.valid_s
