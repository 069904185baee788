"""Real daemons and stores ride out a lack of tasks, descriptors and address space, and keep their memory in bounds."""

import os
import random
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from subprocess import PIPE

import pytest

from totemd.client import TotemdClientError, blocking, open_files
from totemd_lab.loopback.cluster import managed_cluster
from totemd_lab.loopback.programs import retry_until, wait_writable
from totemd_lab.process_limits import LIMITS, in_cgroup, size_of
from totemd_lab.requirements import refuse
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.root, pytest.mark.realtime, pytest.mark.slow]

DEAF = """
import sys
from totemd.client import blocking
group = blocking.connect(sys.argv[1]).join("news")
print(flush=True)
sys.stdin.read()
"""
MIB = 2**20
SEEDS = range(int(os.environ.get("TOTEMD_SHORTAGE_RUNS", "2")))


@pytest.fixture
def cluster(tmp_path):
    with managed_cluster(tmp_path, 3, token_ms=3000) as found:
        found.start_stores()
        yield found
        print(found.stores[0].log.read_text()[-6000:])


@contextmanager
def failing_calls(pid, draw):
    """Make every n-th call fail, of each system call that takes a resource."""
    errors = {
        "openat,socket,socketpair,accept4,pipe2,eventfd2,epoll_create1": ("EMFILE", "ENFILE", "ENOMEM"),
        "clone,clone3": ("EAGAIN", "ENOMEM"),
        "sendto,sendmsg,sendmmsg,connect": ("ENOBUFS", "ENOMEM"),
    }
    words = [
        f"--inject={calls}:error={draw.choice(names)}:when={draw.randint(1, 6)}+{draw.choice((1, 2, 3, 5, 17, 60))}"
        for calls, names in errors.items()
    ]
    print(pid, words)
    with subprocess.Popen(["strace", "-fqq", "-o", os.devnull, *words, "-p", str(pid)]) as tracer:
        try:
            wait_for("strace has attached", lambda: size_of(pid, "TracerPid"), 10)
            yield
        finally:
            tracer.terminate()


def knock(node):
    with suppress(TotemdClientError), blocking.connect(node.socket, timeout_s=0.3) as client:
        client.hosts()
    with suppress(TotemdClientError), open_files(node.store.socket, timeout_s=0.3) as files:
        files.status()


def write(node, path, data):
    with open_files(node.store.socket) as files:
        return files.put(path, data)


def assert_unharmed(cluster):
    short = cluster.nodes[0]
    assert short.running()
    assert short.store.running
    cluster.wait_quorate()
    wait_writable(cluster.stores)
    retry_until("it writes", partial(write, short, "/after", b"."))
    assert "Traceback" not in short.log_text() + short.store.log.read_text()


@pytest.mark.parametrize("kind", LIMITS)
def test_a_node_at_its_limit_keeps_a_majority_writable_and_is_reported(cluster, kind):
    short, healthy, third = cluster.nodes
    # Threads that are not reserved have exited by then.
    time.sleep(11 if kind == "tasks" else 0)
    with LIMITS[kind](short.pid, 0), LIMITS[kind](short.store.pid, 0):
        third.kill()
        knock(short)
        # This is enough for a checkpoint.
        for number in range(300):
            retry_until("it is written", partial(write, healthy, f"/{number % 3}", os.urandom(100_000)))
        words = {"tasks": "out of tasks", "descriptors": "out of file descriptors", "allocation": "refuses more memory"}
        wait_for("health reports it", lambda: words[kind] in healthy.ctl("health", check=None).stdout, 20)
        third.start()
    assert_unharmed(cluster)


@pytest.mark.parametrize("seed", SEEDS)
def test_no_failed_request_for_a_resource_is_fatal(cluster, seed):
    if not shutil.which("strace"):
        refuse("needs strace")
    draw, (short, healthy, third) = random.Random(seed), cluster.nodes
    events = [
        lambda: (third.kill(), third.start()),
        lambda: (third.store.kill(), third.store.start()),
        lambda: healthy.ctl("health", check=None),
        lambda: healthy.ctl("reload", check=None),
        lambda: healthy.ctl("cluster", "rotate-key", check=None),
        lambda: short.ctl("cluster", "invite", check=None),
        lambda: write(healthy, "/file", draw.randbytes(MIB)),
    ]
    for event in draw.sample(events, len(events)):
        with ExitStack() as faults:
            for pid in (short.pid, short.store.pid):
                faults.enter_context(failing_calls(pid, draw))
            with suppress(TotemdClientError):
                event()
            for _ in range(5):
                knock(short)
                time.sleep(0.1)
        assert_unharmed(cluster)


@pytest.mark.parametrize("message_bytes", [2000, 100_000, 900_000])
def test_a_client_that_does_not_read_takes_a_share_of_the_memory_and_gives_it_back(tmp_path, message_bytes):
    with managed_cluster(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        before = size_of(node.pid, "VmRSS")
        with (
            in_cgroup(node.pid, "memory", ("memory.limit_in_bytes", "memory.max"), 1024 * MIB),
            subprocess.Popen([sys.executable, "-c", DEAF, node.socket], stdin=PIPE, stdout=PIPE) as deaf,
            node.client() as talker,
        ):
            deaf.stdout.readline()
            group = talker.join("news")
            for total_bytes in (4 * MIB, 120 * MIB):
                for _ in range(total_bytes // message_bytes):
                    group.multicast(bytes(message_bytes))
                    group.next_event()
                # The daemon reads its new limit meanwhile.
                time.sleep(6)
            node.wait_logged("does not read")
            assert size_of(node.pid, "VmHWM") < before + 90 * MIB
            wait_for("the memory is back", lambda: size_of(node.pid, "VmRSS") < before + 12 * MIB, 20)
            print("MiB:", before / MIB, *(size_of(node.pid, key) / MIB for key in ("VmHWM", "VmRSS")))
