"""Debian's servers as highly available services: installed as shipped, and named as a user would name them."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from random import Random

import pytest

from totemd_lab.booted import NAMES
from totemd_lab.builds import snapshot
from totemd_lab.failover.debian import IPV4
from totemd_lab.failover.graphs import Service
from totemd_lab.failover.rounds import judged
from totemd_lab.failover.steps import Step, apply

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(1200), pytest.mark.long]

# By the name that the user types: the unit that does the work, the packages to reinstall, and a request.
SERVERS = {
    "postgresql": ("postgresql@{}-main", "postgresql-[0-9]* postgresql-common_*", "pg_isready"),
    "mysql": ("mariadb", "mariadb-server*", "mariadb -e 'select 1'"),
    "redis": ("redis-server", "redis-*", "redis-cli ping | grep PONG"),
    "haproxy": ("haproxy", "haproxy_*", "echo show info | socat - /run/haproxy/admin.sock | grep Uptime"),
    "dnsmasq": ("dnsmasq", "dnsmasq*", "socat /dev/null tcp:127.0.0.1:53"),
}
# The booted hosts inherit what the real host has installed, and need a first installation.
INSTALL = """\
export DEBIAN_FRONTEND=noninteractive
dpkg-query -Wf '${Package}\\n' | grep -Ex 'postgresql(-common|-[0-9]+)?|(mariadb|redis)-server|haproxy|dnsmasq' |
    xargs -r dpkg --purge --force-depends
apt-get install -qqy --reinstall --fix-broken --no-install-recommends \\
    -o Dir::Etc::sourcelist=/dev/null -o Dir::Etc::sourceparts=- /lab/out/servers/*.deb
"""


def install(cluster, node):
    cluster.node(node).provide("servers")
    cluster.node(node).must("sh", "-ec", INSTALL, timeout_s=200)


def reinstall(judge, service, random):
    """Reinstall on a standby and on the owner, which must then run the new program."""
    step = Step(judge, service, random)
    for node in (step.standby, step.owner):
        judge.command(node, f"cd /lab/out/servers; DEBIAN_FRONTEND=noninteractive dpkg -i {SERVERS[service.name][1]}")
    step.expect_same_owner()
    pid = judge.cluster.node(step.owner).property(service.workers[0], "MainPID")
    assert "(deleted)" not in judge.cluster.shell(step.owner, f"readlink /proc/{pid}/exe"), service.name
    judge.settle()


def test_debians_servers_run_once_through_faults_and_reinstallation(tmp_path):
    random = Random(0)
    with ExitStack() as stack, judged(snapshot(stack), evidence=tmp_path) as judge:
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: install(judge.cluster, node), NAMES))
        version = judge.cluster.shell("hake", "ls /etc/postgresql").strip()
        services = [
            Service(
                name,
                listed=[f"{name}.service"],
                workers=[f"{worker.format(version)}.service"],
                addresses=[f"{IPV4.format(number)}/24"],
                running_on=NAMES,
                options="--prefer hake",
            )
            for number, (name, (worker, _, _)) in enumerate(SERVERS.items(), 50)
        ]
        for node in NAMES:
            assert {service.workers[0] for service in services} <= judge.held(node), "the packages start their servers"
        judge.add(services)
        judge.settle()
        assert {judge.owner(service) for service in services} == {"hake"}, "the next two events concern all services"
        apply(judge, "reboot-standby", services[0], random)
        apply(judge, "cut", services[0], random)
        for service in services:
            apply(judge, "move", service, random)
            apply(judge, "crash", service, random)
            reinstall(judge, service, random)
            judge.command(judge.owner(service), SERVERS[service.name][2])
