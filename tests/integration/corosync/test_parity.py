"""Short rounds of `python -m totemd_lab.parity`, which compares what clients see on corosync and on totemd."""

from dataclasses import replace

import pytest

from totemd_lab.loads import compile_client
from totemd_lab.parity.playing import SOURCE, Setup, play
from totemd_lab.parity.rules import judge
from totemd_lab.parity.schedule import Outage, Reload, Restart, Round

pytestmark = [pytest.mark.root, pytest.mark.corosync, pytest.mark.forked]

STEPS = (
    Outage(((4, 5), (1, 2, 3)), 7.0, 0.5, hurried=True),
    Restart(2, True, 0.5, 0.5),
    Reload(1, 12000, 0.5),
    Outage(((1,), (2, 3, 4, 5)), 5.0, 0.5),
)
PLAN = Round(0, "knet", 1500, (1, 2, 1, 4, 4), STEPS)
MANAGED_PLAN = replace(PLAN, transport="udp", managed=True)


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    return compile_client(SOURCE, tmp_path_factory.mktemp("client"), "-lquorum")


@pytest.mark.parametrize("plan", [PLAN, MANAGED_PLAN], ids=["by hand", "managed"])
def test_clients_see_a_split_a_crash_and_a_raised_timeout_as_with_corosync(client, tmp_path, plan):
    reference = play(plan, "C", tmp_path / "corosync", Setup(client))
    assert judge(reference) == []
    record = play(plan, "T", tmp_path / "totemd", Setup(client))
    assert judge(record, reference) == []
    assert len(record.played) == len(STEPS)
