"""Each thing that stands in the way of a takeover or a drain, on prepared files and rings."""

from itertools import product

import pytest
from test_ha_placement import Site

from totemd import __version__
from totemd.client._decoding import decode
from totemd.client.records import Node, Status
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.definitions import FenceDevice, Fencing, Policy, Resources
from totemd.ha.core.model.paths import DEFINITIONS, FENCE_DEVICES
from totemd.ha.core.model.reports import DeviceReport
from totemd.ha.core.model.warning_kinds import FOLLOWED_CHECK
from totemd.ha.forecast import takeover
from totemd.ha.forecast.memory import overcommitted_now, shortage_in
from totemd.ha.forecast.order import stranded
from totemd.ha.forecast.prediction import NO_NODE, obstacle_without
from totemd.ha.forecast.results import Event, Fate, MemoryShortage, Move
from totemd.ha.forecast.voters import Replica
from totemd.ha.status import View
from totemd.ownership.rules import FROZEN, MANUAL, Blame, Terms
from totemd.record import replace
from worlds.many_services import daemon_replies

BOTH = (False, True)
LACK = Condition("missing", "/a", "/a is missing", Effect.LAST_RESORT)
BAR = Condition("unfit", "", "no unit", Effect.BARS)
CHECK_FAILS = Condition(FOLLOWED_CHECK, "", "it is no primary", Effect.BARS)
BY_HAND = Terms(mode=MANUAL)


class Files(Site):
    def record(self, name, **fields):
        self.snapshot.owners[name] = replace(self.snapshot.owners[name], **fields)

    def report(self, name, nodeid, *conditions, **fields):
        entries = self.snapshot.fitness[nodeid]
        entries[name] = replace(entries[name], conditions=conditions, **fields)

    def equip(self, *nodeids):
        for nodeid in nodeids:
            self.snapshot.fence_devices[nodeid] = FenceDevice("fence_test", 5.0)
            self.snapshot.versions[f"{FENCE_DEVICES}/{nodeid}"] = 7

    def view(self, *, lost=0, offline=(), read_only="", **status):
        replies = daemon_replies(len(self.snapshot.reports), lost)
        ring = replace(decode(Status, replies["status"]), version=__version__, **status)
        nodes = [decode(Node, node) for node in replies["nodes"]["nodes"]]
        replicas = [Replica(node.nodeid, node.nodeid not in offline) for node in nodes]
        return View(self.snapshot, ring, nodes, self.present, read_only, replicas)


def fates(view, event=Event.FAILURE):
    return {row.name: (row.outcome, row.nodeid, row.lack) for row in view.forecast(1, event).services}


def one_service(nodes=3, **settings):
    files = Files(*[0] * nodes)
    files.add("a", on=1, **settings)
    return files


@pytest.mark.parametrize(
    ("held", "without_device", "with_device", "once_off"),
    [
        ({}, "", "", ""),
        ({"terms": BY_HAND}, "yet to promise", "yet to promise", ""),
        ({"terms": BY_HAND, "state": "blocked"}, "to stop the service", "to stop the service", ""),
        ({"terms": Terms(mode=FROZEN)}, "yet to end", "yet to end", ""),
        ({"terms": BY_HAND, "escapes": True}, "outlast a kill", "outlast a kill", ""),
        ({"terms": BY_HAND, "may_return": True}, "outlast a kill", "outlast a kill", "outlast a kill"),
        ({"terms": BY_HAND, "unfenced_disk": True}, "outlast a kill", "outlast a kill", ""),
        ({"terms": BY_HAND, "power_fenced": True}, "has no device", "", ""),
    ],
)
def test_what_leaves_a_service_to_the_administrator(held, without_device, with_device, once_off):
    files = one_service()
    files.record("a", **held)
    causes = [takeover.why_not_freed(files.view(), "a")]
    files.equip(1)
    causes += [takeover.why_not_freed(files.view(), "a"), takeover.why_not_freed(files.view(), "a", is_off=True)]
    for cause, expected in zip(causes, (without_device, with_device, once_off), strict=True):
        assert bool(cause) == bool(expected)
        assert expected in cause
    assert takeover.why_not_freed(files.view(quorum_overlap="two_node"), "a", is_off=True) == "two_node"


