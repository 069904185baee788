"""When a service leaves a node that has lost the clients' network, and when it stays (OWN-40)."""

from itertools import pairwise

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from test_ha_decisions import running

from markers import examples
from totemd.documents import encode
from totemd.ha.core.lifecycle.retreat import CARRIER_WAIT_S, REPEAT_WAIT_S, RETREAT_EXPIRY_S, RETREATS_MAX, WAIT_S
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.definitions import Policy
from totemd.ha.core.model.observation import Observation, maybe_present, unable, unlikely
from totemd.ha.core.model.paths import DEFINITIONS, POLICY
from totemd.ha.core.model.reports import Exposure
from totemd.ha.core.model.warning_kinds import NO_CARRIER, NO_UPLINK
from totemd.ha.core.node import reporter
from totemd.ha.runner.uplinks import STEADY_S
from totemd.ownership.states import State
from totemd.record import replace

IPS = ("192.0.2.10", "2001:db8::10")
IDS = tuple(f"{NO_UPLINK}:{ip}" for ip in IPS)
STEP_S = 2.0

# SILENT is a runner of release 0.5.0, or a bridge without an uplink.
CONNECTED, LOST, SILENT = "connected", "lost", "silent"


def wire(node, *uplinks):
    """Give a node these uplinks for its two addresses, or one for both."""
    states = dict(zip(IPS, uplinks * 2, strict=False))
    node.exposure = Exposure(ruled_out=tuple(f"{NO_UPLINK}:{ip}" for ip in IPS if states[ip] == CONNECTED))
    losses = (Condition(NO_UPLINK, ip, "no cable", Effect.LEAVES) for ip in IPS if states[ip] == LOST)
    node.probed = Observation(conditions=tuple(losses))


def wired(*uplinks, **settings):
    cluster, _ = running(**settings)
    for node, uplink in zip(cluster.nodes.values(), uplinks, strict=True):
        wire(node, uplink)
    return cluster


def run(cluster, seconds):
    return cluster.run(seconds, round(seconds * 2))


def lose_carrier(node):
    node.probed = Observation(conditions=(Condition(NO_CARRIER, "", "eth1 is down", Effect.LEAVES),))


UPLINKS = st.sampled_from([CONNECTED, LOST, SILENT])
PERIODS = st.lists(st.tuples(st.tuples(UPLINKS, UPLINKS, UPLINKS), st.sampled_from([1, 3, 8, 20])), max_size=10)
SEESAW = [((LOST, CONNECTED, SILENT), 20), ((CONNECTED, LOST, SILENT), 20)] * 4


@settings(max_examples=examples(100))
@given(PERIODS, st.permutations([1, 2, 3]))
@example(SEESAW, [3, 1, 2])
def test_a_move_needs_lasting_proof_and_is_rare_and_comes_in_the_end(periods, prefer):
    cluster = wired(CONNECTED, CONNECTED, CONNECTED)
    cluster.change(prefer=tuple(prefer))
    history = []
    departures = {nodeid: [] for nodeid in cluster.nodes}
    owner = 1
    for uplinks, steps in periods:
        wiring = dict(zip(cluster.nodes, uplinks, strict=True))
        for nodeid, node in cluster.nodes.items():
            wire(node, wiring[nodeid])
        for _ in range(steps):
            history.append(wiring)
            for target in cluster.run(STEP_S, 6):
                # The wiring may have changed again since the stop.
                recent = history[-round(WAIT_S / STEP_S) - 1 : -1]
                assert len(recent) * STEP_S >= WAIT_S
                assert all(past[owner] == LOST for past in recent)
                assert any(all(past[other] == CONNECTED for past in recent) for other in cluster.nodes)
                if wiring == recent[-1]:
                    assert wiring[target] == CONNECTED
                departures[owner].append(cluster.now)
                owner = target
    for times in departures.values():
        spans = [last - first for first, last in zip(times, times[RETREATS_MAX:], strict=False)]
        assert all(span >= RETREAT_EXPIRY_S - STEP_S for span in spans)
        assert all(later - earlier >= REPEAT_WAIT_S for earlier, later in pairwise(times))

    starts = cluster.run(RETREAT_EXPIRY_S + REPEAT_WAIT_S, 60) + cluster.run()
    assert len(starts) <= 1
    (owner,) = (nodeid for nodeid, node in cluster.nodes.items() if node.state is State.RUNNING)
    if history and CONNECTED in history[-1].values():
        assert history[-1][owner] != LOST


def test_the_service_goes_to_the_node_with_proof_and_stays_there():
    cluster = wired(LOST, SILENT, CONNECTED, prefer=(1, 2))
    assert run(cluster, WAIT_S - 1) == []
    assert run(cluster, 5) == [3]
    assert cluster.nodes[1].purpose.value == "move"
    wire(cluster.nodes[1], CONNECTED)
    assert run(cluster, 60) == []


def test_failback_waits_for_the_uplink():
    cluster = wired(LOST, CONNECTED, CONNECTED, failback=True)
    assert run(cluster, 100) == [2]
    wire(cluster.nodes[1], CONNECTED)
    assert run(cluster, 40) == [1]


