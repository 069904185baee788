"""The forecast, the rebalance and the cure for a lack of memory, against what real runners then do.

These clusters always keep quorum and their files. tests/sim/test_sim_survival.py takes those away.
"""

import cProfile
import pstats
from collections import Counter
from random import Random

import pytest
from test_ha_decisions import Node, RunnerWorld

from markers import slow
from totemd import __version__
from totemd.client._decoding import decode
from totemd.client.records import Node as KnownNode
from totemd.client.records import Status, Votes
from totemd.documents import encode
from totemd.ha.core.lifecycle.failback import FAILBACK_S
from totemd.ha.core.model.definitions import Definition, FenceDevice, Fencing, Policy, Resources
from totemd.ha.core.model.observation import maybe_present, unlikely
from totemd.ha.core.model.paths import DEFINITIONS, FENCE_DEVICES, OWNERS, POLICY
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.node.runner import Runner
from totemd.ha.core.placing.balance import rebalance
from totemd.ha.core.ports import Power
from totemd.ha.forecast.results import Event, Fate, MemoryShortage
from totemd.ha.forecast.voters import Replica
from totemd.ha.status import View
from totemd.ownership.migration import Migration
from totemd.ownership.rules import Terms
from totemd.ownership.states import State
from totemd.record import replace
from worlds.many_services import daemon_replies, service_files

TERMS = Terms(0.5, 0.5)


class Host(Node):
    memory_mib = 0

    def restart(self, boot_id="first"):
        super().restart(boot_id)
        self.runner = Runner(self.me, self, boot_id, self.memory_mib)

    def call_agent(self, nodeid, action, deadline, done):
        power = Power.OFF if action == "off" else Power.ON
        answer = (Power.UNKNOWN, "no route") if nodeid in self.cluster.broken_devices else (power, "")
        self.writes.append((lambda _, now: done(*answer, now), 0))
        return lambda: None


class Site(RunnerWorld):
    """Each argument is a node's memory."""

    def __init__(self, *capacities):
        super().__init__()
        self.files = {}
        self.size = len(capacities)
        self.broken_devices = set()
        self.nodes = {}
        for nodeid, capacity in enumerate(capacities, 1):
            host = self.nodes[nodeid] = Host(self, nodeid)
            host.workloads = {}
            host.memory_mib = capacity
            host.restart()

    def lease(self, node):
        without_store = tuple(nodeid for nodeid, host in self.nodes.items() if not host.has_store)
        return replace(super().lease(node), dispensable=tuple(self.nodes), without_store=without_store)

    def add(self, name, **settings):
        definition = Definition(Resources((f"{name}.service",)), TERMS, revision=1, **settings)
        self.put(f"{DEFINITIONS}/{name}", encode(definition))

    def edit(self, name, **settings):
        self.put(f"{DEFINITIONS}/{name}", encode(replace(self.snapshot.definitions[name], **settings)))

    def move(self, name, nodeid):
        self.edit(name, request=self.snapshot.definitions[name].request + 1, target=nodeid)

    def drain(self, *nodeids):
        self.put(POLICY, encode(Policy(drained=nodeids)))

    def where(self):
        running = {}
        for nodeid, host in self.nodes.items():
            for name, workload in host.workloads.items():
                if workload.state is State.RUNNING:
                    assert name not in running
                    running[name] = nodeid
        return running

    def settle(self, step_s=0.25, quiet_steps=8):
        """Run until nothing has been written for a while, and return where the services run."""
        quiet = 0
        for _ in range(400):
            version = self.version
            self.run(step_s, 1)
            quiet = quiet + 1 if self.version == version else 0
            if quiet == quiet_steps:
                return self.where()
        raise AssertionError("the runners never rest")

    def come_to_rest(self):
        """Also wait for the moves for failback, and to be apart."""
        for _ in range(10):
            before = self.settle()
            self.run(FAILBACK_S + 1, 80)
            if self.settle() == before:
                return before
        raise AssertionError("the services never rest")

    def view(self):
        replies = daemon_replies(self.size)
        ring = decode(Status, replies["status"])
        # Votes and replicas are so many that no failure matters.
        ring = replace(ring, votes=replace(ring.votes, quorum=1), version=__version__)
        replicas = [Replica(nodeid, host.has_store) for nodeid, host in self.nodes.items()]
        replicas += [Replica(100 + number, True) for number in range(9)]
        nodes = [decode(KnownNode, node) for node in replies["nodes"]["nodes"]]
        return View(self.snapshot, ring, nodes, self.present, "", replicas, entries=self.entries)

    def missing_mib(self):
        """Return what each node lacks, by the test's own count."""
        used = Counter()
        for name, nodeid in self.where().items():
            used[nodeid] += self.snapshot.definitions[name].memory_mib
        capacities = {nodeid: host.memory_mib for nodeid, host in self.nodes.items() if host.memory_mib}
        return {nodeid: used[nodeid] - mib for nodeid, mib in capacities.items() if used[nodeid] > mib}


