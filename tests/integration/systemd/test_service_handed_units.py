"""OWN-38: a unit with a slow stop passes to another service while it runs, or while it stops."""

import json

import pytest

from totemd_lab.booted import BootedCluster

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

HOSTS = ("hake", "ling")
DEFINITIONS = "/totemd-services/definitions"
UNITS = {
    "slow.service": """\
[Service]
ExecStartPre=sh -c 'echo $(date +%%s.%%N) start $TOTEMD_SERVICE >>/run/slow.log'
ExecStart=sleep infinity
ExecStop=sh -c 'sleep 6; echo $(date +%%s.%%N) stop $TOTEMD_SERVICE >>/run/slow.log'
""",
    "quick.service": "[Service]\nExecStart=sleep infinity\n",
}


def ctl(cluster, command):
    return cluster.shell("hake", f"totemctl {command}", timeout_s=120)


def states(cluster):
    return {one["name"]: one["state"] for one in json.loads(ctl(cluster, "service list --json"))["services"]}


def events(cluster):
    """Return the unit's starts and the ends of its stops on both hosts, in the order of the clock that they share."""
    lines = [line for host in HOSTS for line in cluster.shell(host, "cat /run/slow.log", check=False).splitlines()]
    return [line.split(" ", 1)[1] for line in sorted(lines) if line[:1].isdigit()]


def rename(cluster, name):
    ctl(cluster, "service add middle --unit slow.service --prefer hake --grace 30")
    ctl(cluster, f"files mv {DEFINITIONS}/middle {DEFINITIONS}/{name}")
    return {name: "running"}, ["start middle", "stop middle", f"start {name}"]


def rename_to_first(cluster):
    """Among equal claims to a unit, the first name wins."""
    return rename(cluster, "first")


def rename_to_last(cluster):
    return rename(cluster, "second")


def import_during_stop(cluster):
    ctl(cluster, "service add former --unit slow.service --prefer ling --grace 30")
    ctl(cluster, "service add later --unit quick.service --prefer hake --grace 30")
    ctl(cluster, "files backup /run/backup.tar")
    ctl(cluster, "service remove former")
    ctl(cluster, "service set later --unit slow.service")
    ctl(cluster, "service stop later --no-wait")
    cluster.wait("the stop has begun", lambda: states(cluster) == {"later": "stopping"})
    ctl(cluster, "files import --replace /run/backup.tar")
    expected = ["start former", "stop former", "start later", "stop later", "start former"]
    return {"former": "running", "later": "stopped"}, expected


@pytest.mark.parametrize("change", [rename_to_first, rename_to_last, import_during_stop])
def test_the_stop_ends_before_the_next_service_gets_the_unit(change):
    with BootedCluster(HOSTS, UNITS) as cluster:
        cluster.create_cluster(HOSTS, failure_timeout_s=5)
        final_states, expected = change(cluster)

        def has_settled():
            return states(cluster) == final_states and len(events(cluster)) >= len(expected)

        cluster.wait("the unit runs for its new service", has_settled, 20)
        assert events(cluster) == expected
        # A runner that still waits for the former stop would not exit.
        cluster.shell("hake", "systemctl stop totemd-services", timeout_s=30)
