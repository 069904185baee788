"""Fixtures of the tests of managed clusters."""

import pytest

from totemd_lab.loopback import LoopbackCluster


@pytest.fixture
def lab(tmp_path_factory):
    """A loopback cluster without hosts."""
    # Not tmp_path: a socket's path must stay below 108 bytes.
    with LoopbackCluster(tmp_path_factory.mktemp("m")) as cluster:
        yield cluster
