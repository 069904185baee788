"""The parts of the web service that need no server: rate limits, incidents and charts."""

import re
from bisect import bisect_right

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fake_daemon import STATUS
from totemd.client.records import HistoryEvent, Node, decode_status
from totemd.record import replace
from totemd.web import charts
from totemd.web.actions import action
from totemd.web.api.limits import BURST, CLIENTS_MAX, REQUESTS_PER_S, RateLimiter
from totemd.web.incidents import group_by_incident

pytestmark = pytest.mark.realtime


@given(st.lists(st.tuples(st.floats(0, 10), st.integers(1, 2 * BURST)), max_size=6))
def test_no_second_has_more_requests_than_the_limit(bursts):
    limiter = RateLimiter()
    allowed = [now for now, count in sorted(bursts) for _ in range(count) if limiter.allows("busy", now)]
    assert all(bisect_right(allowed, now + 1) - n <= BURST + REQUESTS_PER_S for n, now in enumerate(allowed))
    assert len(allowed) >= min(BURST - 1, sum(count for _, count in bursts))
    assert limiter.allows("other", 10.0)
    assert limiter.allows("busy", 11.0)


def test_the_rate_limiter_forgets_the_oldest_clients():
    limiter = RateLimiter()
    assert all(limiter.allows(client, 0.0) for client in range(CLIENTS_MAX + 1))
    assert (limiter.knows(0), limiter.knows(1)) == (False, True)


def event(time, kind, nodeid, **details):
    return HistoryEvent(1, time, time, kind, (nodeid,), f"{kind} {nodeid}", details)


def test_an_incident_lasts_from_a_departure_to_the_return():
    events = [
        event(0, "membership", 2, left={"crash": [2]}),
        event(1, "quorum_lost", 1),
        event(500, "configuration", 1),
        event(900, "started", 2),
        event(901, "membership", 2, joined=[2]),
        event(1990, "token_write", 1),
        event(2000, "membership", 2, left={"left": [2, {}], "other": 1}, joined="malformed"),
    ]
    found = group_by_incident(events, [Node(2, "ling", "", 1, False, "dead")])
    assert [(each.severity, each.ongoing, [one.time for one in each.events]) for each in found] == [
        ("warning", True, [2000]),
        ("info", False, [1990]),
        ("critical", False, [0, 1, 900, 901]),
        ("info", False, [500]),
    ]


def own(time, kind, node, text="", **details):
    return HistoryEvent(node, time, time, kind, (node,), text, details)


STORIES = [
    [
        own(-900, "service_started", 3, "node 3 started service web", service="web"),
        event(0, "membership", 3, left={"crashed": [3]}),
        own(1, "service_started", 1, "node 1 started service web: node 3 is down", service="web"),
        event(400, "membership", 3, joined=[3]),
    ],
    [event(0, "membership", 4, left={"left": [4]}), own(100, "started", 4), event(101, "membership", 4, joined=[4])],
    [own(0, "disk_failed", 2), own(700, "disk_works", 2)],
    [
        own(0, "service_failed", 1, "node 1 saw service db fail", service="db"),
        own(2, "service_started", 2, "node 2 started service db", service="db"),
    ],
    [own(0, "service_failed", 1, "node 1 saw service mail fail: exit 1", service="mail")],
    [own(0, "link_down", 1, link=1), own(300, "link_up", 1, link=1)],
    [own(0, "configuration", 1, version=7), own(1, "configuration", 2, version=7)],
    [own(0, "service_failed", 1, "any words", service="dns"), own(2, "service_started", 2, "others", service="dns")],
    *([own(0, kind, 1, token="ci")] for kind in ("token_action", "token_write") * 2),
]


@given(st.lists(st.integers(0, 40), min_size=len(STORIES), max_size=len(STORIES)))
def test_unrelated_events_stay_apart_however_they_overlap(offsets):
    told = [
        [replace(each, time=each.time + offset, number=100 * index + place) for place, each in enumerate(story)]
        for index, (story, offset) in enumerate(zip(STORIES, offsets, strict=True))
    ]
    found = group_by_incident(sorted((each for story in told for each in story), key=lambda each: each.time), [])
    # The service's first start is long before its node crashes.
    expected = [told[0][:1], told[0][1:], *told[1:]]
    assert sorted((list(each.events) for each in found), key=lambda story: story[0].number) == expected


def test_a_restart_leaves_a_gap_instead_of_a_wrong_rate():
    samples, status = charts.Samples(), decode_status(STATUS)
    for time, incarnation, delivered in ((0, "a", 5), (10, "a", 105), (100, "b", 900), (110, "b", 920)):
        samples.add(time, replace(status, incarnation=incarnation), (), delivered)
    assert [sample.messages_per_s for sample in samples.latest()] == [None, 10, None, 2]
    members, rate, *_ = charts.draw_charts(samples.latest(), 110)
    assert (members.path.count("M"), rate.latest) == (2, "2/s")
    assert charts.draw_charts(samples.latest(), 1000)[1].latest == "no data"


@given(st.lists(st.tuples(st.floats(0, 9000), st.floats(0, 1e9))))
def test_lines_stay_inside_their_chart(values):
    for chart in charts.draw_charts([charts.Sample(time, 3, value, value, None) for time, value in values], 5000):
        for x, y in re.findall(r"([-\d.]+),([-\d.]+)", chart.path):
            assert 0 <= float(x) <= charts.WIDTH
            assert 0 <= float(y) <= charts.HEIGHT


def test_a_button_gives_an_option_in_the_query_and_spells_its_flag():
    offered = action("start_service", name="vm", ask=(), discard_memory=True)
    assert offered.request == "POST /services/vm/start?discard_memory=true"
    assert offered.command == "totemctl service start vm --discard-memory"


def test_a_failure_joins_the_incident_of_the_change_just_before_it():
    change = own(1000, "user_change", 1, changes=[{"action": "change", "service": "web"}])
    soon = own(1130, "service_failed", 2, service="web")
    other = own(1131, "service_failed", 2, service="db")
    late = own(2000, "service_failed", 2, service="web")
    incidents = group_by_incident([change, soon, other, late], [])
    assert [incident.events for incident in incidents] == [(late,), (other,), (change, soon)]