def test_a_disk_without_an_owner_needs_the_device_of_each_allowed_node():
    for allow, devices, fencing in product(((), (1, 2)), ((), (1,), (1, 2), (2, 3)), Fencing):
        files = Files(0, 0, 0)
        files.add("a", allow=allow, fencing=fencing.value)
        files.equip(*devices)
        definition = replace(files.view().snapshot.definitions["a"], resources=Resources(("ha-lvm@a.service",)))
        is_safe = fencing is Fencing.POWER or (fencing is Fencing.AUTO and set(allow or (1, 2, 3)) <= set(devices))
        cause = takeover.why_not_freed(files.view().with_definitions({"a": definition}), "a")
        assert cause.startswith("ha-lvm@a.service has a disk") == (not is_safe) == bool(cause)


def test_a_device_counts_unless_all_who_test_it_fail_or_one_has_caught_it_lying():
    kinds = {"none": None, "works": {}, "fails": {"problem": "no route"}, "lies": {"lies": True}}
    for testers in product(kinds, repeat=2):
        files = one_service()
        files.record("a", terms=BY_HAND, power_fenced=True)
        files.equip(1)
        for nodeid, kind in enumerate(testers, 2):
            devices = [DeviceReport(1, 6, lies=True), DeviceReport(1, 8, lies=True), DeviceReport(4, 7, lies=True)]
            if kind != "none":
                devices.insert(0, DeviceReport(1, 7, **kinds[kind]))
            files.snapshot.reports[nodeid] = replace(files.snapshot.reports[nodeid], devices=tuple(devices))
        is_broken = "lies" in testers or ("fails" in testers and "works" not in testers)
        assert fates(files.view())["a"] == ((Fate.DOWN, None, "safety") if is_broken else (Fate.MOVES, 2, ""))


@pytest.mark.parametrize(
    ("nodes", "given", "lack", "drained"),
    [
        (3, {}, "", Fate.MOVES),
        (2, {}, "voters", Fate.MOVES),
        (3, {"lost": 1}, "votes", Fate.MOVES),
        (3, {"offline": (3,)}, "replicas", Fate.MOVES),
        (3, {"quorate": False}, "votes", Fate.STAYS),
        (3, {"read_only": "no majority"}, "replicas", Fate.STAYS),
        (3, {"quorum_overlap": "two_node"}, "safety", Fate.MOVES),
    ],
)
def test_a_takeover_needs_more_of_the_cluster_than_a_drain(nodes, given, lack, drained):
    view = one_service(nodes).view(**given)
    assert fates(view)["a"] == ((Fate.DOWN, None, lack) if lack else (Fate.MOVES, 2, ""))
    assert fates(view, Event.DRAIN)["a"][0] is drained
    for owner in (1, None):
        obstacle = obstacle_without(view, owner, [1, 2])
        assert (obstacle.lack if obstacle else "") == lack


def test_a_new_service_needs_another_usable_node_whichever_gets_it():
    view = Files(0, 0, 0, 0, 0, 0, 0).view(lost=1, offline=(3,))
    for owner, able in product((None, 1, 2), ([], [1], [2], [1, 2], [1, 3], [1, 7], [2, 3, 4])):
        usable = set(able) - {3, 7}
        has_standby = all(usable - {first} for first in ([owner] if owner else able or [1]))
        assert obstacle_without(view, owner, able) == (None if has_standby else NO_NODE)


@pytest.mark.parametrize(("given", "stops"), [({}, False), ({"lost": 1}, True), ({"quorate": False}, False)])
def test_the_other_nodes_stop_their_services_when_quorum_is_lost_except_in_maintenance(given, stops):
    files = one_service()
    for name in ("b", "c", "frozen"):
        files.add(name, on=2)
    files.add("stopping", on=2, started=False)
    files.add("unplaced")
    files.record("frozen", terms=Terms(mode=FROZEN))
    others = fates(files.view(**given))
    del others["a"]
    assert others == dict.fromkeys("bc" * stops, (Fate.DOWN, None, "votes"))


