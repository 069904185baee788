"""A client hears that a member is lost before it gets a safe message that this member may lack."""

import pytest

from totemd.client import blocking
from totemd.testing import Cluster
from totemd_lab.clients import deliveries, story_until_left, wait_members
from totemd_lab.places import SLOWNESS

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]

TIMEOUT_S = 10.0 * SLOWNESS


def test_a_cut_off_sender_hears_of_the_change_before_its_safe_message():
    with Cluster(2, failure_timeout_s=2.0) as cluster:
        first, second = cluster.nodes
        with blocking.connect(first.socket) as one, blocking.connect(second.socket) as two:
            here, there = one.join("chat"), two.join("chat")
            for group in (here, there):
                wait_members(group, 2, TIMEOUT_S)
            # Traffic gives the ring a sequencer, so that the next message need not wait for the token.
            for _ in range(50):
                here.multicast(b"before", safe=True)
                assert deliveries(here, 1, TIMEOUT_S) == deliveries(there, 1, TIMEOUT_S) != []
            cluster.partition([first])
            here.multicast(b"unconfirmed", safe=True)
            assert story_until_left(here, TIMEOUT_S) == [
                {"members": [1], "departing": [2]},
                b"unconfirmed",
                {"members": [1], "left": [2]},
            ]
            assert story_until_left(there, TIMEOUT_S) == [{"members": [2], "left": [1]}]
