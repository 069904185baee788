"""Which service a rebalance chooses, and the parts of a placement that it goes by, on prepared files."""

from collections import Counter
from itertools import product
from random import Random

import pytest
from test_ha_obstacles import BAR, BOTH, BY_HAND, LACK, Files

from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.definitions import Policy
from totemd.ha.core.model.reports import Exposure, ManagedUnit
from totemd.ha.core.model.warning_kinds import NO_CARRIER, NO_UPLINK
from totemd.ha.core.placing.balance import is_movable, rebalance, relief
from totemd.ha.core.placing.layout import Destination, Layout, partners_of
from totemd.ha.core.placing.plan import live_destination
from totemd.ownership.migration import Migration
from totemd.ownership.rules import Blame, Contender


def moves(files, search=rebalance, silent=()):
    return {name: destination.nodeid for name, destination in search(files.view().placements, silent).items()}


@pytest.mark.parametrize(
    ("settings", "held", "standby"),
    [
        ({"started": False}, {}, {}),
        ({"maintenance": True}, {}, {}),
        ({"request": 1, "target": 2}, {}, {}),
        ({"after": ("stopped",)}, {}, {}),
        ({}, {"state": "starting"}, {}),
        ({}, {"blame": Blame(2, is_final=True, suspends=False)}, {}),
        ({}, {"migration": Migration(1, 2)}, {}),
        ({}, {}, {"stray": True}),
        ({}, {}, {"unobserved": True}),
    ],
)
def test_only_a_service_that_runs_undisturbed_may_move(settings, held, standby):
    files = Files(0, 0, 0)
    files.add("stopped", started=False)
    files.add("calm", on=1)
    files.add("drained", on=3)
    files.snapshot.policy = Policy(drained=(3,))
    files.add("a", on=1, **settings)
    files.record("a", **held)
    files.report("a", 2, **standby)
    assert [name for name, one in files.view().placements.items() if is_movable(one)] == ["calm"]


@pytest.mark.parametrize("first", range(4))
def test_the_service_moves_whose_move_disturbs_least(first):
    files = Files(0, 0)
    for name, memory_mib in [("z-small", 1), ("y-large", 2), ("x-disk", 0), ("w-needed", 0)][first:]:
        files.add(name, memory_mib, on=1)
    if first <= 2:
        files.report("x-disk", 1, units=(ManagedUnit("srv.mount", disk=True),))
    files.add("client", on=1, allow=(1,), after=("w-needed",))
    for number in range(3 - first):
        files.add(f"other{number}", on=2, allow=(2,))
    assert [name[0] for name in moves(files)] == ["zyxw"[first]]


@pytest.mark.parametrize(
    ("missing", "room", "evicted"),
    [(0, 9, ""), (1, 9, "a"), (2, 9, "b"), (3, 9, "d"), (4, 9, "d"), (5, 9, "ad"), (6, 9, "bd"), (4, 3, "ab")],
)
def test_a_shortage_costs_the_smallest_service_that_ends_it_or_else_the_largest(missing, room, evicted):
    files = Files(9 - missing, room)
    for name, memory_mib in {"a": 1, "b": 2, "c": 2, "d": 4, "none": 0}.items():
        files.add(name, memory_mib, on=1)
    assert moves(files, relief) == dict.fromkeys(evicted, 2)


def test_a_silent_node_neither_gives_nor_gets_and_a_node_with_failures_gets_nothing():
    files = Files(0, 0, 0)
    for name in "ab":
        files.add(name, on=1)
    assert [moves(files, silent=silent) for silent in ((), (1,), (2,), (2, 3))] == [{"a": 2}, {}, {"a": 3}, {}]
    files.report("a", 2, failures=1)
    assert moves(files) == {"a": 3}


def misfit(files, where):
    """Return how bad a placement is, by the criteria of the manual in their order."""
    definitions = files.snapshot.definitions
    used = Counter()
    for name, nodeid in where.items():
        used[nodeid] += definitions[name].memory_mib
    missing = sum(max(0, mib - files.snapshot.reports[nodeid].memory_mib) for nodeid, mib in used.items())
    pairs = {frozenset((name, other)) for name in where for other in definitions[name].apart_from}
    clashes = sum(len({where[name] for name in pair}) == 1 for pair in pairs)
    ranks = sum((*definitions[name].prefer, nodeid).index(nodeid) for name, nodeid in where.items())
    return missing, clashes, ranks, sum(count**2 for count in Counter(where.values()).values())


