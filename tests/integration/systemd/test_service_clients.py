"""Services whose units are active, although they fail their clients or their work, on booted hosts."""

import json
import time
from contextlib import ExitStack, closing

import pytest

from totemd.ha.core.lifecycle.retreat import WAIT_S
from totemd_lab.booted import NAMES, BootedCluster
from totemd_lab.places import Bridge, Namespace, run

pytestmark = [pytest.mark.root, pytest.mark.systemd]

IP = "198.51.100.10"
# It keeps a file of the mount open, as dnsmasq does with its leases.
SERVER = """\
use IO::Socket::INET;
chomp(my $address = `cat /etc/totemd/shared/address`);
open(my $leases, ">>", "/etc/totemd/shared/leases") or die $!;
my $server = IO::Socket::INET->new(LocalAddr => "$address:7000", Listen => 5, ReuseAddr => 1) or die $!;
while (1) { my $client = $server->accept or next; close $client; }
"""
UNITS = {
    "app.service": "[Service]\nExecStart=perl /usr/local/bin/app\n",
    "activated.socket": "[Socket]\nListenStream=127.0.0.1:7001\nAccept=yes\n",
    "activated@.service": "[Service]\nExecStart=true\n",
    "job.timer": "[Timer]\nOnActiveSec=1\nAccuracySec=1\n",
    "job.service": "[Service]\nType=oneshot\nExecStart=sh -c 'test -e /run/works || exit 3'\n",
}
# A container's port keeps the bridge up. Like the uplink, it is a veth that leads to another namespace.
BRIDGE = """\
ip link add br1 up type bridge mcast_snooping 0 forward_delay 0
ip -4 address flush dev eth1 && ip link set eth1 master br1
ip netns add guest && ip link add guest0 master br1 up type veth peer name eth0 netns guest
ip -n guest link set eth0 up
ip address add 198.51.100.{}/24 dev br1
"""


class Hosts(BootedCluster):
    def ctl(self, command):
        return self.shell("hake", f"totemctl {command}", timeout_s=120)

    def service(self, name):
        return json.loads(self.shell("hake", f"totemctl service status {name} --json", check=False))["services"][0]

    def conditions(self, name):
        return {(node["name"], one["id"]) for node in self.service(name)["nodes"] for one in node["conditions"]}

    def failing(self, check):
        """Return the subjects for which a health check does not pass."""
        results = json.loads(self.shell("hake", "totemctl health --json", check=False))["checks"]
        return {one["subject"] for one in results if one["id"] == check and one["result"] != "passed"}

    def wait_for_owner(self, name, owner):
        def runs():
            service = self.service(name)
            return (service["state"], service["node"]) == ("running", owner)

        self.wait(f"{name} runs on {owner}", runs)


def test_a_service_is_judged_as_its_clients_do():
    with ExitStack() as stack:
        switch = stack.enter_context(closing(Bridge("eth1")))
        client = stack.enter_context(closing(Namespace(mounts=())))
        cluster = stack.enter_context(Hosts(NAMES, UNITS))
        for host in cluster.nodes:
            host.add_fuse()
            host.write("/usr/local/bin/app", SERVER)
            switch.attach(host, "198.19.0.1/32")
            cluster.shell(host.name, "set -e\n" + BRIDGE.format(host.nodeid))
        switch.attach(client, "198.51.100.99/24")
        cluster.create_cluster(NAMES, failure_timeout_s=5)

        def is_served():
            return not run(client, ["timeout", "2", "bash", "-c", f": </dev/tcp/{IP}/7000"], check=False).returncode

        check_listeners(cluster, is_served)
        check_taken_port(cluster)
        check_job(cluster)
        check_dead_file(cluster)
        check_uplink(cluster, switch, is_served)