def some(draw, things):
    """Return none, one or two of them."""
    things = list(things)
    return draw.sample(things, min(len(things), draw.choice((0, 1, 2, 2))))


def drawn_services(draw):
    """Return a site whose services have all kinds of settings, and have yet to be started."""
    site = Site(*(draw.choice((0, 8, 8, 12, 16)) for _ in range(draw.randint(3, 5))))
    nodeids = list(site.nodes)
    names = [f"s{number}" for number in range(draw.randint(5, 9))]
    settings = {name: {"memory_mib": draw.choice((0, 1, 3, 5, 7))} for name in names}
    for name in some(draw, names):
        settings[name]["allow"] = tuple(draw.sample(nodeids, 2))
    for name in some(draw, names) + some(draw, names):
        settings[name] |= {"prefer": tuple(draw.sample(nodeids, draw.randint(1, 2))), "failback": draw.random() < 0.5}
    for name in some(draw, names):
        settings[name]["apart_from"] = tuple(draw.sample([other for other in names if other != name], 2))
    for name in some(draw, names[2:]) + some(draw, names[2:]):
        settings[name]["after"] = tuple(draw.sample(names[: names.index(name)], draw.randint(1, 2)))
    for name in some(draw, names):
        settings[name]["fencing"] = draw.choice((Fencing.POWER, Fencing.NONE)).value
    for name in names:
        site.add(name, **settings[name])
    return site


def add_faults(draw, site):
    names = list(site.snapshot.definitions)
    nodeids = list(site.nodes)
    # Most faults matter only on several nodes at once.
    for fault in some(draw, ["problem", "unlikely"]) + some(draw, ["problem", "unlikely", "blind"]):
        name = draw.choice(names)
        for nodeid in draw.sample(nodeids, 1 if fault == "blind" else draw.randint(1, len(nodeids))):
            workload = site.nodes[nodeid].workloads[name]
            if workload.state is State.RUNNING:
                continue
            if fault == "problem":
                workload.problem = "the unit is not installed"
            else:
                workload.probed = unlikely("a file is missing") if fault == "unlikely" else maybe_present("no answer")
    for name in some(draw, names):
        unit = draw.choice((ManagedUnit("a", escapes=True), ManagedUnit("srv.mount")))
        for host in site.nodes.values():
            host.workloads[name].units = (unit,)
    for name in some(draw, names) if draw.random() < 0.3 else ():
        site.edit(name, **draw.choice(({"maintenance": True}, {"started": False})))
    if draw.random() < 0.3:
        site.drain(*some(draw, nodeids))
    site.come_to_rest()
    idle = [nodeid for nodeid in nodeids if nodeid not in site.where().values()]
    for nodeid in some(draw, idle):
        site.nodes[nodeid].has_store = False


def drawn_site(draw):
    site = drawn_services(draw)
    if draw.random() < 0.6:
        for nodeid in draw.sample(list(site.nodes), site.size - draw.randint(0, 1)):
            site.put(f"{FENCE_DEVICES}/{nodeid}", encode(FenceDevice("fence_test", 5.0)))
        site.broken_devices = set(draw.sample(list(site.nodes), draw.choice((0, 0, 1, 2))))
    site.settle()
    add_faults(draw, site)
    return site


