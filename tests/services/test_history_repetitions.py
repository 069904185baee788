"""A flapping condition does not push all other events out of the history."""

from totemd.services.history.repetitions import BURST_EVENTS, KNOWN_MAX, RATE_LIMIT_INTERVAL_S, EventRateLimiter
from worlds.service_cluster import FakeHost


def test_first_occurrences_are_recorded_then_only_the_latest():
    host, noted = FakeHost(1), []
    repetitions = EventRateLimiter(host)
    for number in range(40):
        host.now = float(number)
        repetitions.record_occurrence("link", lambda times, number=number: noted.append((number, times)))
    assert noted == [(number, 1) for number in range(BURST_EVENTS)]
    host.now = BURST_EVENTS - 1 + RATE_LIMIT_INTERVAL_S
    host.fire("repetitions")
    assert noted[BURST_EVENTS:] == [(39, 40 - BURST_EVENTS)]
    assert "repetitions" not in host.timers
    host.now += RATE_LIMIT_INTERVAL_S + 1
    repetitions.record_occurrence("link", lambda times: noted.append(("anew", times)))
    assert noted[-1] == ("anew", 1)


def test_repetitions_are_tracked_independently_and_bounded():
    host, noted = FakeHost(1), []
    repetitions = EventRateLimiter(host)
    for number in range(KNOWN_MAX * 2):
        host.now = float(number)
        repetitions.record_occurrence(number, noted.append)
    assert noted == [1] * KNOWN_MAX * 2
    assert len(repetitions._known) == KNOWN_MAX
