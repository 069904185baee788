"""Conditions on their way through a report, and into placement, status and health."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from test_ha_decisions import running
from test_ha_observation import findings, status

from totemd.documents import decode, encode_tersely
from totemd.ha.core.lifecycle.failback import FAILBACK_S
from totemd.ha.core.model.conditions import Condition, Effect, bar_among, gravest, in_force
from totemd.ha.core.model.entries import with_findings
from totemd.ha.core.model.migrations import with_conditions
from totemd.ha.core.model.observation import Observation, combine
from totemd.ha.core.model.reports import Fitness, NodeReport
from totemd.ownership.states import State

CONDITIONS = st.builds(
    Condition,
    kind=st.sampled_from(("missing", "kill-mode", "from-the-future")),
    subject=st.sampled_from(("", "a", "2001:db8::1")),
    evidence=st.sampled_from(("one", "two", "three")),
    effect=st.sampled_from((Effect.WARNS, Effect.LAST_RESORT, Effect.LEAVES, Effect.BARS, Effect.FAILS)),
    remedy=st.sampled_from(("", "mend it")),
    is_certain=st.booleans(),
).filter(lambda one: one.kind != "missing" or one.effect is Effect.LAST_RESORT)


def verdict(conditions):
    """Return what decides a placement."""
    bar = bar_among(conditions)
    return bar.text if bar else gravest(conditions) is not None


@given(st.lists(CONDITIONS, max_size=4), st.sets(st.sampled_from(("missing:a", "kill-mode:a", "from-the-future:a"))))
def test_a_report_means_the_same_with_and_without_its_conditions(conditions, acknowledged):
    seen = combine(Observation(conditions=tuple(conditions)))
    stored = json.loads(encode_tersely(with_findings(Fitness("web"), seen, seen.conditions, acknowledged)))
    read = with_conditions(decode(Fitness, json.dumps(stored).encode()))
    assert set(read.conditions) == set(seen.conditions)
    # Release 0.6 may leave out the conditions, and repeats the gravest one in the observation.
    stored.pop("conditions", None)
    if worst := gravest(in_force(seen.conditions, acknowledged)):
        ability = "unable" if worst.is_certain else "unknown"
        stored["observation"] |= {"ability": ability, "obstacle": worst.text, "is_forecast": worst.effect != "bars"}
    earlier = with_conditions(decode(Fitness, json.dumps(stored).encode()))
    expected = verdict(in_force(seen.conditions, acknowledged))
    assert verdict(in_force(read.conditions, acknowledged)) == expected
    assert verdict(in_force(earlier.conditions, acknowledged)) == expected
    warnings = {(one.id, one.text) for one in earlier.conditions if one.is_warning}
    assert warnings == {(one.id, one.text) for one in seen.warnings}


@given(st.lists(CONDITIONS, min_size=1, max_size=4))
def test_an_effect_of_a_later_release_leaves_the_report_valid(conditions):
    seen = combine(Observation(conditions=tuple(conditions)))
    entry = with_findings(Fitness("web", stray=True), seen, seen.conditions, ())
    stored = json.loads(encode_tersely(NodeReport("runner", services=(entry,))))
    stored["services"][0]["conditions"][0]["effect"] = "from-the-future"
    [read] = decode(NodeReport, json.dumps(stored).encode()).services
    assert read.stray
    assert read.conditions == ()


def unheard_of(effect, **fields):
    return Observation(conditions=(Condition("fan", "2", "fan 2 stands \x1b[2J", effect, "replace it", **fields),))


@pytest.mark.parametrize(
    ("effect", "is_ready", "code", "starts"),
    [
        (Effect.WARNS, True, "service_failover.warning", [2]),
        (Effect.LAST_RESORT, False, "service_failover.obstacle", [2]),
        (Effect.BARS, False, "service_failover.obstacle", []),
    ],
)
def test_an_unknown_kind_reaches_status_health_and_placement(effect, is_ready, code, starts):
    cluster, owner = running(allow=(1, 2))
    cluster.nodes[2].probed = unheard_of(effect)
    cluster.run()
    standby = status(cluster).nodes[1]
    [shown] = standby.conditions
    assert (shown.id, shown.kind, shown.subject, shown.effect) == ("fan:2", "fan", "2", effect.value)
    assert shown.text == f"{shown.evidence}; replace it" == (standby.problem or standby.warning)
    assert "\x1b" not in shown.text
    assert standby.ready == is_ready
    assert findings(cluster) == [code, *["service_failover.node"] * (not is_ready)]

    cluster.change(acknowledged=("fan:2",))
    assert status(cluster).nodes[1].ready == status(cluster).nodes[1].conditions[0].acknowledged == bool(starts)
    cluster.change(acknowledged=())
    owner.term = ""
    assert cluster.run(10) == starts


def test_an_unknown_kind_that_harms_clients_is_an_outage():
    cluster, owner = running()
    owner.probed = unheard_of(Effect.WARNS, harms_clients=True)
    cluster.run()
    assert findings(cluster) == ["services.condition"]
    owner.probed = Observation()
    cluster.run()
    assert findings(cluster) == []


@pytest.mark.parametrize("effect", [Effect.LAST_RESORT, Effect.BARS])
@pytest.mark.parametrize("settings", [{}, {"prefer": (1, 2), "failback": True}, {"apart_from": ("db",)}], ids=str)
def test_an_obstacle_to_a_start_leaves_a_running_service_alone(effect, settings):
    cluster, owner = running(**settings)
    owner.probed = unheard_of(effect)
    assert cluster.run(3 * FAILBACK_S) == []
    assert owner.state is State.RUNNING
