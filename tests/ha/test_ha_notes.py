"""Events and warnings outlast a daemon that is away, and a runner that crashes."""

from contextlib import asynccontextmanager
from types import SimpleNamespace as Stub

import pytest
import trio

from totemd.client.errors import ConnectionLost
from totemd.ha import host_files
from totemd.ha.core.model.conditions import Condition
from totemd.ha.runner import notes
from totemd.ha.runner.notes import Notes, StoredWarnings

pytestmark = pytest.mark.trio


@pytest.fixture(autouse=True)
def daemon(tmp_path, monkeypatch):
    daemon = Stub(room=0, texts=[])

    async def call(request):
        if not daemon.room:
            raise ConnectionLost("the daemon has ended")
        daemon.room -= 1
        daemon.texts.append(request.arguments["text"])

    @asynccontextmanager
    async def open_client(name):
        yield Stub(call=call)

    monkeypatch.setattr(notes, "open_client", open_client)
    monkeypatch.setattr(host_files, "UNSENT_NOTES", tmp_path / "unsent-notes")
    monkeypatch.setattr(host_files, "WARNINGS", tmp_path / "warnings")
    return daemon


@pytest.mark.parametrize("room", range(4))
async def test_each_event_reaches_the_history_once_and_in_order(autojump_clock, nursery, daemon, room):
    first = Notes()
    daemon.room = room
    for text in "ab":
        first.add("service_stopped", text, "web")
    await first.send()
    first.add("service_stopped", "c", "db")
    with host_files.UNSENT_NOTES.open("a") as file:
        file.write('3\n["half a li')
    nursery.start_soon(Notes().run)
    await trio.sleep(10)
    daemon.room = 10
    await trio.sleep(10)
    await Notes().send()
    assert daemon.texts == list("abc")


async def test_a_later_runner_finds_each_services_warnings(nursery):
    complaints = []
    late, stray = Condition("late-stop", "7", "check its data"), Condition("stray", "db", "a copy")
    first = StoredWarnings(complaints.append)
    nursery.start_soon(first.run)
    for name, conditions in (("web", (stray,)), ("db", (late, stray)), ("web", (late,))):
        first.set(name, conditions)
    with trio.fail_after(30):
        while not (later := StoredWarnings(complaints.append)).get("web"):
            await trio.sleep(0.01)
    assert (later.get("web"), later.get("db"), later.get("other"), complaints) == ((late,), (late, stray), (), [])
    host_files.WARNINGS.write_text("damaged")
    assert (StoredWarnings(complaints.append).get("web"), len(complaints)) == ((), 1)
