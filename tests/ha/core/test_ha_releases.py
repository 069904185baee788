"""Runners beside those of other releases ([OWN-27])."""

from itertools import product
from types import SimpleNamespace

import pytest
from test_ha_decisions import running

from totemd.client.errors import Refused
from totemd.documents import encode
from totemd.ha.admin.settings import validate_change
from totemd.ha.core.model.definitions import Definition, FenceDevice, Resources
from totemd.ha.core.model.paths import FENCE_DEVICES, NODES
from totemd.ha.core.placing.eligibility import TOO_OLD
from totemd.ha.status import View
from totemd.record import replace
from totemd.releases import CURRENT, PREVIOUS, ClusterVersion, Part, ProgramVersion


def test_a_report_shows_its_release():
    cluster, _ = running()
    report = cluster.snapshot.reports[1]
    assert report.release == CURRENT


@pytest.mark.parametrize(
    ("version", "obstacle"),
    [("", TOO_OLD), ("junk", TOO_OLD), ("0.5.0", TOO_OLD), (f"{PREVIOUS}.0", ""), ("0.10.1", "")],
)
def test_a_runner_that_is_too_old_is_no_candidate_but_its_stray_parts_count(version, obstacle):
    cluster, _ = running()
    report = replace(cluster.snapshot.reports[2], version=version)
    cluster.put(f"{NODES}/2", encode(replace(report, services=(replace(report.services[0], stray=True),))))
    assert cluster.placement.eligibility.obstacle(2) == obstacle
    assert cluster.placement.eligibility.candidates == ([1, 3] if obstacle else [1, 2, 3])
    assert cluster.placement.sightings.strays == [2]
    cluster.put(f"{NODES}/2", encode(replace(report, services=())))
    assert cluster.placement.eligibility.is_undecided(2) == (not obstacle)


def test_commands_do_not_count_on_fencing_a_node_that_is_too_old():
    cluster, _ = running()
    cluster.put(f"{FENCE_DEVICES}/2", encode(FenceDevice("fence_test", 10)))
    versions = "0.4.0", f"{PREVIOUS}.0"
    own = ProgramVersion(1, "", Part.DAEMON, f"{CURRENT}.0", is_present=True)
    # A node that no member remembers shows no version.
    for part, shown, reported, where in product(Part, ("", *versions), versions, ("connected", "member", "absent")):
        cluster.put(f"{NODES}/2", encode(replace(cluster.snapshot.reports[2], version=reported)))
        members = [] if where == "absent" else [SimpleNamespace(nodeid=2)]
        present = cluster.present if where == "connected" else {}
        version = ClusterVersion.of([own, ProgramVersion(2, "", part, shown, is_present=bool(members))])
        view = View(cluster.snapshot, SimpleNamespace(members=members, cluster_version=version), (), present, "")
        has_old_program = shown == "0.4.0" and part in (Part.DAEMON, Part.RUNNER)
        has_old_report = reported == "0.4.0" and where != "member"
        assert (2 not in view.fenceable) == (has_old_program or has_old_report)


def test_no_definition_is_stored_while_a_runner_that_is_too_old_is_connected():
    cluster, _ = running()
    cluster.put(f"{NODES}/2", encode(replace(cluster.snapshot.reports[2], version="0.5.0")))
    version = ClusterVersion.of([ProgramVersion(2, "", Part.RUNNER, "0.5.0", is_present=True)])
    ring = SimpleNamespace(members=(), cluster_version=version)
    new = Definition(Resources(("new.service",)))
    with pytest.raises(Refused, match="too old"):
        validate_change(View(cluster.snapshot, ring, (), cluster.present, ""), "new", new)
    others = {instance: nodeid for instance, nodeid in cluster.present.items() if nodeid != 2}
    validate_change(View(cluster.snapshot, ring, (), others, ""), "new", new)
