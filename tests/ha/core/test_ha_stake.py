"""What runners tell the witness, and what the status makes of a witness that sees both servers."""

from types import SimpleNamespace

import pytest
from test_ha_decisions import running
from test_ha_observation import MISSING, view

from totemd.admin.disasters.lost_disk import _refuse_in_partition
from totemd.errors import OperatorError
from totemd.ha.core.marks import STAKE_SHIFT
from totemd.ha.core.model import OUTDATED_DISK, Caveat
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


def test_a_loss_is_refused_only_while_the_witness_sees_an_absent_server():
    seen = view(with_warning_on_standbys())
    seen.ring.witness = SimpleNamespace(sees_peer=True)
    _refuse_in_partition(seen)
    seen.members.remove(2)
    with pytest.raises(OperatorError, match="n2 is still in contact"):
        _refuse_in_partition(seen)
    seen.ring.witness.sees_peer = False
    _refuse_in_partition(seen)
