"""Every recorded change is counted in the event history, in a bounded number of events."""

import json
import re

import trio
from trio.testing import MockClock

from totemd.files.store.audit import (
    ADMINISTRATIVE_BURST_EVENTS,
    BURST_EVENTS,
    INTERVAL_S,
    NOTE_MAX,
    Audit,
    Author,
    Edit,
)


def events_for(tmp_path, writes):
    """Record (pause, token, description, certainty) in simulated time, and return the events' texts."""
    texts = []

    async def note(request):
        texts.append(request.arguments["text"])

    async def run():
        recorder = Audit(note, str(tmp_path / "no.sock"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(recorder.run)
            for pause_s, token, what, is_certain in writes:
                await trio.sleep(pause_s)
                await recorder.record("token_write", Author(token), what, (), is_certain=is_certain)
            await trio.sleep(INTERVAL_S + 1)
            nursery.cancel_scope.cancel()

    trio.run(run, clock=MockClock(autojump_threshold=0))
    return texts


def test_frequent_changes_are_all_counted_in_few_events(tmp_path):
    texts = events_for(tmp_path, [(1, "ci", f"write /{number:040}", True) for number in range(300)])
    counts = [re.match(r"committed (\w+) changes? by token ci: ", text)[1] for text in texts]
    assert sum(int(count.replace("a", "1")) for count in counts) == 300
    assert len(texts) <= BURST_EVENTS + 300 / INTERVAL_S + 1
    assert max(map(len, texts)) == NOTE_MAX


def test_a_busy_token_delays_no_other_and_recovers(tmp_path):
    burst = [(0, "ci", "write /a", True)] * (BURST_EVENTS + 2)
    others = [(0, "ci", "write /b", False), (0, "ann", "delete /c", True)]
    later = [(4 * INTERVAL_S, "ci", "write /d", True), (0, "ci", "write /e", True)]
    assert events_for(tmp_path, burst + others + later)[BURST_EVENTS:] == [
        "committed a change by token ann: delete /c",
        "may have committed 3 changes by token ci: write /b, write /a",
        "committed a change by token ci: write /d",
        "committed a change by token ci: write /e",
    ]


def test_one_doubtful_change_makes_its_summary_doubtful(tmp_path):
    burst = [(0, "ci", "write /a", True)] * BURST_EVENTS
    texts = events_for(tmp_path, [*burst, (0, "ci", "write /a", False), (0, "ci", "write /a", True)])
    assert texts[-1].startswith("may have committed 2 changes")


def notes_for(tmp_path, author, kind, names):
    """Record one change for each list of services, and return the arguments of the requests to the daemon."""
    sent = []

    async def note(request):
        sent.append(request.arguments)

    async def run():
        audit = Audit(note, str(tmp_path / "no.sock"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(audit.run)
            for services in names:
                edits = [Edit(f"stop {name}", {"action": "stop", "service": name}) for name in services]
                await audit.record(kind, author, "stop", edits, is_certain=True)
            await trio.sleep(INTERVAL_S + 1)
            nursery.cancel_scope.cancel()

    trio.run(run, clock=MockClock(autojump_threshold=0))
    return sent


def test_a_summary_accounts_for_all_services_in_little_room(tmp_path):
    names = [[f"service-{number}"] for number in range(900)]
    sent = notes_for(tmp_path, Author(user="root"), "user_change", names)
    assert len(sent) == ADMINISTRATIVE_BURST_EVENTS + 1
    assert len(sent[-1]["details"]) < 2500
    last = json.loads(sent[-1]["details"])
    counted = len(last["changes"]) + len(last["other_services"]) + last["unnamed_services"]
    assert counted == len(last["changes"]) + last["omitted"] == 900 - ADMINISTRATIVE_BURST_EVENTS
    assert last["span_s"] == INTERVAL_S
