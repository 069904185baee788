"""The arithmetic of versions: epochs, and the skip of a recovery."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.migrations import LEGACY_JUMP
from totemd.wire.epochs import (
    BLOCK,
    EPOCH_MAX,
    EXACT_MAX,
    NARROW,
    beyond_lost,
    clock_problem,
    epoch_end,
    epoch_of,
    is_narrow,
    is_takeover,
    next_epoch,
    range_warning,
    takeover_floor,
)

DAY_NS = 86_400 * 10**9
YEAR_NS = 365 * DAY_NS
START_NS = 1_800_000_000 * 10**9
FIRST = next_epoch(0, narrow=True)

versions = st.builds(
    lambda block, rest: block * BLOCK + rest,
    st.integers(0, 200_000) | st.integers(0, 2**26),
    st.integers(0, BLOCK - 1) | st.sampled_from([0, BLOCK // 16 - 1, BLOCK // 16, BLOCK - 1]),
)
clocks = st.integers(0, 2**63) | st.integers(START_NS, START_NS + 40 * YEAR_NS)


def after_rounds(version, count):
    """Return an upper bound of the version after so many narrow epochs."""
    return version + count * NARROW * 16 // 15 + (BLOCK // 16 if count > 10_000 else 0)


@given(versions, st.booleans())
def test_the_next_epoch_is_of_the_kind_asked_for_and_overlaps_no_earlier_one(version, narrow):
    epoch = next_epoch(version, narrow=narrow)
    assert epoch_of(version) <= version < epoch_end(version) <= epoch == epoch_of(epoch)
    assert is_narrow(epoch) == narrow


@given(versions, clocks, clocks)
def test_a_recovery_advances_with_any_clock(known, time_ns, last_write_ns):
    assert epoch_end(known) <= beyond_lost(known, time_ns, last_write_ns) <= EPOCH_MAX


@given(versions, clocks)
def test_a_takeover_marks_the_floor_so_that_the_stores_that_wrote_it_understand(floor, time_ns):
    marker = takeover_floor(floor, time_ns)
    assert is_takeover(marker)
    assert marker > beyond_lost(floor, time_ns)
    assert is_narrow(floor) or marker % BLOCK == BLOCK - 1
    assert not is_takeover(marker - 1)
    assert is_takeover((floor | BLOCK - 1) + LEGACY_JUMP)


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.parametrize("first", [FIRST, 3000 * BLOCK, LEGACY_JUMP + 50 * BLOCK, 2 * LEGACY_JUMP + 7 * BLOCK])
def test_forty_years_with_hundreds_of_recoveries_from_any_earlier_state(seed, first):
    """FIL-33. Clusters that an older release has taken to large numbers get the same guarantee."""
    random, now_ns, version, states = Random(seed), START_NS, first, [first]
    for _ in range(600):
        seconds = random.choice((3600, 86_400, 70 * 86_400))
        now_ns += seconds * 10**9
        states.append(version)
        lost = after_rounds(version, int(seconds * random.choice((0.001, 1, 2))))
        version = beyond_lost(random.choice(states), now_ns)
        assert version > lost
    assert now_ns > START_NS + 30 * YEAR_NS
    assert version - first < EXACT_MAX * 3 // 4


@pytest.mark.parametrize("time_ns", [0, START_NS - 5 * YEAR_NS, START_NS + 11 * YEAR_NS, START_NS + 70 * YEAR_NS])
def test_a_wrong_clock_is_named_and_costs_little(time_ns):
    assert "this host's clock" in clock_problem(time_ns, START_NS)
    version = beyond_lost(FIRST, START_NS)
    for _ in range(500):
        # Three months with a round every five seconds.
        lost, version = after_rounds(version, 90 * 86_400 // 5), beyond_lost(version, time_ns, START_NS)
        assert lost < version < EXACT_MAX // 4


@given(st.integers(0, 3 * YEAR_NS))
def test_a_clock_behind_that_of_the_last_recovery_still_skips(behind_ns):
    known = beyond_lost(FIRST, START_NS + 3 * YEAR_NS)
    target = beyond_lost(known, START_NS + 3 * YEAR_NS - behind_ns)
    assert target > known + (NARROW * 10**6 if behind_ns > 61 * 10**9 else 0)


def test_a_witness_with_a_clock_far_ahead_is_noticed():
    assert range_warning(FIRST, takeover_floor(FIRST, START_NS), START_NS) == ""
    assert "19 years" in range_warning(FIRST, takeover_floor(FIRST, START_NS + 20 * YEAR_NS), START_NS)


def test_two_skips_in_one_recovery_do_not_outrun_a_restore_soon_after():
    recovered = beyond_lost(after_rounds(beyond_lost(FIRST, START_NS), 3), START_NS)
    assert beyond_lost(FIRST, START_NS + 10 * 10**9) > after_rounds(recovered, 10)
