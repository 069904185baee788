"""What runners tell the witness, and what the status makes of a witness that sees both servers."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from test_ha_decisions import running
from test_ha_observation import MISSING, view

from totemd.admin.disasters import lost_disk
from totemd.admin.errors import CommandError
from totemd.files.core.round import OVERRIDABLE, explain
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.definitions import Fencing
from totemd.ha.core.model.reports import Caveat, Fitness
from totemd.ha.core.model.warning_kinds import MISJUDGED_DISK, OUTDATED_DISK, REPLICATION, UNFIT
from totemd.ha.core.node.stake import stake_in
from totemd.ownership.marks import STAKE_SHIFT
from totemd.record import replace
from totemd.wire.witness import Stake


def with_warning_on_standbys(*warnings):
    cluster, _ = running()
    for nodeid, node in cluster.nodes.items():
        if nodeid != 1:
            node.warnings = warnings
    cluster.run()
    return cluster


@pytest.mark.parametrize(("warnings", "stake"), [((), Stake.OWNER), ((MISSING,), Stake.INDISPENSABLE)])
def test_an_owner_is_indispensable_if_no_other_start_would_work(warnings, stake):
    cluster = with_warning_on_standbys(*warnings)
    assert [cluster.nodes[nodeid].runner.marks() >> STAKE_SHIFT for nodeid in (1, 2)] == [stake, Stake.NONE]


@pytest.mark.parametrize("sees_peer", [False, True])
def test_the_status_suggests_a_loss_only_if_the_witness_misses_the_other_server(sees_peer):
    seen = view(with_warning_on_standbys(Caveat(f"{OUTDATED_DISK}:r0", "see accept-data-loss")))
    seen.ring.witness = SimpleNamespace(sees_peer=sees_peer, state="ready", holder=None, covers_files=True)
    assert ("accept-data-loss" in repr(seen.service("web"))) != sees_peer


def test_an_owner_is_indispensable_if_nobody_would_take_over():
    cluster, owner = running(fencing=Fencing.POWER.value)
    assert owner.runner.marks() >> STAKE_SHIFT == Stake.INDISPENSABLE
    assert cluster.nodes[2].runner.marks() >> STAKE_SHIFT == Stake.NONE
    service = owner.runner.services["web"]
    held = replace(service.ownership.record, power_fenced=True)
    assert stake_in(service.placement, held, 1) is Stake.INDISPENSABLE
    service.placement.fenceable = service.placement.switchable = {1}
    assert stake_in(service.placement, held, 1) is Stake.OWNER


@pytest.mark.parametrize("reason", OVERRIDABLE)
def test_a_store_never_suggests_giving_up_an_absent_replica(reason):
    text = explain(reason, all_present=False)
    assert "cluster recover" not in text
    assert "totemctl why" in text


@pytest.mark.parametrize("sees_peer", [False, True])
@pytest.mark.parametrize("is_member", [False, True])
def test_the_preview_of_a_loss_names_a_server_that_is_only_cut_off(monkeypatch, sees_peer, is_member):
    seen = view(with_warning_on_standbys())
    seen.ring.witness = SimpleNamespace(sees_peer=sees_peer)
    if not is_member:
        seen.members.remove(2)
    monkeypatch.setattr(lost_disk, "_resources", lambda *_: ["r0"])
    monkeypatch.setattr(lost_disk, "_loss", lambda name: lost_disk.Loss(name, None, None))
    monkeypatch.setattr(lost_disk, "_is_current", lambda *_: False)
    session = SimpleNamespace(services=SimpleNamespace(view=lambda: seen))
    preview = lost_disk.accept_data_loss.function(session, "web")
    assert preview.losses
    assert ("n2 is still in contact" in str(preview)) == (sees_peer and not is_member)


BAR = Condition(UNFIT, "", "it cannot start", Effect.BARS)


@pytest.mark.parametrize(
    ("conditions", "is_current"),
    [
        ((), True),
        ((BAR,), False),
        ((BAR, Condition(REPLICATION, "r0", "alone")), True),
        ((BAR, Condition(REPLICATION, "r1", "alone")), False),
        ((BAR, Condition(REPLICATION, "r0", "alone"), Condition(OUTDATED_DISK, "r0", "old")), False),
        ((BAR, Condition(MISJUDGED_DISK, "r0", "current"), Condition(OUTDATED_DISK, "r0", "old")), True),
    ],
)
def test_no_loss_is_accepted_while_another_node_reports_a_current_disk(monkeypatch, conditions, is_current):
    seen = view(with_warning_on_standbys())
    seen.ring.witness = None
    seen.placement("web").sightings.fitness = {2: Fitness("web", conditions=conditions)}
    monkeypatch.setattr(lost_disk, "_resources", lambda *_: ["r0"])
    monkeypatch.setattr(lost_disk, "_loss", lambda name: lost_disk.Loss(name, None, None))
    session = SimpleNamespace(services=SimpleNamespace(view=lambda: seen))
    with pytest.raises(CommandError, match="the disk of n2 is current") if is_current else nullcontext():
        lost_disk.accept_data_loss.function(session, "web")