@pytest.mark.parametrize("event", Event)
@pytest.mark.parametrize("seed", [*range(6), *slow(*range(6, 150))])
def test_what_is_foreseen_happens_and_nothing_else(seed, event):
    draw = Random(seed)
    site = drawn_site(draw)
    before = site.come_to_rest()
    nodeid = draw.choice([*before.values()] or [1])
    view = site.view()
    forecast = view.forecast(nodeid, event)
    if event is Event.FAILURE:
        del site.nodes[nodeid]
    else:
        site.drain(*{*site.snapshot.policy.drained, nodeid})
    site.run(12, 48)
    after = site.settle()
    expected = dict(before)
    for row in forecast.services:
        if row.outcome is Fate.DOWN:
            expected.pop(row.name, None)
        elif row.outcome is not Fate.STAYS:
            # In this world, even a last resort works.
            expected[row.name] = row.nodeid
    has_last_resort = any(row.outcome is Fate.LAST_RESORT for row in forecast.services)
    if any(row.source not in (None, nodeid) for row in forecast.services):
        site.run(FAILBACK_S, 80)
        after = site.settle()
    elif not has_last_resort:
        assert site.come_to_rest() == after, "a move was not foreseen"
    if has_last_resort:
        # So do the services that were expected to wait for it.
        waiting = {row.name for row in forecast.services if row.lack == "service"}
        after = {name: host for name, host in after.items() if name not in waiting}
    else:
        assert site.missing_mib().items() <= {(short.nodeid, short.missing_mib) for short in forecast.memory}
    assert after == expected, [row.text for row in forecast.services]

    for name in (name for name, host in before.items() if host == nodeid and event is Event.FAILURE):
        service = view.service(name)
        is_ready = name in after and any(node.ready for node in service.nodes if node.nodeid == after[name])
        assert is_ready == (not service.no_takeover), name


def test_a_guest_that_is_on_its_way_is_not_planned_another_move():
    site = Site(0, 0, 0)
    site.add("db", prefer=(3,), allow=(2, 3))
    site.add("web", prefer=(1,), apart_from=("db",))
    assert site.settle() == {"db": 3, "web": 1}
    moving = replace(site.record, migration=Migration(source=1, target=2))
    site.put(f"{OWNERS}/web", encode(moving))
    assert site.placement.heir == 2
    assert [row.name for row in site.view().forecast(3).services] == ["db"]


def test_an_owner_that_cannot_read_the_files_follows_neither_a_drain_nor_a_failback():
    site = Site(0, 0, 0)
    site.add("a", prefer=(1,))
    site.add("b", prefer=(3,), allow=(1, 3))
    site.add("c", prefer=(1,), allow=(1, 2), apart_from=("b",))
    site.drain(2)
    site.settle()
    site.drain()
    site.nodes[1].has_store = False
    before = site.come_to_rest()
    view = site.view()
    assert {row.name: row.outcome for row in view.forecast(1, Event.DRAIN).services} == dict.fromkeys("ac", Fate.STAYS)
    assert [row.name for row in view.forecast(3).services] == ["b"]
    site.drain(1)
    assert site.come_to_rest() == before


@pytest.mark.parametrize(
    ("neighbour", "moving"), [("plain", {"a", "b"}), ("in maintenance", set()), ("may return", {"a"})]
)
def test_a_power_off_is_not_counted_on_beside_maintenance_nor_for_a_payload_that_may_return(neighbour, moving):
    site = Site(0, 0, 0)
    for nodeid in site.nodes:
        site.put(f"{FENCE_DEVICES}/{nodeid}", encode(FenceDevice("fence_test", 5.0)))
    site.add("a", prefer=(1,), fencing=Fencing.POWER.value)
    site.add("b", prefer=(1,))
    site.settle()
    if neighbour == "in maintenance":
        site.edit("b", maintenance=True)
    elif neighbour == "may return":
        site.nodes[1].workloads["b"].units = (ManagedUnit("b.service", may_return=True),)
    site.settle()
    rows = site.view().forecast(1).services
    assert {row.name: row.lack for row in rows} == {name: "" if name in moving else "safety" for name in "ab"}
    del site.nodes[1]
    site.run(12, 48)
    assert site.settle().keys() == moving


