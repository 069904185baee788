"""Details of the return from a sequencer to the token."""

from dataclasses import replace

import pytest
from watched_ring import WatchedRing

from totemd.totem.sequencing import fallback, terms
from totemd.wire.packets import OrfToken


def test_an_objection_doubles_after_each_relapse_within_five_seconds(make_cluster):
    core, lengths_s = WatchedRing(make_cluster).core(2), []
    for calm_s in (60, *[4.9] * 10, 5.1):
        core.now += calm_s
        fallback.give_up(core)
        lengths_s.append(core.sequencing.objects_until - core.now)
        core.now += lengths_s[-1]
    assert lengths_s == pytest.approx([*(min(0.1 * 2**relapses, 30) for relapses in range(11)), 0.1])


@pytest.mark.parametrize("missed", [0, 1, 2])
def test_a_token_that_has_missed_a_whole_term_reuses_none_of_its_numbers(make_cluster, missed):
    ring = WatchedRing(make_cluster)
    ring.configure(2, direct_token=False)
    ring.run(1)
    assert ring.sequencers() == {0}
    core = ring.core(3)
    token = replace(ring.seen(OrfToken)[-1], seq=core.ordering.aru - missed)
    assert terms.token_arrived(core, token) == core.ordering.aru
