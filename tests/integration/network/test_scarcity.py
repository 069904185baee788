"""When bandwidth or CPU time is scarce, the ring slows down instead of breaking.

The tests run the benchmark's cells with drawn values; TOTEMD_SCARCITY_SEED repeats a run. The bounds on waits and bytes
are wider than the benchmark's targets, because other tests compete for the CPUs.
"""

import os
import random
import secrets

import pytest

from totemd_bench.plan import BURSTS
from totemd_bench.scarcity import transfer
from totemd_lab.scarcity import Capacity

pytestmark = [pytest.mark.root, pytest.mark.corosync, pytest.mark.long]

SETUPS = ["managed", "knet", "udp"]


@pytest.fixture
def draw():
    seed = os.environ.get("TOTEMD_SCARCITY_SEED") or secrets.token_hex(4)
    print(f"seed {seed}")
    return random.Random(seed)


def burst(ring, draw, work, capacity, slow):
    """Send a burst while `slow` ports are slow. A single sender has one of them only if all are."""
    ports = draw.sample(ring.nodes, slow)
    sender = draw.choice([node for node in ring.nodes if node not in ports] or ring.nodes)
    print(f"{capacity} on {ports}; sender {sender}")
    found = transfer(ring, BURSTS[work].behind(capacity), ports, ring.nodes.index(sender), "burst")
    print(found)
    return found


@pytest.mark.parametrize(("setup", "slow"), [("managed", 1), ("managed", 3), ("knet", 1), ("udp", 2)])
def test_the_rings_own_traffic_costs_no_member_its_lease(form_ring, draw, setup, slow):
    # Each of these queues holds more than the failure timeout.
    capacity = Capacity(draw.randint(2, 4), draw.choice((1024, 2048, 4096)))
    assert burst(form_ring(setup, 3), draw, "port", capacity, slow)["upsets"] == 0


@pytest.mark.parametrize("setup", SETUPS)
def test_a_small_message_does_not_wait_for_the_end_of_anothers_burst(form_ring, draw, setup):
    # The burst takes about 2 s.
    capacity = Capacity(draw.randint(6, 12), 2 ** draw.randint(6, 12))
    assert burst(form_ring(setup, draw.randint(3, 4)), draw, "port", capacity, 1)["bystander"] < 0.5


@pytest.mark.parametrize("setup", SETUPS)
def test_a_short_queue_does_not_multiply_the_bytes_on_the_wire(form_ring, draw, setup):
    capacity = Capacity(draw.randint(8, 40), draw.choice((64, 128, 256)))
    assert burst(form_ring(setup, 3), draw, "port", capacity, 1)["wire_ratio"] < 1.5


@pytest.mark.parametrize(("setup", "queue_kib"), [("managed", 256), ("knet", 256), ("knet", 64)])
def test_all_nodes_can_send_their_state_at_once(form_ring, draw, setup, queue_kib):
    nodes = draw.randint(4, 6)
    found = burst(form_ring(setup, nodes), draw, "state", Capacity(draw.randint(50, 100), queue_kib), nodes)
    assert found["wire_ratio"] < 1.5
    assert found["upsets"] == 0