@pytest.mark.parametrize("is_tight", BOTH)
def test_a_rebalance_overfills_no_node_and_with_enough_memory_leaves_no_better_move(is_tight):
    draw = Random(1)
    nodeids = (1, 2, 3, 4)
    for _ in range(100):
        files = Files(*(draw.randint(4, 10) if is_tight else 100 for _ in nodeids))
        before = {name: draw.choice((1, 1, 2, 3)) for name in "abcdefg"[: draw.randint(3, 7)]}
        sizes = {name: draw.randint(1, 4) for name in before}
        for name, nodeid in before.items():
            prefer = tuple(draw.sample(nodeids, draw.choice((0, 0, 1, 2))))
            apart_from = tuple(draw.sample(sorted(before.keys() - {name}), draw.choice((0, 0, 1, 2))))
            files.add(name, sizes[name], on=nodeid, prefer=prefer, apart_from=apart_from)
        found = moves(files)
        after = before | found
        assert all(before[name] != nodeid for name, nodeid in found.items())
        assert misfit(files, after) < misfit(files, before) or not found
        for nodeid in found.values():
            peak_mib = sum(sizes[name] for name in before if nodeid in (before[name], after[name]))
            assert peak_mib <= files.snapshot.reports[nodeid].memory_mib
        for name, nodeid in () if is_tight else product(after, nodeids):
            assert misfit(files, after | {name: nodeid}) >= misfit(files, after)


def test_a_layout_counts_what_is_put_and_taken():
    draw = Random(1)
    sizes = {"a": 0, "b": 1, "c": 3, "d": 6}
    capacities = {1: 0, 2: 3, 3: 7}
    files = Files(*capacities.values())
    for name, size in sizes.items():
        files.add(name, size)
    layout = Layout(files.placements())
    where = {}
    for _ in range(200):
        name = draw.choice(sorted(sizes))
        assert layout.take([name]) == ({name: where.pop(name)} if name in where else {})
        lacks = {}
        for nodeid, capacity in capacities.items():
            here = [other for other in where if where[other] == nodeid]
            assert (layout.load[nodeid], layout.used_mib[nodeid]) == (len(here), sum(map(sizes.get, here)))
            lacks[nodeid] = max(0, sum(map(sizes.get, [*here, name])) - capacity) if capacity and sizes[name] else 0
            assert layout.missing_mib(name, nodeid) == lacks[nodeid]
        nodeid = where[name] = draw.choice(sorted(capacities))
        layout.put({name: nodeid})
        assert layout.total_missing_mib([name, name]) == lacks[nodeid]
        assert layout.destination(name).fits == (None if sizes[name] and nodeid == 1 else not lacks[nodeid])


def test_partners_are_mutual_and_a_service_is_not_its_own():
    files = Files(0)
    for name, others in {"a": "", "b": "abcx", "c": ""}.items():
        files.add(name, apart_from=tuple(others))
    assert partners_of(files.placements()) == {"a": {"b"}, "b": {"a", "c"}, "c": {"b"}}


@pytest.mark.parametrize(("capacity", "fits"), [(0, None), (5, False), (8, False), (9, True)])
def test_a_live_move_needs_room_beside_the_guests_that_come_and_go(capacity, fits):
    files = Files(20, capacity, 20)
    files.add("a", 2, on=1)
    for name, size, source, target in (("goes", 3, 2, 3), ("comes", 4, 3, 2)):
        files.add(name, size, on=source)
        files.record(name, migration=Migration(source, target))
    assert live_destination(files.placements(), "a", 2) == Destination(2, fits)
    assert live_destination(files.placements(), "a", 1) is None


def test_the_target_of_a_migration_is_the_heir_while_it_could_claim():
    for owner, started, is_barred, is_drained, has_receiver in product((1, 2, 3), *[BOTH] * 4):
        files = Files(0, 0, 0)
        files.add("a", on=owner, started=started)
        files.record("a", migration=Migration(2, 3))
        files.report("a", 3, *[BAR] * is_barred, has_receiver=has_receiver)
        files.snapshot.policy = Policy(drained=(3,) * is_drained)
        # Once the source has let go, only memory that waits on the target makes that the heir.
        would_claim = (has_receiver or not is_drained) if owner == 2 else (has_receiver and not is_drained)
        is_heir = started and not is_barred and would_claim
        assert files.placements()["a"].heir == (3 if is_heir else 0)