@pytest.mark.parametrize(
    ("held", "drained"),
    [
        ({"state": "blocked", "terms": BY_HAND}, Fate.STAYS),
        ({"blame": Blame(1, is_final=True)}, None),
    ],
)
def test_a_service_that_has_failed_to_stop_goes_nowhere(held, drained):
    files = one_service()
    files.record("a", **held)
    assert fates(files.view()) == {"a": (Fate.DOWN, None, "safety")}
    if drained:
        assert fates(files.view(), Event.DRAIN) == {"a": (drained, None, "safety")}


@pytest.mark.parametrize("copy", [{"stray": True}, {"stray": True, "unobserved": True}], ids=["seen", "possible"])
def test_a_copy_holds_a_service_back_until_its_own_node_fails(copy):
    files = one_service()
    files.report("a", 3, **copy)
    files.add("b", allow=(1, 2))
    files.report("b", 1, **copy)
    files.add("c", allow=(1,))
    files.report("c", 1, **copy)
    view = files.view()
    assert fates(view) == {"a": (Fate.DOWN, None, "safety"), "b": (Fate.MOVES, 2, "")}
    assert fates(view, Event.DRAIN) == {"a": (Fate.STAYS, None, "safety")}
    assert [view.has_copy(view.placement("a"), nodeid) for nodeid in (2, 3)] == [False, "unobserved" not in copy]
    assert ("acknowledge a unobserved:3`" in view.why_held_back("a")) == ("unobserved" in copy)
    assert [row.source for row in view.forecast(1).services] == [1, None]


@pytest.mark.parametrize(
    ("conditions", "given", "failed", "drained"),
    [
        ((), {}, Fate.MOVES, Fate.MOVES),
        ((LACK,), {}, Fate.LAST_RESORT, Fate.LAST_RESORT),
        ((BAR,), {}, Fate.DOWN, Fate.DOWN),
        ((CHECK_FAILS,), {}, Fate.FOLLOWS_CHECK, Fate.DOWN),
        ((CHECK_FAILS, LACK), {}, Fate.DOWN, Fate.DOWN),
        ((BAR, CHECK_FAILS), {}, Fate.DOWN, Fate.DOWN),
        ((), {"offline": (2,)}, Fate.DOWN, Fate.DOWN),
        ((CHECK_FAILS,), {"offline": (2,)}, Fate.DOWN, Fate.DOWN),
        ((LACK,), {"offline": (3, 4)}, Fate.DOWN, Fate.LAST_RESORT),
    ],
)
def test_what_the_only_standby_makes_of_a_service(conditions, given, failed, drained):
    files = one_service(5, allow=(1, 2), memory_mib=3)
    files.snapshot.reports[2] = replace(files.snapshot.reports[2], memory_mib=2)
    files.report("a", 2, *conditions, check_fails=CHECK_FAILS in conditions)
    for event, fate in ((Event.FAILURE, failed), (Event.DRAIN, drained)):
        forecast = files.view(**given).forecast(1, event)
        (row,) = forecast.services
        arrives = fate in (Fate.MOVES, Fate.LAST_RESORT)
        assert (row.outcome, row.nodeid, row.fits) == ((fate, 2, False) if arrives else (fate, None, None))
        assert row.lack == ("" if fate in (Fate.MOVES, Fate.FOLLOWS_CHECK) else "node")
        assert [(short.nodeid, short.missing_mib) for short in forecast.memory] == [(2, 1)] * arrives
        assert shortage_in(forecast) == (MemoryShortage(1, ("a",), 1) if arrives else None)


@pytest.mark.parametrize(
    ("owner", "state", "conditions", "moves"),
    [
        (1, "running", (), True),
        (1, "running", (LACK,), False),
        (1, "running", (BAR,), False),
        (2, "running", (), True),
        (2, "starting", (), True),
        (2, "blocked", (), False),
        (0, "", (BAR,), False),
    ],
)
def test_a_service_moves_only_if_the_one_before_it_would_run(owner, state, conditions, moves):
    files = one_service(after=("db", "removed"))
    files.add("db", on=owner, allow=(owner, 2))
    files.report("db", 2, *conditions)
    if owner:
        files.record("db", state=state)
    outcome, _, lack = fates(files.view())["a"]
    assert (outcome, lack) == ((Fate.MOVES, "") if moves else (Fate.DOWN, "service"))


