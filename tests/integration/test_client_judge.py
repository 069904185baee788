"""The judge of tests/client/test_client_programs.py finds the known faults of release 0.2.0."""

import sys
from unittest.mock import patch

import pytest

from client_judge import SHORT_S, USERS, Judge, prepared_cluster
from totemd_lab.released import THIRD_RELEASE, install_released

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

PLACES = [("blocking", 0, USERS[0]), ("asyncio", 1, USERS[0]), ("trio", 2, USERS[0])]
ASYNCIO, TRIO = 1, 2

FAULTS = {
    "reads after fork": ("another request's reply|a hang|a failure", [("fork", 0, None, 4, True)]),
    "exit in a lock": ("the holder of the parent's lock", [("fork", 0, "lock", 1, False)]),
    "exit in a campaign": ("a hang", [("fork", 0, "election", 1, False)]),
    "reuse": (
        "a healthy holder lost",
        [("claim", 0, "lock", "a", SHORT_S), ("end", 0), ("claim", 0, "lock", "a", SHORT_S), ("outlast_leases",)],
    ),
    "cancelled wait": ("an orphaned waiter", [("claim", 0), ("besiege", 0, 1)]),
    "tasks in one queue": ("already holds or is waiting", [("crowd", [ASYNCIO], 2)]),
    "64 waiting tasks": (
        "a healthy holder lost",
        [
            ("claim", ASYNCIO, "lock", "own", SHORT_S),
            *(("claim", program, "lock", str(number)) for number in range(64) for program in (TRIO, ASYNCIO)),
            ("outlast_leases",),
        ],
    ),
    "release during a restart": ("an orphaned lock", [("claim", 0), ("restart_store", 0, "stop", 0)]),
    "undecided write": ("applied after all", [("freeze_other_stores", 0)]),
    "pickling": ("missing 1 required positional argument", [("copy", 0)]),
}


@pytest.fixture(scope="module")
def released():
    """A cluster of the release, and its Python."""
    python = install_released(THIRD_RELEASE, plain=True).python
    with patch.object(sys, "executable", python), prepared_cluster() as cluster:
        yield cluster, python


@pytest.mark.parametrize("fault", FAULTS)
def test_the_judge_finds(released, fault):
    verdict, steps = FAULTS[fault]
    # The blocking client of that release cannot be shared by threads, which write during a freeze.
    places = PLACES[1:] if fault == "undecided write" else PLACES
    with pytest.raises(AssertionError, match=verdict):
        Judge(*released, released=True, patience_s=12).play(places, steps)