def test_where_a_service_has_come_from_counts_until_the_next_request():
    for instance, ran_on, request, for_shutdown in product(("r2", "lost", ""), (0, 1, 2, 3), (0, 1, 2), BOTH):
        files = Files(0, 0, 0)
        files.add("a", on=2, request=request)
        files.record("a", owner=Contender(instance, 2), ran_on=ran_on, request=1, left_for_shutdown=for_shutdown)
        standing = files.placements()["a"].standing
        assert standing.is_requested == (request != 1)
        assert standing.former_owner == (2 if request == 1 and (instance or for_shutdown) else 0)
        assert standing.origin == (ran_on if request == 1 and not instance and ran_on != 2 else 0)
        assert (standing.host, standing.is_held) == (2 if instance else 0, instance == "r2")


@pytest.mark.parametrize(
    ("held", "has_never_run", "spares_host", "may_fence"),
    [
        ({}, False, False, True),
        ({"ran_on": 0}, True, True, True),
        ({"is_unproven": True}, True, True, True),
        ({"may_return": True}, False, False, False),
        ({"is_unproven": True, "blame": Blame(1, suspends=False)}, False, False, True),
        ({"blame": Blame(1, suspends=False, is_final=True)}, False, True, True),
        ({"is_unproven": True, "blame": Blame(1, suspends=False, is_final=True)}, True, True, True),
        ({"blame": Blame(1)}, True, True, True),
        ({"blame": Blame(1, is_final=True)}, True, True, False),
    ],
)
def test_when_a_failed_stop_may_cost_a_host(held, has_never_run, spares_host, may_fence):
    files = Files(0, 0)
    files.equip(1)
    files.add("a", on=1)
    files.record("a", **{"ran_on": 1, "terms": BY_HAND, **held})
    placement = files.placements()["a"]
    assert (placement.standing.has_never_run, placement.standing.spares_host) == (has_never_run, spares_host)
    assert (placement.may_fence(1), placement.may_fence(2)) == (may_fence, False)


def test_a_service_without_a_record_has_no_past():
    files = Files(0)
    files.add("a")
    standing = files.placements()["a"].standing
    assert (standing.owner, standing.host, standing.former_owner, standing.origin) == (0, 0, 0, 0)
    assert not any((standing.released, standing.is_held, standing.is_requested, standing.runs, standing.can_stop))
    assert (standing.has_never_run, standing.needs_node, standing.awaits_fencing) == (True, True, False)


@pytest.mark.parametrize(("kind", "refuges"), [(NO_UPLINK, {5}), (NO_CARRIER, {3, 4, 5})])
def test_each_standby_is_judged_as_a_refuge_by_itself(kind, refuges):
    loss = Condition(kind, "a", "no cable", Effect.LEAVES)
    other_loss = Condition(NO_UPLINK, "b", "no cable", Effect.LEAVES)
    proof = Exposure(ruled_out=(loss.id, other_loss.id))
    files = Files(0, 0, 0, 0, 0)
    files.add("a", on=1)
    files.report("a", 1, LACK, loss, other_loss)
    files.report("a", 2, loss, exposure=proof)
    files.report("a", 3, exposure=Exposure(ruled_out=(loss.id,)))
    files.report("a", 4, LACK, exposure=proof)
    files.report("a", 5, exposure=proof)
    plight = files.placements()["a"].eligibility.plight
    assert (plight.condition, plight.lacks_carrier, plight.refuges) == (loss, kind == NO_CARRIER, refuges)


def test_only_a_report_of_a_connected_runner_on_the_present_revision_counts():
    files = Files(4, 5, 6, 7, 8)
    files.add("a", revision=1)
    for nodeid, revision in enumerate((0, 1, 2, 1, 1), 1):
        files.report("a", nodeid, revision=revision)
    files.present |= {"r4": 3, "r5": 6}
    sightings = files.placements()["a"].sightings
    assert sightings.unexamined(range(1, 6)) == [1, 3, 4, 5]
    assert [sightings.capacity_mib(nodeid) for nodeid in range(1, 6)] == [4, 5, 6, 0, 0]
