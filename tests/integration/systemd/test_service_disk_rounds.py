"""Debian's servers on a shared disk. For longer runs: python -m totemd_lab.failover --disk samba postgresql."""

from contextlib import ExitStack

import pytest

from totemd_lab.builds import snapshot
from totemd_lab.failover import jobs
from totemd_lab.failover.storage.rounds import draw, play
from totemd_lab.failover.storage.servers import SERVERS
from totemd_lab.failover.storage.steps import STEPS
from totemd_lab.failover.storage.users import USERS

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900), pytest.mark.long]


@pytest.mark.parametrize("server", SERVERS)
def test_four_seeds_give_each_server_all_events_and_users(server):
    events = [event for drawn in map(draw, range(4)) if drawn.server == server for event in drawn.events]
    names = {event.name for event in events}
    assert names.difference(jobs.EVENTS) == set(STEPS)
    assert len(names.intersection(jobs.EVENTS)) == 2
    assert {user for event in events for user in event.users} == set(USERS)


@pytest.mark.parametrize(
    ("server", "events", "users"),
    [
        ("samba", ["move", "cut"], USERS),
        ("postgresql", ["io-errors", "poweroff-all"], ["slow"]),
        ("postgresql", ["mount-by-hand", "edit-to-mount", "pause-virtual", "fill-disk", "other-id"], []),
    ],
    ids=[*SERVERS, "hazards"],
)
def test_a_short_round_has_no_violation(tmp_path, server, events, users):
    with ExitStack() as stack:
        assert play(draw(2, [server], events, users), snapshot(stack), evidence=tmp_path) == len(events)
