"""Every change by an API token is counted in the event history, in a bounded number of events."""

import re

import trio
from trio.testing import MockClock

from totemd.files.store.token_writes import BURST_EVENTS, INTERVAL_S, NOTE_MAX, TokenWrites


def events_for(tmp_path, writes):
    """Record (pause, token, description, certainty) in simulated time, and return the events' texts."""
    texts = []

    async def note(kind, text):
        texts.append(text)

    async def run():
        recorder = TokenWrites(note, str(tmp_path / "no.sock"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(recorder.run)
            for pause_s, token, what, is_certain in writes:
                await trio.sleep(pause_s)
                await recorder.record(token, what, is_certain=is_certain)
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
