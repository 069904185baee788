"""Simulated rings on knet: networks that fail one by one, and the link invariants."""

from dataclasses import replace
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from simulator.checkers import ALL, check
from simulator.history import Configured, Event, History, Limits, LinksChanged, Started
from simulator.links import PROTECTIONS
from simulator.run import Outcome, run_seed
from simulator.schedules.faults import PRESETS
from simulator.schedules.generate import generate
from simulator.schedules.schedule import LINK_VERBS, Schedule, decode_schedule, encode_schedule
from simulator.schedules.shrink import without_link, without_node
from simulator.schedules.timeouts import timeouts_of
from simulator.trace import Trace
from simulator.world import World
from totemd.errors import ConfigError
from totemd.ids import RingId
from totemd.totem.api import MembershipKind

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.simulation]


def schedule(*actions: str, nodes: int = 3, links: int = 2, calm_s: float = 25.0, totem: str = "") -> Schedule:
    """Return a schedule in which all nodes start together, with typical timeouts and continuous traffic."""
    lines = ["seed 1", f"nodes {nodes}", f"links {links}", "totem token 3000", "link delay_s 0.0005"]
    lines += [f"totem {line}" for line in totem.splitlines()]
    lines += [f"at 0 start {nodeid}" for nodeid in range(1, nodes + 1)]
    lines += [f"at {0.25 * number} send {1 + number % nodes} 2 3000 0" for number in range(int(4 * calm_s))]
    return decode_schedule("\n".join([*lines, *(f"at {action}" for action in actions), f"calm {calm_s}"]))


def play(*actions: str, nodes: int = 3, links: int = 2, totem: str = "") -> Outcome:
    """Run the actions, and assert that no property is violated."""
    made = schedule(*actions, nodes=nodes, links=links, totem=totem)
    outcome = run_seed(1, nodes=(nodes, nodes), faults=PRESETS["links"], schedule=made)
    assert outcome.violations == []
    return outcome


def rings(outcome: Outcome, nodeid: int) -> int:
    """Count the rings that the node installed."""
    return sum(
        isinstance(event, Configured) and event.node == nodeid and event.kind is MembershipKind.REGULAR
        for event in outcome.history
    )


# Schedules


@given(st.integers(0, 2000), st.sampled_from(["links", "knet"]), st.integers(2, 9), st.data())
def test_schedules_with_links_round_trip_and_shrink(seed: int, faults: str, nodes: int, data: st.DataObject) -> None:
    made = generate(seed, (nodes, nodes), PRESETS[faults])
    assert 1 <= made.links <= 3
    assert decode_schedule(encode_schedule(made)) == made
    fewer = without_node(made, data.draw(st.integers(1, nodes)))
    assert decode_schedule(encode_schedule(fewer)) == fewer
    if made.links > 1:
        less = without_link(made, data.draw(st.integers(0, made.links - 1)))
        assert less.links == made.links - 1
        assert decode_schedule(encode_schedule(less)) == less


def test_all_link_faults_are_generated() -> None:
    drawn = {action.verb for seed in range(40) for action in generate(seed, (2, 5), PRESETS["links"]).actions}
    assert set(LINK_VERBS) <= drawn


@pytest.mark.parametrize(
    ("line", "word"),
    [("at 1 cut 2 1>2", "there are only 2 links"), ("at 1 cut 0 1>x", "invalid number 'x'"), ("links 9", "at most 8")],
)
def test_wrong_schedules_are_refused(line: str, word: str) -> None:
    with pytest.raises(ConfigError, match=word):
        decode_schedule(f"nodes 3\nlinks 2\ncalm 1\n{line}\n")


def test_a_seed_gives_one_trace() -> None:
    digests = {run_seed(3, nodes=(3, 3), faults=PRESETS["knet"], trace=Trace()).trace_digest for _ in range(2)}
    assert len(digests) == 1


# Effects of link failures on the ring


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("faults", ["links", "knet"])
def test_every_promise_holds_on_several_links(faults: str, seed: int) -> None:
    assert run_seed(seed, nodes=(2, 4), faults=PRESETS[faults]).violations == []


@pytest.mark.parametrize(
    "fault",
    [
        "12 cut 0 1>2,2>1,1>3,3>1,2>3,3>2",
        "12 cut 0 1>2",
        "12 lose 0 0.5",
        "12 lag 0 0.01",
        "12 narrow 0 600",
        "12 unplug 1 0 4",
        "12 unplug 1 1 4",
    ],
)
@pytest.mark.parametrize("totem", ["", "link_mode active", "link_mode rr", "secauth on", "knet_compression_model zlib"])
def test_a_ring_stays_when_a_link_fails(fault: str, totem: str) -> None:
    outcome = play(fault, totem=totem)
    assert [rings(outcome, nodeid) for nodeid in (1, 2, 3)] == [1, 1, 1]


def test_key_rotation_works_while_links_fail() -> None:
    outcome = play("12 cut 0 1>2,2>1", "12.1 rekey 1 1", "13 rekey 2 2", "14 rekey 3 3", "15 rekey 1 0")
    assert [rings(outcome, nodeid) for nodeid in (1, 2, 3)] == [1, 1, 1]


