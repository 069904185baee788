"""Which changes `totemctl why` mentions beside a service's trouble."""

import pytest

from totemd.client.records import HistoryEvent
from totemd.diagnosis.changes import changes_before_trouble, is_about_services


def event(time, kind, **details):
    return HistoryEvent(node=1, number=time, time=time, kind=kind, nodes=(1,), text="text", details=details)


def change(time, service="web", **details):
    return event(time, "user_change", changes=[{"action": "change", "service": service}], **details)


def failure(time):
    return event(time, "service_failed", service="web")


@pytest.mark.parametrize(
    ("events", "down", "now", "expected"),
    [
        ([change(100), failure(112)], [], 200, [("before", 100)]),
        ([change(100), failure(112)], [], 9000, []),
        ([change(100), failure(112)], ["web"], 9000, [("before", 100)]),
        ([change(100), failure(112), event(120, "service_started", service="web")], ["web"], 9000, []),
        ([change(100), failure(112), change(150), failure(160)], ["web"], 200, [("before", 150), ("before", 100)]),
        ([change(100), failure(1000)], ["web"], 1001, []),
        ([change(100, "db"), failure(112)], ["web"], 200, []),
        ([failure(100), change(112)], [], 200, []),
        ([failure(100), change(112, span_s=20)], [], 200, [("around", 112)]),
        ([change(100)], ["web"], 200, [("last", 100)]),
        ([change(100)], [], 200, []),
    ],
)
def test_only_a_change_of_that_service_at_that_time_is_mentioned(events, down, now, expected):
    findings = changes_before_trouble(events, down, now)
    assert [(one.code.partition(".")[2], one.evidence[0].time) for one in findings] == expected
    assert all(one.sentence and not one.failed for one in findings)


@pytest.mark.parametrize("changes", [None, 3, "web", [3], [{"service": ["web"]}]])
def test_malformed_details_concern_no_service(changes):
    odd = event(100, "user_change", changes=changes, other_services=changes and 7)
    assert not is_about_services(odd, "web")
    assert changes_before_trouble([odd, failure(101)], ["web"], 102) == []