@pytest.mark.parametrize(
    ("nodes", "damaged", "is_writable"), [(3, (1,), True), (3, (2,), False), (4, (2,), True), (4, (2, 3), False)]
)
def test_a_takeover_needs_half_of_the_replicas_intact(nodes, damaged, is_writable):
    view = large_view(nodes, 1)
    replicas = [Replica(nodeid, True, damaged=nodeid in damaged) for nodeid in view.members]
    view = View(view.snapshot, view.ring, view.nodes, view.present, "", replicas)
    forecast = view.forecast(1)
    assert forecast.files.writable == is_writable
    assert [row.lack for row in forecast.services] == ["" if is_writable else "replicas"]


def test_a_rebalance_moves_nothing_to_a_last_resort():
    site = Site(0, 0)
    site.drain(2)
    site.add("a")
    site.add("b")
    site.settle()
    site.drain()
    site.nodes[2].workloads["a"].probed = unlikely("a file is missing")
    site.settle()
    assert spread(site) == {"b": 2}


def test_nothing_is_foreseen_to_move_for_a_drain_that_cannot_be_written():
    view = large_view(3, 3)
    view = View(view.snapshot, view.ring, view.nodes, view.present, "no majority", [Replica(1, True)])
    assert [row.outcome for row in view.forecast(1, Event.DRAIN).services] == [Fate.STAYS]


@pytest.mark.parametrize(("nodes", "is_kept"), [(1, False), (3, True)])
def test_without_a_quorum_provider_no_votes_are_counted(nodes, is_kept):
    view = large_view(nodes, 1)
    ring = replace(view.ring, provider=None, votes=Votes(0, 0, 0, 0))
    quorum = View(view.snapshot, ring, view.nodes, view.present, "").forecast(1).quorum
    assert quorum.kept == is_kept
    assert "0" not in quorum.text


def gathered(draw):
    """Return a site on which drains have gathered the services, and have ended."""
    site = drawn_services(draw)
    site.settle()
    for name in some(draw, site.snapshot.definitions):
        site.nodes[draw.choice(list(site.nodes))].workloads[name].probed = unlikely("a file is missing")
    site.drain(*draw.sample(list(site.nodes), site.size - draw.randint(1, 2)))
    site.settle()
    site.drain()
    site.come_to_rest()
    return site


def misfit(site):
    """Return how bad the placement is, by the criteria of the manual in their order."""
    where = site.where()
    definitions = site.snapshot.definitions
    pairs = {frozenset((name, other)) for name in where for other in definitions[name].apart_from if other in where}
    clashes = sum(len({where[name] for name in pair}) == 1 for pair in pairs)
    ranks = sum((*definitions[name].prefer, nodeid).index(nodeid) for name, nodeid in where.items())
    return sum(site.missing_mib().values()), clashes, ranks, sum(count**2 for count in Counter(where.values()).values())


def spread(site):
    return {name: destination.nodeid for name, destination in rebalance(site.view().placements, ()).items()}


@pytest.mark.parametrize("seed", [*range(4), *slow(*range(4, 80))])
def test_a_rebalance_improves_the_placement_and_then_nothing_moves(seed):
    site = gathered(Random(seed))
    for _ in range(5):
        if not rebalance_has_freed_memory(site):
            break
    after = site.where()
    assert site.come_to_rest() == after
    assert spread(site) == {}


def rebalance_has_freed_memory(site):
    before = site.where()
    misfit_before = misfit(site)
    view = site.view()
    moves = spread(site)
    memory_mib = {name: definition.memory_mib for name, definition in site.snapshot.definitions.items()}
    for name, nodeid in moves.items():
        assert view.service(name).nodes[nodeid - 1].ready
        # All moves begin together, and one that leaves may take longer than one that comes.
        peak_mib = sum(memory_mib[other] for other in before if nodeid in (before[other], moves.get(other)))
        capacity_mib = site.nodes[nodeid].memory_mib
        assert peak_mib <= capacity_mib or not (capacity_mib and memory_mib[name])
        site.move(name, nodeid)
    assert site.settle() == before | moves
    assert misfit(site) < misfit_before or not moves
    return any(memory_mib[name] for name in moves)