def test_a_wrong_key_on_one_node_can_be_corrected() -> None:
    """One node first offers a key that the others lack; then all nodes get a third key."""
    world = World(schedule())
    for at_s, nodes, which in ((12, (1,), 1), (14, (1, 2, 3), 2)):
        world.run_until(at_s)
        for life in world.living:
            if life.nodeid in nodes:
                for key, value in PROTECTIONS[which].items():
                    world.set_totem(life.nodeid, key, value)
                life.call(partial(life.node.request_reload, lambda error: None))
    world.run_until(20)
    wanted = [world.configuration(nodeid).transport.knet for nodeid in (1, 2, 3)]
    used = [life.links.knet.protection for life in filter(None, map(world.knet_life, world.hosts))]
    assert [protection.key for protection in used] == [settings and settings.key for settings in wanted]
    assert {protection.hash for protection in used} == {"sha1"}
    assert len({life.node.ring.ring for life in world.living}) == 1


def test_a_node_cut_off_on_all_links_is_excluded() -> None:
    """The links are cut one at a time, and the node is excluded after the last cut."""
    outcome = play("12 cut 0 1>2,2>1,1>3,3>1", "14 cut 1 1>2,2>1,1>3,3>1")
    ring = next(event for event in outcome.history if isinstance(event, Configured) and event.members == (2, 3))
    assert 14 < ring.time < 14.1 + timeouts_of(outcome.schedule).lease_s


def test_a_stalled_daemon_is_waited_for_whichever_link_fails() -> None:
    """The node's host answers probes on the other link, so it does not count as down."""
    outcome = play("12 cut 0 1>3,3>1,2>3,3>2", "16 pause 3 2")
    assert [rings(outcome, nodeid) for nodeid in (1, 2, 3)] == [1, 1, 1]


def test_cutting_the_only_link_partitions_the_ring() -> None:
    outcome = play("12 cut 0 1>2,2>1,1>3,3>1", links=1)
    assert any(isinstance(event, Configured) and event.members == (2, 3) for event in outcome.history)


def test_oversized_packets_are_dropped() -> None:
    world = World(schedule("12 narrow 0 1000", links=1))
    world.run_until(20.0)
    for life in filter(None, map(world.knet_life, world.hosts)):
        sizes = {link.mtu_bytes for link in life.links.knet.links(0)}
        assert all(990 < size <= 1000 for size in sizes), sizes
    assert len({life.node.ring.ring for life in world.living}) == 1


# Checkers


def history(*changes: LinksChanged, ring_at: float, members: tuple[int, ...]) -> History:
    """Four nodes run from 0 on and are in a ring; then links change, and another ring is formed."""
    me, everybody = members[0], (1, 2, 3, 4)
    events: list[Event] = [LinksChanged(0.0, 2, ())]
    events += [Started(0.0, nodeid, nodeid, None) for nodeid in everybody]
    events += [Configured(1.0, me, me, MembershipKind.REGULAR, RingId(1, 5), everybody, everybody, ())]
    events += [*changes, Configured(ring_at, me, me, MembershipKind.REGULAR, RingId(1, 9), members, (), ())]
    return sorted(events, key=lambda event: event.time)


def found(events: History) -> set[str]:
    checkers = tuple(checker for checker in ALL if checker.name in ("links carry the ring", "all links cut"))
    return {violation.property for violation in check(checkers, events, Limits())}


def cut(time: float, *cuts: tuple[int, int, int]) -> LinksChanged:
    return LinksChanged(time, 2, cuts)


def test_a_needless_ring_change_is_detected() -> None:
    everybody = (1, 2, 3, 4)
    assert found(history(ring_at=30.0, members=everybody)) == {"links carry the ring"}
    # Nodes have just started.
    assert found(history(ring_at=5.0, members=everybody)) == set()
    # One working link per pair of nodes is enough.
    assert found(history(cut(29.0, (1, 2, 0), (2, 3, 1)), ring_at=30.0, members=everybody)) == {"links carry the ring"}
    assert found(history(cut(29.0, (1, 2, 0), (2, 1, 1)), ring_at=30.0, members=everybody)) == set()


def test_a_link_counts_when_both_ends_know_that_it_works() -> None:
    """Link 1 is cut either soon or long after link 0 recovers."""
    soon = cut(20.0, (1, 2, 0)), cut(30.0), cut(31.0, (1, 2, 1))
    late = cut(20.0, (1, 2, 0)), cut(30.0), cut(36.0, (1, 2, 1))
    assert found(history(*soon, ring_at=39.0, members=(1, 2, 3, 4))) == set()
    assert found(history(*late, ring_at=39.0, members=(1, 2, 3, 4))) == {"links carry the ring"}


def test_excluding_a_node_with_working_links_is_detected() -> None:
    """Nodes 3 and 4 cannot reach each other, so one of them must be excluded."""
    gone = cut(29.0, (3, 4, 0), (3, 4, 1))
    assert found(history(gone, ring_at=31.0, members=(1, 2, 3))) == set()
    assert found(history(gone, ring_at=31.0, members=(1, 3))) == {"all links cut"}


def test_a_ring_broken_by_one_link_failure_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("totemd.knet.knet.choose_links", lambda links, mode: list(links)[:1])
    outcome = run_seed(1, nodes=(3, 3), faults=PRESETS["links"], schedule=schedule("12 cut 0 1>2,2>1"))
    assert "links carry the ring" in {violation.property for violation in outcome.violations}


def test_an_unused_recovered_link_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("totemd.knet.link.Link.ponged", lambda link, sent_at, now, wire: None)
    outcome = run_seed(1, nodes=(3, 3), faults=PRESETS["links"], schedule=replace(schedule(), stops=()))
    assert "links are used again" in {violation.property for violation in outcome.violations}


def test_duplicate_delivery_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("totemd.knet.peer.Peer.take", lambda peer, number: True)
    outcome = run_seed(1, nodes=(3, 3), faults=PRESETS["links"], schedule=schedule(totem="link_mode active"))
    assert "only what was sent" in {violation.property for violation in outcome.violations}
