"""A clean poweroff of both DRBD servers, with which a quarter of the generated runs end."""

import pytest
from test_sim_drbd import violated

from mutations import Mutation, planted
from totemd.ha.core.node.shutdown import Shutdown
from totemd.ha.storage.drbd import core

pytestmark = pytest.mark.plain

SEEDS = range(3, 120, 4)
NO_FAULT = "0 drbd_kill 1 1"


def test_both_disks_have_all_writes_or_the_lagging_one_is_named() -> None:
    assert [seed for seed in SEEDS if violated(seed, NO_FAULT)] == []


@pytest.mark.parametrize(
    "mutation",
    [
        Mutation("no lingering", Shutdown.finish, "mirrors and self.lingers()", "False", ("mirroring stops last",)),
        Mutation("no wait for the owner", Shutdown.finish, "self.awaited or ", "", ("mirroring stops last",)),
        Mutation("the wrong disk", core.lagging_host, "host == look", "host != look", ("a lagging disk is named",)),
    ],
    ids=lambda mutation: mutation.name,
)
def test_a_planted_fault_is_found(mutation: Mutation) -> None:
    with planted(mutation):
        assert any(violated(seed, NO_FAULT) == set(mutation.finds) for seed in SEEDS)
