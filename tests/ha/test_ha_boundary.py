"""An exception reaches the boundary of the service that it concerns, and goes no further."""

import pytest
import trio
from jeepney import new_method_call, new_method_return
from trio.testing import wait_all_tasks_blocked

from totemd.ha.runner.boundary import RETRY_S, contained, keep_running
from totemd.ha.runner.bus import MANAGER, Bus

pytestmark = pytest.mark.trio


async def fail(error):
    raise error


async def test_a_task_begins_anew_after_each_exception_until_it_returns(autojump_clock):
    reported, errors = [], [KeyError(), ValueError(), OSError()]

    async def task():
        async with trio.open_nursery() as outer, trio.open_nursery() as inner:
            if not reported:
                outer.start_soon(fail, errors[0])
                inner.start_soon(fail, errors[1])
            elif len(reported) == 2:
                raise errors[2]

    await keep_running(task, reported.append)
    assert (set(reported), trio.current_time()) == (set(errors), 2 * RETRY_S)


async def test_a_cancellation_passes_the_boundary(autojump_clock):
    with trio.move_on_after(1) as scope, contained(pytest.fail):
        await trio.sleep_forever()
    assert scope.cancelled_caught


async def test_a_reply_that_cannot_be_used_fails_only_its_own_call(nursery):
    bus, outcomes = Bus(pytest.fail, pytest.fail), []

    async def call(apply):
        with contained(lambda error: outcomes.append(type(error))):
            outcomes.append(await bus.call(MANAGER, "Reload", apply=apply))

    for serial, apply in enumerate((lambda body: body[1], None), 1):
        nursery.start_soon(call, apply)
        await wait_all_tasks_blocked()
        request = new_method_call(MANAGER, "Reload")
        request.header.serial = serial
        bus._dispatch(new_method_return(request, "s", ("done",)).serialise(9))
        await wait_all_tasks_blocked()
    assert outcomes == [IndexError, ("done",)]
