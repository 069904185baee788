"""OWN-42: whose a running container or guest is."""

from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.runner.supervisors.confirmation import Evidence, Sighting, Start, Verdict, judge
from totemd.record import replace

WEB, DB, SHOP = map(PayloadName.parse, ("docker:web", "docker:db", "compose:shop/web"))

moments = st.integers(0, 200).map(float)
starts = st.builds(
    lambda began, length, command: Start(began, began + length, command),
    moments,
    moments | st.just(inf),
    moments | st.just(inf),
)
names = st.sampled_from([(WEB,), (DB,), (SHOP, WEB)])
sightings = st.builds(Sighting, names, moments, st.booleans(), st.booleans(), st.booleans())
evidences = st.builds(
    Evidence,
    st.sets(st.sampled_from([WEB, DB, SHOP])),
    st.none() | starts,
    st.booleans(),
    st.tuples() | st.tuples(starts),
)


@given(sightings, evidences)
def test_nothing_new_is_confirmed_without_both_a_proposal_and_a_start(sighting, evidence):
    verdict, name = judge(replace(sighting, is_inherited=False), evidence)
    assert name in sighting.names
    if verdict is Verdict.CONFIRMED:
        assert name in evidence.proposed
        assert evidence.start.began_s <= sighting.started_s <= evidence.start.ended_s + 60


@given(sightings, evidences, starts)
def test_what_starts_with_the_unit_and_may_return_is_never_ignored(sighting, evidence, start):
    sighting = replace(sighting, started_s=start.began_s, restarts=True, is_guarded=False)
    verdict, _ = judge(sighting, replace(evidence, start=start, engine_starts=()))
    assert verdict in (Verdict.CONFIRMED, Verdict.SUSPECTED)


@given(sightings, evidences)
def test_only_what_may_return_unguarded_pins_and_only_what_is_proposed_bars(sighting, evidence):
    verdict, name = judge(sighting, evidence)
    if verdict is Verdict.SUSPECTED:
        assert sighting.restarts
        assert not sighting.is_guarded
    if verdict is Verdict.PROPOSED:
        assert name in evidence.proposed
    if verdict is Verdict.FOREIGN:
        assert sighting.is_guarded or name not in evidence.proposed


@given(sightings, evidences)
def test_an_inheritance_counts_only_beside_the_active_unit(sighting, evidence):
    evidence = replace(evidence, is_up=False)
    assert judge(sighting, evidence) == judge(replace(sighting, is_inherited=False), evidence)


@pytest.mark.parametrize(
    ("start", "proposed", "started_s", "verdict"),
    [
        (Start(10, 20), {WEB}, 9.995, Verdict.CONFIRMED),
        (Start(10, 20), {WEB}, 9.98, Verdict.SUSPECTED),
        (Start(10, 20), {WEB}, 20, Verdict.CONFIRMED),
        (Start(10, 20), {WEB}, 21, Verdict.SUSPECTED),
        (Start(10, 10, inf), {WEB}, 70, Verdict.CONFIRMED),
        (Start(10, 10, inf), {WEB}, 71, Verdict.SUSPECTED),
        (Start(10, 10, 30), {WEB}, 31, Verdict.SUSPECTED),
        (Start(10, 10, inf), {DB}, 15, Verdict.SUSPECTED),
        (Start(10, 10, inf), {DB}, 16, Verdict.FOREIGN),
        (None, {DB}, 15, Verdict.FOREIGN),
    ],
)
def test_the_limits_of_a_start(start, proposed, started_s, verdict):
    assert judge(Sighting((WEB,), started_s, restarts=True), Evidence(proposed, start, is_up=True)) == (verdict, WEB)


@pytest.mark.parametrize(
    ("proposed", "started_s", "verdict"),
    [
        ({WEB}, 5, Verdict.CONFIRMED),
        ((), 5, Verdict.CONFIRMED),
        ({DB}, 15, Verdict.CONFIRMED),
        ({DB}, 5, Verdict.FOREIGN),
    ],
)
def test_an_inherited_claim_is_confirmed_unless_it_was_too_wide(proposed, started_s, verdict):
    sighting = Sighting((WEB,), started_s, is_inherited=True)
    assert judge(sighting, Evidence(proposed, Start(10, 20), is_up=True)) == (verdict, WEB)


def test_what_a_starting_engine_restarts_is_not_suspected():
    evidence = Evidence((), Start(10, 20), is_up=True, engine_starts=(Start(12, 14),))
    assert judge(Sighting((SHOP, WEB), 13, restarts=True), evidence) == (Verdict.FOREIGN, SHOP)
    assert judge(Sighting((SHOP, WEB), 15, restarts=True), evidence) == (Verdict.SUSPECTED, SHOP)
