"""Hundreds of services on three hosts: a runner's idle cost, a second copy, and the end of an owner."""

import os
import re
import time
from contextlib import ExitStack

import pytest

from totemd.client import open_files
from totemd.client.files import DEFAULT_SOCKET
from totemd.documents import encode
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ownership.rules import Terms
from totemd_lab.booted import NAMES, BootedCluster
from totemd_lab.builds import snapshot

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.alone]

OWNED = 125
COUNT = int(os.environ.get("TOTEMD_SERVICES", "300"))
"""The services beyond OWNED stay stopped, and cost a runner as much as those of other hosts."""
APP = "[Unit]\nAfter=nss-lookup.target\n[Service]\nExecStart=sleep infinity\n"


def copies(cluster, name):
    """Count the services' processes without systemd's help."""
    script = "cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\\0' ' ' | grep -o 'sleep infinit[y]'"
    return len(cluster.shell(name, script, check=False).splitlines())


def runner_pid(cluster, name):
    return cluster.node(name).property("totemd-services.service", "MainPID")


def cpu_s(cluster, name):
    fields = cluster.shell(name, f"cat /proc/{runner_pid(cluster, name)}/stat").split()
    return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def reloads(cluster):
    return len(re.findall(r"Reloading\.|Reloading requested", cluster.node("hake").journal()))


def define(cluster):
    cluster.shell("hake", "totemctl service add first --unit app@first.service && totemctl service stop first")
    network = cluster.node("hake").address.rpartition(".")[0]

    def put(numbers):
        steps = []
        for number in numbers:
            addresses = (f"{network}.{100 + number}/24",) if number <= OWNED else ()
            resources = Resources((f"app@{number}.service",), addresses)
            definition = Definition(resources, prefer=(1,), started=number <= OWNED, revision=1)
            steps.append({"do": "put", "path": f"{DEFINITIONS}/s{number}", "data": encode(definition)})
        with open_files(cluster.node("hake").path(DEFAULT_SOCKET)) as files:
            for first in range(0, len(steps), 200):
                files.change(steps[first : first + 200])

    put(range(1, OWNED + 1))
    cluster.wait("all run", lambda: sum(copies(cluster, name) for name in NAMES) == OWNED, 100)
    put(range(OWNED + 1, COUNT + 1))

    def are_examined():
        time.sleep(3)
        status = (cluster.node(name).property("totemd-services.service", "StatusText") for name in NAMES)
        counts = (re.findall(r"(\d+) (?:running|stopped)", text) for text in status)
        return all(sum(map(int, numbers)) > COUNT for numbers in counts)

    cluster.wait("all are examined", are_examined, 100)


def test_hundreds_of_services():
    # Without the bytecode of a snapshot, the next runner would compile its modules while the deadlines run.
    with ExitStack() as stack, BootedCluster(NAMES, {"app@.service": APP}, image=snapshot(stack)) as cluster:
        cluster.create_cluster(NAMES, failure_timeout_s=5)
        define(cluster)
        before = reloads(cluster)
        cluster.shell("hake", "totemctl service add last --unit app@last.service", timeout_s=200)
        cluster.shell("hake", "totemctl service stop last")
        assert reloads(cluster) == before
        time.sleep(20)
        check_idle_cost(cluster)
        check_second_copy(cluster)
        check_crash(cluster)
        check_deadline(cluster)


def check_idle_cost(cluster):
    before = {name: cpu_s(cluster, name) for name in NAMES}
    time.sleep(20)
    for name in NAMES:
        share = (cpu_s(cluster, name) - before[name]) / 20
        print(f"{name} owns {copies(cluster, name)} of {COUNT} services, and takes {share:.1%} of a core")
        assert share < 0.06


def check_second_copy(cluster):
    cluster.shell("ling", f"touch /run/totemd-services/s{COUNT}.owner; systemctl start app@{COUNT}.service")
    event = f"stopped service s{COUNT}: the service was started outside"
    cluster.wait("the copy is stopped", lambda: event in cluster.node("ling").journal(), 5)


def check_crash(cluster):
    processes = "pgrep -fx 'sleep infinity' | sort"
    before = cluster.shell("hake", processes)
    cluster.shell("hake", f"kill -KILL {runner_pid(cluster, 'hake')}")
    time.sleep(3 * Terms().takeover_s)
    assert cluster.shell("hake", processes) == before


def check_deadline(cluster):
    """With the runner suspended, only the dead man's switch can end the services."""
    owned = copies(cluster, "hake")
    cluster.shell("hake", f"kill -STOP {runner_pid(cluster, 'hake')}")
    began = time.monotonic()
    time.sleep(Terms().takeover_s)
    assert (owned, copies(cluster, "hake")) == (OWNED, 0)
    cluster.node("hake").kill()
    cluster.wait("all run again", lambda: sum(copies(cluster, name) for name in NAMES[1:]) == OWNED, 60)
    print(f"all run again after {time.monotonic() - began:.1f} s")
