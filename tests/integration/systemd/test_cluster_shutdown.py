"""Booted hosts that power off together stop their services cleanly and in order, and run them again afterwards."""

import json

import pytest

from totemd_lab.booted import BootedCluster
from totemd_lab.booted.image import Image
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

UNIT = """\
[Service]
ExecStart=sh -c 'echo %p started >>/lab/shared/log; exec sleep 1000'
ExecStop=sh -ec 'echo %p stopping >>/lab/shared/log; sleep {}; {}; echo %p stopped >>/lab/shared/log'
"""
HANGS_AT_BOOT = """\
[Unit]
DefaultDependencies=no
Conflicts=shutdown.target
[Service]
Type=oneshot
ExecStart=sleep 3000
"""
# Its stop ends during that of the database, which makes systemd reconsider whether the cache may stop.
CACHE_CLIENT = """\
[Unit]
After=cache.service
[Service]
ExecStart=sleep 3000
ExecStop=timeout 80 sh -c 'while systemctl -q is-active db; do sleep 1; done'
"""
UNITS = {
    "totemd.service.d/host.conf": "[Unit]\nWants=drbd.service cache.service cache-client.service\n",
    "drbd.service": HANGS_AT_BOOT,
    "cache.service": "[Service]\nExecStart=sleep 3000\n",
    "cache-client.service": CACHE_CLIENT,
    "srv-data.mount": "[Mount]\nWhat=tmpfs\nType=tmpfs\n",
    # Longer than its grace period and stop timeout.
    "db.service": UNIT.format(12, "mountpoint /srv/data; systemctl is-active cache") + "[Unit]\nAfter=cache.service\n",
    "app.service": UNIT.format(4, "true"),
}
STOPS = ["app stopping", "app stopped", "db stopping", "db stopped"]


@pytest.fixture(scope="module")
def log(tmp_path_factory):
    return tmp_path_factory.mktemp("shared") / "log"


@pytest.fixture(scope="module")
def hosts(request, log):
    require(request.node)
    with BootedCluster(image=Image(shared=log.parent)) as cluster:
        for number in (1, 2, 3):
            cluster.boot(number, 3, UNITS, ["totemd.service", "totemd-files.service"])
        wait_for_files(cluster)
        yield cluster


def wait_for_files(cluster):
    for node in cluster.nodes:
        cluster.shell(node.name, "totemctl files wait --no-mount --timeout 80")


def states(cluster):
    text = cluster.shell("n3", "totemctl service status --json 2>/dev/null", check=False)
    return [one["state"] for one in json.loads(text or "{}").get("services", ())]


@pytest.fixture
def cluster(hosts, log):
    """The database runs on n1, and its application on n2. Both must start again by themselves after the test."""
    if not states(hosts):
        add = "totemctl service add --grace 6"
        hosts.shell("n1", f"{add} db --unit srv-data.mount --unit db.service --allow 1")
        hosts.shell("n1", f"{add} app --unit app.service --allow 2 --after db")
    log.write_text("")
    yield hosts
    log.write_text("")
    hosts.cold_start()
    wait_for_files(hosts)
    hosts.wait("the services run", lambda: states(hosts) == ["running"] * 2)
    assert log.read_text().splitlines() == ["db started", "app started"]


def shut_down(cluster):
    """Run the command as a unit, which the poweroff stops as it would a login session."""
    command = "exec totemctl cluster shutdown --yes >/lab/out/said 2>&1"
    cluster.shell("n3", f"systemd-run sh -c '{command}'")
    cluster.wait("all hosts are off", lambda: sum(node.finish_poweroff() for node in cluster.nodes) == 3, 90)
    said = (cluster.node("n3").out / "said").read_text()
    assert "Powering off" in said
    return said


def test_the_command_needs_no_service(hosts):
    shut_down(hosts)
    hosts.cold_start()
    wait_for_files(hosts)


def test_the_command(cluster, log):
    assert "service db is stopping" in shut_down(cluster)
    assert log.read_text().splitlines() == STOPS


@pytest.mark.parametrize(
    "delays_s",
    [{"n2": 0, "n3": 0, "n1": 0}, {"n3": 0, "n1": 5, "n2": 8}, {"n3": 0, "n2": 5}, {"n1": 0, "n3": 12, "n2": 15}],
)
def test_poweroff(cluster, log, delays_s):
    assert cluster.shell("n1", "systemctl is-active drbd totemd-services-shutdown").split() == ["activating", "active"]
    cluster.poweroff(delays_s)
    assert log.read_text().splitlines() == STOPS, cluster.node("n1").last_journal