def test_a_failed_start_or_a_cycle_strands_only_what_comes_after_it():
    files = Files(0)
    order = {"fails": (), "works": (), "a": ("works", "fails"), "b": ("works",), "c": ("b", "runs"), "x": "y", "y": "x"}
    for name, after in order.items():
        files.add(name, after=tuple(after))
    files.add("runs")
    starting = {name: name != "fails" for name in order}
    assert stranded(files.placements(), starting, "runs".__eq__) == {"a": "fails", "x": "y", "y": "x"}


def test_the_lot_of_a_service_with_an_invalid_definition_is_unknown():
    files = one_service()
    for name, nodeid in (("b", 1), ("c", 2)):
        files.claim(name, nodeid)
        files.snapshot.invalid[f"{DEFINITIONS}/{name}"] = "no JSON"
    files.snapshot.invalid |= {f"{directory}/d": "no JSON" for directory in ("/a", "/z")}
    assert files.view().names == ["a", "b", "c"]
    assert fates(files.view()) == {"a": (Fate.MOVES, 2, ""), "b": (Fate.UNKNOWN, None, "")}


@pytest.mark.parametrize("event", Event)
@pytest.mark.parametrize("hindrance", ["", "copy", "doubt", "order", "starting", "maintenance"])
def test_a_service_makes_room_for_its_partner_if_it_could_start_elsewhere(hindrance, event):
    files = one_service(allow=(1, 2))
    files.add("stopped", started=False)
    files.add("b", on=2, apart_from=("a",), after=("stopped",) if hindrance == "order" else ("a",))
    files.report("b", 3, stray=hindrance == "copy", unobserved=hindrance == "doubt")
    files.record("b", state="starting" if hindrance == "starting" else "running")
    files.snapshot.policy = Policy(maintenance=hindrance == "maintenance")
    assert fates(files.view(), event).get("b") == (None if hindrance else (Fate.MOVES, 3, ""))


def test_only_a_service_that_can_start_or_has_to_stay_takes_up_memory():
    files = Files(1, 1, 1)
    files.add("stays", 2, on=1, maintenance=True)
    files.add("stopped", started=False)
    files.add("waits", 3, allow=(2,), after=("stopped",))
    files.add("starts", 5, allow=(3,))
    memory = files.view().forecast(1, Event.DRAIN).memory
    assert [(short.nodeid, short.needed_mib, short.missing_mib) for short in memory] == [(1, 2, 1), (3, 5, 4)]


@pytest.mark.parametrize(("capacity", "relief"), [(9, None), (8, "a"), (7, "a"), (6, "b"), (4, "ab"), (3, "")])
def test_moves_are_offered_only_if_they_end_a_shortage(capacity, relief):
    files = Files(capacity, 20, 1)
    files.add("a", 2, on=1)
    files.add("b", 3, on=1)
    files.add("fixed", 4, on=1, allow=(1,))
    files.add("other", 2, on=3)
    found = {short.nodeid: short.relief for short in overcommitted_now(files.view())}
    assert found.pop(3) == (Move("other", 2),)
    assert found == ({} if relief is None else {1: tuple(Move(name, 2) for name in relief)})
    files.snapshot.policy = Policy(maintenance=True)
    assert not any(short.relief for short in overcommitted_now(files.view()))


def test_a_runner_of_a_skipped_release_counts_until_its_member_is_upgraded():
    for nodeid, is_present in product((2, 3), BOTH):
        files = one_service()
        files.equip(1, 2, 3)
        files.snapshot.reports[nodeid] = replace(files.snapshot.reports[nodeid], version="")
        if not is_present:
            del files.present[f"r{nodeid}"]
        view = files.view(lost=1)
        assert view.too_old == ({nodeid} if is_present or nodeid == 3 else set())
        assert view.fenceable == {1, 2, 3} - view.too_old
