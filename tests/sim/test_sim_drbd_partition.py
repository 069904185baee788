"""Partitions in the generated runs with DRBD."""

import pytest
from test_sim_drbd import violated

from totemd.managed.witness_preference import Preference

pytestmark = pytest.mark.plain


def test_without_the_preference_the_outdated_server_gets_the_vote(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Preference, "defers", lambda *_: False)
        seed = next(seed for seed in range(2, 200, 6) if "the able server goes on" in violated(seed))
    assert violated(seed) == set()
