"""Status values and the log are bounded, plain, and equal on all nodes that receive the same messages."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.files.core.errors import FileError
from totemd.files.core.messages import LOG_MAX, LOG_TEXT_MAX, VALUES_BYTES_MAX, VALUES_MAX, LogEntries, Values
from totemd.files.core.notes import Notes


def notes(nodeid=1, sent=None):
    made = Notes(nodeid, (lambda note: None) if sent is None else sent.append, lambda: 5)
    made.view((nodeid, 1), {(1, 1), (2, 1)})
    return made


@given(st.lists(st.tuples(st.sampled_from((1, 2)), st.text(max_size=3)), max_size=20), st.randoms())
def test_the_log_is_independent_of_arrival_order(said, random):
    sent = []
    writers = {nodeid: notes(nodeid, sent) for nodeid in (1, 2)}
    for nodeid, text in said:
        writers[nodeid].say("info", text)
    told = [note for note in sent if isinstance(note, LogEntries)]
    logs = []
    for _ in range(2):
        reader = notes(3)
        for note in random.sample(told, len(told)):
            reader.received((1, 1), note)
        logs.append(reader.log)
    assert logs[0] == logs[1]
    assert {entry.text for entry in logs[0]} <= {"".join(filter(str.isprintable, e.text)) for e in logs[0]}


def test_the_log_keeps_the_last_entries():
    log = notes()
    for number in range(LOG_MAX + 5):
        log.say("info", f"{number}")
    assert [log.log[0].text, log.log[-1].text, len(log.log)] == ["5", f"{LOG_MAX + 4}", LOG_MAX]
    log.say("error", "x\n\x1b[31m" + "y" * 5000)
    assert log.log[-1].text.startswith(r"x\n\x1b[31my")
    assert len(log.log[-1].text) == LOG_TEXT_MAX
    with pytest.raises(FileError, match="expected one of error"):
        log.say("loud", "x")


def test_value_limits_are_enforced_locally_and_remotely():
    own = notes()
    for number in range(VALUES_MAX):
        own.set(f"{number}", b"")
    for name, value in [("more", b""), ("0", bytes(VALUES_BYTES_MAX)), ("", b""), ("a\nb", b""), ("a" * 256, b"")]:
        with pytest.raises(FileError):
            own.set(name, value)
    own.set("0", None)
    own.set("more", b"1")
    assert own.values()[1]["more"] == b"1"
    own.received((2, 1), Values({"much": bytes(VALUES_BYTES_MAX)}, whole=False))
    own.received((2, 1), Values({"load": b"1", "gone": None}, whole=False))
    assert own.values()[2] == {"load": b"1"}
    own.received((2, 1), Values({"other": b"1"}, whole=True))
    assert own.values()[2] == {"other": b"1"}


def test_nothing_is_sent_without_peers():
    sent = []
    alone = notes(1, sent)
    alone.view((1, 1), ())
    sent.clear()
    alone.say("info", "x")
    alone.set("a", b"1")
    assert sent == []
    alone.view((1, 1), {(1, 1), (2, 1)})
    alone.synchronize()
    assert Values({"a": b"1"}, whole=True) in sent
