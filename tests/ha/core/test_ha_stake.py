"""What runners tell the witness, and what the status makes of a witness that sees both servers."""

from types import SimpleNamespace

import pytest
from test_ha_decisions import running
from test_ha_observation import MISSING, view

from totemd.admin.disasters import lost_disk
from totemd.files.core.round import OVERRIDABLE, explain
from totemd.ha.core.model.definitions import Fencing
from totemd.ha.core.model.reports import Caveat
from totemd.ha.core.model.warning_kinds import OUTDATED_DISK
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
