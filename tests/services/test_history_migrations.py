"""Stored events that give a fact only in their text are read with it in their details."""

import pytest

from totemd.services.history.event import HistoryEvent, decode_event, encode_event

FAILED_WRITE = "cannot write /a/b: Permission denied"


@pytest.mark.parametrize(
    ("kind", "text", "stored", "read"),
    [
        ("disk_failed", FAILED_WRITE, {"a": 1}, {"a": 1, "errno": "EACCES", "directory": "/a"}),
        ("disk_failed", FAILED_WRITE, {"errno": ""}, {"errno": ""}),
        ("disk_failed", "the disk is full", {}, {}),
        ("service_failed", "node 1 cannot run service web: no disk", {}, {"service": "web"}),
        ("service_failed", "node 1 cannot run service web", {"service": "db"}, {"service": "db"}),
        ("warning", "node 1 cannot run service web", {}, {}),
    ],
)
def test_the_details_are_completed_from_the_text(kind, text, stored, read):
    data = encode_event(HistoryEvent(1, 1, 0, kind, (1,), text, stored))
    assert decode_event(1, 1, data).details == read
