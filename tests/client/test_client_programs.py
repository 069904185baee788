"""The public client in real programs on a real cluster: fork, threads, tasks, cancellation, reuse and restarts.

tests/lab/client_judge.py has the rules and the properties. The gate runs fixed sequences of these rules.
"""

import os

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis.stateful import run_state_machine_as_test

from client_judge import SHORT_S, USERS, Judge, prepared_cluster

# 500 tasks must not cost a holder its short lease. Beside booting hosts, a program can get too little CPU for that:
# the kernel gives each of their services the same share as all of pytest's processes together (autogroup).
pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.libraries, pytest.mark.alone]

RUNS = int(os.environ.get("TOTEMD_PROGRAM_RUNS", "8"))
"""The number of generated scenarios."""

ROOT, USER = USERS[0], USERS[-1]
BLOCKING, ASYNCIO, TRIO = range(3)


@pytest.fixture(scope="module")
def cluster():
    with prepared_cluster() as cluster:
        yield cluster


# The programs of the fixed scenarios: style, node and user.
PLACES = [("blocking", 0, USER), ("asyncio", 0, ROOT), ("trio", 1, USER)]

SCENARIOS = {
    "fork": [
        ("claim", BLOCKING),
        ("claim", BLOCKING),
        *(("fork", 0, inside, 2, True) for inside in (None, "subscriptions", "lock", "lease", "election")),
        ("fork", ASYNCIO, "lock", 1, True),
        ("claim", TRIO),
        ("kill", BLOCKING, True),
    ],
    "tasks and reuse": [
        ("claim", BLOCKING, "lock", "b", SHORT_S),
        ("end", 0),
        ("claim", BLOCKING, "lock", "b", SHORT_S),
        ("claim", TRIO, "lock", "a", SHORT_S),
        ("besiege", 1, 500),
        ("interrupt", 0, 0.05),
        ("end", 0, "raise"),
        ("end", 0, "cancel"),
        ("crowd", [BLOCKING, ASYNCIO], 140),
        ("read_and_write", BLOCKING, 8),
        ("read_and_write", ASYNCIO, 500),
        ("copy", BLOCKING),
    ],
    "cancellation": [
        ("claim", BLOCKING),
        *(("cancel_at_each_await", 0, one) for one in ("lock", "lease", "election", "read", "write", "watch")),
        ("cancel_at_each_await", 0, "lock", "a", 0.0005, 2),
        ("cancel_at_each_await", 1, "lock", "a"),
        ("cancel_at_each_await", 1, "lease"),
    ],
    "restarts": [
        ("claim", BLOCKING),
        ("claim", ASYNCIO),
        ("claim", ASYNCIO, "lease"),
        ("restart_store", BLOCKING, "kill", 0),
        ("read_and_write", BLOCKING, 1),
        ("freeze_other_stores", TRIO),
    ],
}


@pytest.mark.gate
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_fixed_scenarios(cluster, scenario):
    Judge(cluster).play(PLACES, SCENARIOS[scenario])


@pytest.mark.parametrize("program", [ASYNCIO, TRIO])
def test_500_tasks_take_turns(cluster, program):
    Judge(cluster).play(PLACES, [("crowd", [program], 500)])


@pytest.mark.timeout(300 + 100 * RUNS)
def test_generated_scenarios(cluster):
    # Real time does not repeat, so failures are not shrunk.
    chosen = settings(
        max_examples=RUNS,
        stateful_step_count=20,
        phases=[Phase.generate],
        database=None,
        suppress_health_check=list(HealthCheck),
    )
    run_state_machine_as_test(lambda: Judge(cluster), settings=chosen)
