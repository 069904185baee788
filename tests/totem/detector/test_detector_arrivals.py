"""The record of which numbered packets have arrived, from which loss is computed."""

from hypothesis import given
from hypothesis import strategies as st

from totemd.totem.detector.link import PROBE_NUMBERS, REORDERED_MAX, SAMPLES, Arrivals

FIRST = st.integers(0, PROBE_NUMBERS - 1) | st.integers(PROBE_NUMBERS - 100, PROBE_NUMBERS - 1)


@given(FIRST, st.lists(st.tuples(st.integers(-40, 40), st.booleans()), max_size=25))
def test_samples_match_a_set_despite_reordering_duplicates_and_wraparound(first, steps):
    arrivals = Arrivals(PROBE_NUMBERS)
    assert arrivals.note(first, arrived=True)
    newest, received = first, {first}
    for step, arrived in steps:
        number = newest + step
        assert arrivals.note(number % PROBE_NUMBERS, arrived=arrived) == (step > 0)
        newest = max(newest, number)
        received |= {number} if arrived else set()
        window = range(max(first, newest - SAMPLES + 1), newest + 1)
        assert arrivals.samples() == [each in received for each in window]
        for parity in (0, 1):
            assert arrivals.samples(parity) == [each in received for each in window if each % 2 == parity]


@given(FIRST, st.integers(REORDERED_MAX + 1, PROBE_NUMBERS - REORDERED_MAX - 1))
def test_the_numbers_of_a_new_incarnation_are_no_loss(first, jump):
    arrivals = Arrivals(PROBE_NUMBERS)
    arrivals.note(first, arrived=True)
    assert arrivals.note((first + jump) % PROBE_NUMBERS, arrived=True)
    assert arrivals.samples() == [True]


def test_announced_packets_count_as_lost_until_they_arrive():
    arrivals = Arrivals(PROBE_NUMBERS)
    arrivals.expect(7)
    arrivals.expect(9)
    assert arrivals.samples() == [False] * 3
    arrivals.note(8, arrived=True)
    assert arrivals.samples() == [False, True, False]
    arrivals.forget()
    arrivals.expect(9)
    assert arrivals.samples() == []
