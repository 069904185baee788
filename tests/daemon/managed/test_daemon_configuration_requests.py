"""Client requests on the replicated configuration change only the version that the client was shown."""

import threading
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
import trio.testing

from totemd.daemon.managed.configuration_effects import ParseText
from totemd.daemon.managed.configuration_files import FileState
from totemd.daemon.managed.configuration_requests import ConfigurationFront
from totemd.errors import ServiceError
from totemd.managed.change import Change
from totemd.services.changes.api import Outcome

pytestmark = pytest.mark.realtime

WAIT_S = 10.0
TEXT = "totem {{\n    version: 2\n    config_version: {0}\n}}\n"


def version(number: int) -> Change:
    return Change(bytes([number] * 16), "edit", number - 1, number, TEXT.format(number))


class Changes:
    """A fake configuration history: version 3 is active and has superseded version 2."""

    def __init__(self) -> None:
        self.now = version(3)

    def current(self) -> Change:
        return self.now

    active = current

    def history(self) -> list[object]:
        return [SimpleNamespace(version=2, outcome="superseded", text=TEXT.format(2))]


class Proposer:
    """A fake proposer that, like the real one, retries on top of the newly active version."""

    def __init__(self, changes: Changes) -> None:
        self._changes = changes
        self.proposed: list[str] = []

    async def propose(self, kind: str, compose: Any, **_: object) -> Outcome:
        self.proposed.append(compose(self._changes.now))
        self._changes.now = version(4)
        self.proposed.append(compose(self._changes.now))
        raise AssertionError("proposed again")


def new_front(changes: Changes, proposer: Proposer, parse: ParseText) -> ConfigurationFront:
    node = SimpleNamespace(set_time=lambda now: None)
    return ConfigurationFront(
        cast(Any, node),
        cast(Any, changes),
        cast(Any, proposer),
        lambda: FileState("", edited=False, problem=""),
        parse,
        lambda: None,
        cast(Any, None),
    )


@pytest.mark.trio
async def test_rollback_does_not_undo_a_concurrent_commit(nursery: trio.Nursery) -> None:
    changes = Changes()
    proposer = Proposer(changes)
    front = new_front(changes, proposer, lambda text: None)
    await front.run(nursery)
    results: list[object] = []
    answered = trio.Event()

    def done(result: object) -> None:
        results.append(result)
        answered.set()

    front.roll_back(None, "somebody", done)
    await answered.wait()
    assert proposer.proposed == [TEXT.format(2)]
    (result,) = results
    assert isinstance(result, ServiceError)
    assert "the change is based on version 3 but the current version is 4" in str(result)


@pytest.mark.trio
async def test_slow_name_resolution_leaves_threads_for_disk_io(nursery: trio.Nursery) -> None:
    resolved = threading.Event()
    changes = Changes()

    def parse(text: str) -> None:
        resolved.wait(WAIT_S)

    front = new_front(changes, Proposer(changes), parse)
    await front.run(nursery)
    for _ in range(100):
        front.validate(TEXT.format(4), lambda result: None)
    await trio.testing.wait_all_tasks_blocked()
    try:
        with trio.fail_after(WAIT_S / 2):
            await trio.to_thread.run_sync(int)
    finally:
        resolved.set()
        nursery.cancel_scope.cancel()
