"""A drain ends where it said, in whatever order the services stop and the claims arrive."""

from itertools import permutations
from random import Random

import pytest
from test_ha_forecast import Site, drawn_services

from markers import slow
from totemd.ha.admin import operations
from totemd.ha.admin.access import Access
from totemd.ha.core.model.observation import unlikely
from totemd.ownership.states import State


class SiteAccess(Access):
    def __init__(self, site):
        super().__init__(None, None)
        self.site = site

    def view(self):
        return self.site.view()

    current_view = view

    def await_stores(self):
        """All stores of a site answer at once."""

    def change(self, steps):
        return max(self.site.put(step["path"], step["data"]) for step in steps if "data" in step)


@pytest.fixture
def admin_of(monkeypatch):
    def connect(site):
        monkeypatch.setattr(operations, "Access", lambda *args, **kwargs: SiteAccess(site))
        return operations.Admin(None, None)

    return connect


def begin_drain(site, admin, nodeid):
    """Drain a node whose stops last until `end_stop`, and return the announced destinations."""
    for workload in site.nodes[nodeid].workloads.values():
        workload.is_slow = workload.state is State.RUNNING
    rehearsed = admin.drain(nodeid, dry_run=True).forecast
    assert admin.drain(nodeid).forecast == rehearsed
    site.run(0.2, 2)
    return {row.name: row.nodeid for row in rehearsed.services if row.source == nodeid}


def end_stop(site, nodeid, name):
    workload = site.nodes[nodeid].workloads[name]
    assert workload.state is State.STOPPING
    workload.is_slow = False
    workload.state = State.STOPPED


def drained_in_order(site, nodeid, order):
    for name in order:
        end_stop(site, nodeid, name)
        site.run(0.4, 4)
    return site.settle()


def crowded_site():
    """Node 1 has three services, and each of the others has room for one."""
    site = Site(16, 4, 4)
    for name in "abc":
        site.add(name, prefer=(1,), memory_mib=3)
    assert site.settle() == dict.fromkeys("abc", 1)
    return site


@pytest.mark.parametrize("order", ["".join(order) for order in permutations("abc")])
def test_services_that_do_not_all_fit_go_where_the_drain_said(admin_of, order):
    site = crowded_site()
    announced = begin_drain(site, admin_of(site), 1)
    assert drained_in_order(site, 1, order) == announced == {"a": 2, "b": 3, "c": 2}


@pytest.mark.parametrize("seed", [0, 1, 21, 45, *slow(*range(2, 21), *range(22, 45), *range(46, 150))])
def test_a_drain_ends_where_it_said_whatever_the_order_of_stops_and_claims(admin_of, seed):
    draw = Random(seed)
    site = drawn_services(draw)
    nodeid = draw.choice(list(site.nodes))
    # Most services gather on the node, so that they compete for the others.
    site.drain(*site.nodes.keys() - {nodeid})
    site.settle()
    site.drain()
    site.come_to_rest()
    announced = begin_drain(site, admin_of(site), nodeid)
    assert announced
    for name in draw.sample(sorted(announced), len(announced)):
        end_stop(site, nodeid, name)
        # A node that lags claims late, and has not seen the others' claims.
        lagging = draw.choice(list(site.nodes.values()))
        lagging.store_hangs = True
        site.run(0.2, draw.randint(0, 4))
        lagging.store_hangs = False
        site.run(0.2, draw.randint(0, 4))
    after = site.settle()
    assert {name: after.get(name) for name in announced} == announced


@pytest.mark.parametrize("fault", ["lost", "unable", "last resort", "without store", "drained"])
def test_a_service_does_not_insist_on_a_node_that_has_become_unfit(admin_of, fault):
    site = crowded_site()
    admin = admin_of(site)
    assert begin_drain(site, admin, 1)["b"] == 3
    if fault == "lost":
        del site.nodes[3]
    elif fault == "unable":
        site.nodes[3].workloads["b"].problem = "the unit is not installed"
    elif fault == "last resort":
        site.nodes[3].workloads["b"].probed = unlikely("a file is missing")
    elif fault == "without store":
        site.nodes[3].has_store = False
    else:
        admin.drain(3)
    site.run(0.4, 4)
    assert drained_in_order(site, 1, "bac")["b"] == 2


def test_a_later_request_ends_the_route(admin_of):
    site = crowded_site()
    assert begin_drain(site, admin_of(site), 1)["b"] == 3
    site.edit("b", prefer=(2,), request=1)
    site.run(0.4, 4)
    assert site.view().placement("b").drain_target == 0


def test_routes_outlast_a_repeat_and_another_drain_and_end_with_their_own(admin_of):
    site = Site(16, 4, 4, 4)
    for name in "abc":
        site.add(name, prefer=(1,), allow=(1, 2, 3), memory_mib=3)
    site.settle()
    admin = admin_of(site)
    announced = begin_drain(site, admin, 1)
    assert not admin.drain(1).changed
    assert admin.drain(4).changed
    assert drained_in_order(site, 1, "cab") == announced
    admin.undrain(1)
    assert site.snapshot.policy.routes == ()