def check_listeners(cluster, is_served):
    cluster.ctl("files wait")
    cluster.shell("hake", "echo 127.0.0.1 >/etc/totemd/shared/address")
    common = "--prefer hake,ling --grace 20"
    cluster.ctl(f"service add app --unit app.service --address {IP}/24 --check tcp://127.0.0.1:7000 {common}")
    cluster.ctl(f"service add activated --unit activated.socket --address 198.51.100.11/24 {common}")
    cluster.ctl(f"service add job --unit job.timer {common}")
    cluster.wait("both refuse", lambda: cluster.failing("services") == {"service:app", "service:activated"})
    print(cluster.shell("hake", "totemctl health", check=False))
    assert not is_served()
    assert cluster.conditions("app") == {("hake", f"not-listening:{IP}")}
    cluster.shell("hake", "echo 0.0.0.0 >/etc/totemd/shared/address")
    cluster.ctl("service restart app")
    cluster.ctl("service remove activated")
    cluster.wait("it serves", lambda: is_served() and not cluster.failing("services"))


def check_taken_port(cluster):
    cluster.shell("tope", "systemd-run --unit other perl /usr/local/bin/app")
    cluster.wait("the standby objects", lambda: cluster.conditions("app") == {("tope", "port-taken:7000")})
    cluster.shell("tope", "systemctl stop other")
    cluster.wait("it is ready again", lambda: not cluster.conditions("app"))


def check_job(cluster):
    def last_run():
        (timer,) = cluster.service("job")["timers"]
        return timer["name"], timer["result"], timer["exit_status"], abs(timer["last_run"] - time.time()) < 300

    assert cluster.failing("service_work") == {"service:job"}
    assert last_run() == ("job.timer", "exit-code", 3, True)
    status = cluster.ctl("service status job")
    print(status)
    assert "exit status 3" in status
    # The new owner inherits the failure, because its own timer has yet to fire.
    cluster.node("ling").write("/etc/systemd/system/job.timer", "[Timer]\nOnActiveSec=1h\n")
    cluster.shell("ling", "systemctl daemon-reload")
    cluster.ctl("service move job ling")
    cluster.wait("ling knows", lambda: cluster.conditions("job") == {("ling", "job-failed:job.service")})
    cluster.shell("ling", "touch /run/works; systemctl start job.service")
    cluster.wait("the job works", lambda: not cluster.failing("service_work"))
    assert last_run() == ("job.timer", "success", 0, True)


def check_dead_file(cluster):
    cluster.shell("hake", "systemctl restart totemd-files-mount")
    cluster.wait("the file is dead", lambda: cluster.conditions("app") == {("hake", "dead-files:app.service")})
    print(cluster.ctl("service status app"))
    assert cluster.failing("service_work") == {"service:app"}
    cluster.ctl("service restart app")
    cluster.wait("it is open again", lambda: not cluster.failing("service_work"))


def check_uplink(cluster, switch, is_served):
    token = cluster.service("app")["token"]
    for host in cluster.nodes:
        switch.set_port(host.nodeid, up=False)
    losses = {(name, f"no-uplink:{IP}") for name in NAMES}
    cluster.wait("all have lost it", lambda: losses <= cluster.conditions("app"))
    time.sleep(WAIT_S + 3)
    print(cluster.shell("hake", "totemctl health", check=False))
    assert cluster.service("app")["token"] == token
    assert cluster.failing("services") == {"service:app"}

    switch.set_port(cluster.node("tope").nodeid, up=True)
    cluster.wait_for_owner("app", "tope")
    cluster.wait("it serves", is_served)
    for host in cluster.nodes:
        switch.set_port(host.nodeid, up=True)
    cluster.wait("all is well", lambda: not cluster.conditions("app"))

    # Without its guest, the bridge itself loses the carrier.
    cluster.shell("tope", "ip link delete guest0")
    switch.set_port(cluster.node("tope").nodeid, up=False)
    cluster.wait_for_owner("app", "hake")
    cluster.wait("it serves", is_served)