@pytest.mark.parametrize(
    ("standby", "moves"),
    [((CONNECTED, SILENT), True), ((SILENT, CONNECTED), False), ((CONNECTED, LOST), False)],
)
def test_the_standby_must_have_the_lost_network_and_lack_no_other(standby, moves):
    cluster = wired(CONNECTED, CONNECTED, SILENT)
    wire(cluster.nodes[1], LOST, CONNECTED)
    wire(cluster.nodes[2], *standby)
    assert run(cluster, 2 * WAIT_S) == [2] * moves


@pytest.mark.parametrize("obstacle", [unable("no unit"), unlikely("no program"), maybe_present("no answer")])
def test_a_standby_that_is_not_ready_is_no_refuge(obstacle):
    cluster = wired(LOST, CONNECTED, LOST)
    cluster.nodes[2].probed = obstacle
    assert run(cluster, 3 * WAIT_S) == []
    assert cluster.nodes[1].state is State.RUNNING


@pytest.mark.parametrize("how", ["acknowledged", "maintenance", "unobserved"])
def test_what_keeps_the_service_in_place(how):
    cluster = wired(LOST, CONNECTED, CONNECTED)
    if how == "acknowledged":
        cluster.change(acknowledged=IDS)
    elif how == "maintenance":
        cluster.put(POLICY, encode(Policy(maintenance=True)))
    else:
        cluster.nodes[3].probed = maybe_present("no answer")
    assert run(cluster, 3 * WAIT_S) == []
    assert cluster.nodes[1].state is State.RUNNING


def test_a_service_that_could_not_start_elsewhere_stays():
    cluster, owner = running(2)
    cluster.change(after=("s1",))
    cluster.put(f"{DEFINITIONS}/s1", encode(replace(cluster.snapshot.definitions["s1"], started=False)))
    wire(owner, LOST)
    wire(cluster.nodes[2], CONNECTED)
    assert run(cluster, 3 * WAIT_S) == []
    assert owner.state is State.RUNNING


def test_a_stop_that_has_begun_is_not_in_vain():
    cluster = wired(LOST, CONNECTED, CONNECTED)
    owner = cluster.nodes[1]
    owner.is_slow = True
    run(cluster, WAIT_S + 2)
    assert owner.state is State.STOPPING
    cluster.change(prefer=(2,))
    wire(owner, CONNECTED)
    run(cluster, 2)
    owner.state = State.STOPPED
    assert run(cluster, 3) == [2]


def test_a_refused_move_is_tried_again_only_for_a_new_loss():
    cluster = wired(LOST, CONNECTED, CONNECTED)
    owner = cluster.nodes[1]
    owner.is_slow = True
    run(cluster, WAIT_S + 2)
    assert owner.state is State.STOPPING
    owner.is_slow = False
    owner.state = State.HALTED
    assert run(cluster, 3 * WAIT_S) == []
    assert owner.state is State.RUNNING
    wire(owner, CONNECTED)
    run(cluster, 2)
    wire(owner, LOST)
    assert run(cluster, WAIT_S + 4) == [2]


@pytest.mark.parametrize("lose", [lose_carrier, lambda node: wire(node, LOST)])
def test_the_shortest_reports_still_move_the_service(monkeypatch, lose):
    monkeypatch.setattr(reporter, "ENTRY_BYTES_MAX", 1)
    cluster = wired(CONNECTED, LOST, CONNECTED, prefer=(1, 2))
    lose(cluster.nodes[1])
    assert run(cluster, WAIT_S + 4) == [3]


@pytest.mark.parametrize(("standby", "moves"), [(CONNECTED, True), (SILENT, True), (LOST, False)])
def test_without_its_own_carrier_the_owner_trusts_any_candidate_that_reports_no_loss(standby, moves):
    cluster = wired(SILENT, standby, SILENT)
    cluster.nodes[3].problem = "eth1 is down"
    lose_carrier(cluster.nodes[1])
    assert run(cluster, CARRIER_WAIT_S - 1) == []
    assert run(cluster, 5) == [2] * moves
    assert (cluster.nodes[1].state is State.RUNNING) != moves


def flap(cluster, nodes, seconds):
    """Have nodes report a flapping uplink, whose carrier is away every other second. Return the starts."""
    starts = []
    for second in range(round(seconds)):
        for node in nodes:
            wire(node, LOST)
        if second % 2:
            gone = Condition(NO_CARRIER, "", "eth1 is down", Effect.LEAVES)
            nodes[0].probed = Observation(conditions=(*nodes[0].probed.conditions, gone))
        starts += run(cluster, 1)
    return starts


def test_a_flapping_owner_waits_the_full_time_for_a_steady_standby():
    cluster = wired(CONNECTED, CONNECTED, CONNECTED, prefer=(1, 2))
    flapping = [cluster.nodes[1], cluster.nodes[2]]
    assert flap(cluster, flapping, WAIT_S - 1) == []
    assert flap(cluster, flapping, 5) == [3]


def test_the_service_stays_if_all_nodes_flap_even_if_the_owner_says_so_first():
    cluster = wired(CONNECTED, CONNECTED, CONNECTED)
    assert flap(cluster, [cluster.nodes[1]], STEADY_S) == []
    assert flap(cluster, list(cluster.nodes.values()), 3 * WAIT_S) == []
