"""The survey of the stores, [FIL-20]."""

from collections import deque

import msgpack
import pytest

from totemd.client._decoding import decode
from totemd.diagnosis.health.model import SurveyResults
from totemd.errors import BadPacket
from totemd.files.core.survey import (
    MOUNT_SILENCE_S,
    MOUNTS_MAX,
    Flood,
    Mount,
    Mounts,
    Report,
    Survey,
    decode_report,
    encode_report,
)
from totemd.measures import ConnectionUsage


class Group:
    """Stores that receive all messages in one order, each at its own pace."""

    def __init__(self, count=3):
        self.sent = 0
        self.inboxes = {nodeid: deque() for nodeid in range(1, count + 1)}
        self.stores = {nodeid: self.join(nodeid) for nodeid in self.inboxes}

    def join(self, nodeid):
        def send(data, safe):
            self.sent += 1
            for inbox in self.inboxes.values():
                inbox.append(((nodeid, 7), data))

        survey = Survey((nodeid, 7), lambda: Report(nodeid, False, "\udc80" * 999, 0, 0), send)
        survey.set_members([(each, 7) for each in self.inboxes])
        return survey

    def deliver(self, now, running=(1, 2, 3)):
        while ready := [nodeid for nodeid in running if self.inboxes[nodeid]]:
            self.stores[ready[0]].received(*self.inboxes[ready[0]].popleft(), now)

    def results(self, now):
        return decode(SurveyResults, self.stores[1].results(now))


def test_one_survey_serves_all_nodes_however_often_they_ask():
    group = Group()
    for step in range(100):
        group.stores[step % 3 + 1].start(step / 100)
        group.deliver(step / 100)
    assert group.sent == 3
    assert [(each.stored, each.silent_s) for each in group.results(1.0).stores] == [(1, None), (2, None), (3, None)]


def test_a_frozen_store_is_timed_from_the_first_question_and_answers_only_once():
    group = Group()
    for now in range(10):
        group.stores[1].start(now)
        group.deliver(now, (1, 2))
    assert [(each.nodeid, each.silent_s) for each in group.results(10).stores] == [(1, None), (2, None), (3, 10)]
    group.deliver(10)
    assert group.sent == 21
    assert not any(each.is_unresponsive for each in group.results(20).stores)


def test_a_stalled_ring_is_blamed_on_no_store():
    group = Group()
    for now in range(10):
        group.stores[1].start(now)
    assert (group.sent, group.results(10).is_stalled) == (1, True)
    assert not any(each.is_unresponsive for each in group.results(10).stores)


@pytest.mark.parametrize("fields", [7, [], [True, -1, False, "", 0, 0], [True, 1, False, "x" * 201, 0, 0]])
def test_a_malformed_report_is_rejected(fields):
    with pytest.raises(BadPacket):
        decode_report(msgpack.packb(fields))


def test_the_fields_of_a_later_release_are_ignored():
    report = Report(
        1,
        False,
        "",
        2,
        3,
        "missing",
        "/d",
        4,
        (Mount("/a", "failed", True, "why"),),
        ConnectionUsage(5, 9, 7, "a", 4),
        Flood(7, "a", 8),
    )
    data = encode_report(report, asks=False)
    assert decode_report(data) == (report, False)
    assert decode_report(msgpack.packb([*msgpack.unpackb(data), "new"])) == (report, False)


def test_mounts_fall_silent_and_only_the_unit_is_missed():
    mounts = Mounts()
    for number in range(2 * MOUNTS_MAX):
        mounts.heard(Mount(f"/{number}", "answers", False), 0.0)
    assert [each.state for each in mounts.current(MOUNT_SILENCE_S)] == ["answers"] * MOUNTS_MAX
    assert {each.state for each in mounts.current(MOUNT_SILENCE_S + 1)} == {"silent"}
    for number in range(2 * MOUNTS_MAX):
        mounts.heard(Mount(f"/{number}", "stopped", number < 2), 0.0)
    assert mounts.current(1000.0) == (Mount("/1", "stopped", True),)


def test_periodic_checks_on_32_nodes_share_a_survey_for_14_seconds():
    group = Group(32)
    for now in range(28):
        group.stores[now + 1].start(now, routine=True)
        group.deliver(now, group.stores)
    assert group.sent == 2 * 32
