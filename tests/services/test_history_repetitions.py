"""What comes and goes all night does not push everything else out of the history."""

from totemd.services.history.repetitions import AGAIN_S, FIRST, KNOWN_MAX, Repetitions
from worlds.service_cluster import FakeHost


def test_first_occurrences_are_recorded_then_only_the_latest():
    host, noted = FakeHost(1), []
    repetitions = Repetitions(host)
    for number in range(40):
        host.now = float(number)
        repetitions.happens("link", lambda times, number=number: noted.append((number, times)))
    assert noted == [(number, 1) for number in range(FIRST)]
    host.now = FIRST - 1 + AGAIN_S
    host.fire("repetitions")
    assert noted[FIRST:] == [(39, 40 - FIRST)]
    assert "repetitions" not in host.timers
    host.now += AGAIN_S + 1
    repetitions.happens("link", lambda times: noted.append(("anew", times)))
    assert noted[-1] == ("anew", 1)


def test_repetitions_are_tracked_independently_and_bounded():
    host, noted = FakeHost(1), []
    repetitions = Repetitions(host)
    for number in range(KNOWN_MAX * 2):
        host.now = float(number)
        repetitions.happens(number, noted.append)
    assert noted == [1] * KNOWN_MAX * 2
    assert len(repetitions._known) == KNOWN_MAX
