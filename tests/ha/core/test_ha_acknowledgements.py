"""An acknowledgement covers one warning of one service: for starts, the status and health, however much time passes."""

from itertools import product
from random import Random

import pytest
from test_ha_decisions import RunnerWorld
from test_ha_observation import NO_ANSWER, view

from markers import slow
from mutations import Mutation, planted
from totemd.diagnosis.health import service_checks
from totemd.documents import encode
from totemd.ha.core.lifecycle import report
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.observation import Observation, combine
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.placing.sightings import Sightings
from totemd.ownership.states import State
from totemd.record import replace

SERVICES = ("web", "s1")
NODES = (1, 2, 3)
LACKS = {
    f"missing:{path}": Condition("missing", path, f"{path} is missing", Effect.LAST_RESORT) for path in ("/a", "/b")
}
GAPS_S = (1.0, 20.0, 2 * 3600.0, 30 * 3600.0)


def doubt(nodeid):
    return f"unobserved:{nodeid}"


IDS = (*map(doubt, NODES), *LACKS)


class Site(RunnerWorld):
    """Two services. Each node may be unable to rule out a copy of either, and may lack either of two files for it."""

    def __init__(self):
        super().__init__(2, revision=1, started=False)
        self.warnings = {place: set() for place in product(SERVICES, NODES)}
        self.run(1, 4)

    def warn(self, name, nodeid, ids):
        self.warnings[name, nodeid] = set(ids)
        parts = [Observation(conditions=tuple(LACKS[one] for one in sorted(ids) if one in LACKS))]
        if doubt(nodeid) in ids:
            parts.append(NO_ANSWER)
        self.nodes[nodeid].workloads[name].probed = combine(*parts)

    def define(self, name, **settings):
        self.put(f"{DEFINITIONS}/{name}", encode(replace(self.snapshot.definitions[name], **settings)))

    def in_force(self, name, nodeid):
        return self.warnings[name, nodeid].difference(self.snapshot.definitions[name].acknowledged)

    def runs_on(self, name):
        return [nodeid for nodeid in NODES if self.nodes[nodeid].workloads[name].state is State.RUNNING]


def draw_faults(site, draw):
    for name in SERVICES:
        doubting = draw.sample(NODES, draw.choice((0, 1, 2, 2)))
        for nodeid in NODES:
            lacking = draw.sample(sorted(LACKS), draw.choice((0, 0, 1, 2)))
            site.warn(name, nodeid, lacking + [doubt(nodeid)] * (nodeid in doubting))
        # All that matters, or all but one.
        present = sorted(set().union(*(site.warnings[name, nodeid] for nodeid in NODES)))
        accepted = draw.sample(present, max(0, len(present) - draw.choice((0, 1, 1, 2))))
        site.define(name, acknowledged=tuple(sorted({*accepted, draw.choice(IDS)})))


def check_start(site, name):
    is_in_doubt = any(doubt(nodeid) in site.in_force(name, nodeid) for nodeid in NODES)
    if is_in_doubt:
        assert site.runs_on(name) == []
        return
    # An acknowledgement frees the other nodes. The node in doubt still starts nothing.
    able = [nodeid for nodeid in NODES if doubt(nodeid) not in site.warnings[name, nodeid]]
    ready = [nodeid for nodeid in able if not site.in_force(name, nodeid)]
    assert len(site.runs_on(name)) == 1
    assert site.runs_on(name)[0] in (ready or able)


def check_status_and_health(site, name):
    seen = view(site)
    overview = seen.overview()
    results = service_checks.running(overview) + service_checks.failover(overview)
    named = {(one.facts.get("warning"), nodeid) for one in results if one.service == name for nodeid in one.nodes}
    for node in seen.service(name).nodes:
        in_force = site.in_force(name, node.nodeid)
        shown = {one.id: one.acknowledged for one in node.warnings if one.id in IDS}
        assert shown == {one: one not in in_force for one in site.warnings[name, node.nodeid]}
        found = {one for one in IDS if (one, node.nodeid) in named}
        assert found <= in_force
        assert found >= in_force - LACKS.keys()
        if site.runs_on(name) not in ([], [node.nodeid]):
            assert found == in_force


def play(seed):
    draw = Random(seed)
    site = Site()
    for _ in range(4):
        draw_faults(site, draw)
        site.run(draw.choice(GAPS_S), 3)
        for name in SERVICES:
            site.define(name, started=True)
        site.run(1, 6)
        site.run(draw.choice(GAPS_S), 2)
        for name in SERVICES:
            check_start(site, name)
            check_status_and_health(site, name)
            site.define(name, started=False)
        site.run(1, 4)


@pytest.mark.parametrize("seed", [0, 1, 2, 3, *slow(*range(4, 100))])
def test_an_acknowledgement_covers_only_what_it_names(seed):
    play(seed)


ANY_NODE = "not any(one.startswith(UNOBSERVED) for one in {}.acknowledged)"


@pytest.mark.parametrize(
    ("function", "old", "new"),
    [
        (
            Sightings._note_copy,
            'f"{UNOBSERVED}:{nodeid}" not in definition.acknowledged',
            ANY_NODE.format("definition"),
        ),
        (
            report._is_unobserved,
            "doubt.id not in context.definition.acknowledged",
            ANY_NODE.format("context.definition"),
        ),
    ],
    ids=["as the others read it", "as the node reports it"],
)
def test_the_generator_notices_if_one_node_s_acknowledgement_covers_all(function, old, new):
    with planted(Mutation("", function, old, new, ())), pytest.raises(AssertionError):
        list(map(play, range(4)))