def test_a_rebalance_does_not_count_on_memory_that_is_yet_to_be_freed():
    site = Site(8, 8, 8)
    site.add("a", memory_mib=5, prefer=(1,))
    site.add("b", memory_mib=5, prefer=(2,))
    site.settle()
    site.edit("a", prefer=(2,))
    site.edit("b", prefer=(3,))
    site.settle()
    assert spread(site) == {"b": 3}
    site.move("b", 3)
    site.settle()
    assert spread(site) == {"a": 2}


@pytest.mark.parametrize("seed", [*range(4), *slow(*range(4, 80))])
def test_the_cure_for_a_lack_of_memory_works_and_lasts(seed):
    site = gathered(Random(seed))
    short = site.view().overview().overcommitted
    assert {one.nodeid: one.missing_mib for one in short} == site.missing_mib()
    for move in (move for one in short for move in one.relief):
        site.move(move.name, move.nodeid)
    site.come_to_rest()
    assert site.missing_mib().keys() <= {one.nodeid for one in short if not one.relief}


def test_memory_that_is_free_in_pieces_or_on_a_drained_node_does_not_cover_a_loss():
    site = Site(8, 8, 8, 64)
    for name, size, nodeid in (("a", 5, 1), ("b", 4, 2), ("c", 4, 3)):
        site.add(name, memory_mib=size, prefer=(nodeid,))
    site.add("stopped", memory_mib=100, started=False)
    site.settle()
    assert site.view().overview().memory_shortages == ()
    site.drain(4)
    assert site.view().overview().memory_shortages == (MemoryShortage(1, ("a",), 1),)


def test_a_lack_of_memory_is_also_foreseen_where_the_takeover_is_left_to_an_administrator():
    site = Site(8, 8)
    site.add("a", memory_mib=5, prefer=(1,), fencing=Fencing.POWER.value)
    site.add("b", memory_mib=5, allow=(2,))
    site.settle()
    view = site.view()
    assert view.service("a").lack == "safety"
    assert view.overview().memory_shortages == (MemoryShortage(1, ("a",), 2),)


def large_view(nodes, services, owners=None, **settings):
    """`owners` is the number of nodes that have services."""
    contents = service_files(nodes, services)
    snapshot = Snapshot({path: (1, data) for path, data in contents.items()})
    for number, name in enumerate(sorted(snapshot.definitions)):
        snapshot.definitions[name] = replace(snapshot.definitions[name], **settings)
        nodeid = number % (owners or nodes) + 1
        held = snapshot.owners[name]
        snapshot.owners[name] = replace(held, owner=replace(held.owner, instance=f"runner{nodeid}", nodeid=nodeid))
    for nodeid, report in snapshot.reports.items():
        snapshot.reports[nodeid] = replace(report, memory_mib=1000)
    replies = daemon_replies(nodes)
    ring = decode(Status, replies["status"])
    known = [decode(KnownNode, node) for node in replies["nodes"]["nodes"]]
    return View(snapshot, ring, known, ring.service_runners, "", [Replica(node.nodeid, True) for node in known])


@pytest.mark.parametrize(("nodes", "services", "owners"), [(3, 151, 2), (3, 4, 3), (5, 9, 4), (4, 5, 1), (8, 20, 3)])
def test_a_rebalance_moves_only_what_is_above_a_nodes_share(nodes, services, owners):
    view = large_view(nodes, services, owners)
    moves = rebalance(view.placements, ())
    before = Counter(placement.standing.host for placement in view.placements.values())
    after = Counter(moves[name].nodeid if name in moves else one.standing.host for name, one in view.placements.items())
    share, rest = divmod(services, nodes)
    shares = [share + 1] * rest + [share] * (nodes - rest)
    assert sorted(after.values(), reverse=True) == [one for one in shares if one]
    assert len(moves) == sum(max(0, load - one) for (_, load), one in zip(before.most_common(), shares, strict=False))


@pytest.mark.parametrize("services", [128, *slow(1000)])
def test_the_forecasts_of_all_nodes_cost_little_more_than_their_placements(services):
    def calls(work):
        with cProfile.Profile() as profile:
            work()
        return pstats.Stats(profile).total_calls

    view = large_view(32, services, memory_mib=1)
    placing = calls(lambda: view.placements)
    assert calls(lambda: [view.forecast(nodeid) for nodeid in range(1, 33)]) < 4 * placing
    assert calls(lambda: rebalance(view.placements, ())) < 2 * placing
