"""A ring that was stable on a CPU budget is stable on it again after a split."""

import pytest

from totemd_bench.scarcity import RECOVERY_MAX_S, split_under_quota

# The quotas follow from the measured use, which changes by more than their margin when other tests share the CPUs.
pytestmark = [pytest.mark.root, pytest.mark.corosync, pytest.mark.alone]

# A quota is about 0.5 % of a CPU, and the kernel enforces it at its ticks. A daemon that has run for a tick of 4 ms
# is then stopped for most of a second, and its peers may rightly take that for a failure if their timeout is 1 s.
SILENCE_MS = 2000
SPLIT_S = 5.0


@pytest.mark.parametrize(("setup", "side"), [("managed", 2), ("managed", 1), ("knet", 2)])
def test_daemons_with_little_spare_cpu_time_are_one_ring_again_after_a_split(form_ring, setup, side):
    ring = form_ring(setup, 4, silence_ms=SILENCE_MS)
    # How soon is the benchmark's question.
    assert split_under_quota(ring, ring.nodes[:side], split_s=SPLIT_S)["healed"] < RECOVERY_MAX_S
