"""What 0.4.0 was the first to store: DRBD records, agents with their approvals, fence devices and on-call tokens.

0.5.0 adds the finding that DRBD's disks differ.

One version's commands write the data, all nodes are stopped, and the other version's commands act on it.
The agents, drbdsetup and /proc/drbd are stand-ins in a mount namespace.
"""

import json
from contextlib import closing
from pathlib import Path

import pytest

from kept_answers import Kept
from managed import check_equal, cluster_with_files, start_all, stop_all
from totemd.client import open_files
from totemd_lab.loopback import wait_writable
from totemd_lab.places import Namespace, run
from totemd_lab.released import FIFTH_RELEASE, PRESENT, PREVIOUS_RELEASE, RELEASES, ROOT, SIXTH_RELEASE
from web_service import web_service

pytestmark = [pytest.mark.root, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

PASSWORD = "correct horse #1"
SECRET_LINE = "# The web authority of a totemd cluster. Not for API tokens."
CONSENT = 4
"""The exit status with which DRBD's handler lets a host write without its peer."""

RESOURCE_AGENT = """\
#!/bin/sh
state=/run/$OCF_RESOURCE_INSTANCE.active
case $1 in
meta-data) echo '<a><parameters><parameter name="user"/><parameter name="password"/></parameters></a>' ;;
start) echo "$OCF_RESKEY_user:$OCF_RESKEY_password" | tee "$state" >/run/started ;;
stop) rm "$state" ;;
monitor)
    [ -e "$state" ] || exit 7
    # Stop the unit once the resource runs.
    kill -TERM $PPID ;;
esac
"""
FENCE_AGENT = f"""\
#!/bin/sh
[ "$1" = -o ] || exec grep -qx 'password={PASSWORD}'
echo '<a><parameters><parameter name="password"/></parameters>
<actions><action name="off"/><action name="status"/><action name="reboot"/></actions></a>'
"""
DRBDSETUP = """\
#!/bin/sh
case $1 in
show) echo 'resource data { volume 0 { device minor 0; } }' ;;
get-gi) printf '%016X:' 0xA0 0xB0 0xC0 0xD0 ;;
esac
"""
PROC_DRBD = """\
version: 8.4.11 (api:1/proto:86-101)
 0: cs:WFConnection ro:{role}/Unknown ds:UpToDate/DUnknown C r-----
    ns:0 nr:0 wo:f oos:0
"""
DIFFERING = PROC_DRBD.replace("WFConnection", "Connected").replace("DUnknown", "UpToDate").replace("oos:0", "oos:8")
PROGRAMS = {
    "lib/ocf/resource.d/lab/Database": RESOURCE_AGENT,
    "local/sbin/fence_lab": FENCE_AGENT,
    "local/sbin/drbdsetup": DRBDSETUP,
}


class Hosts:
    """Runs the commands of version `installed` as they would run on a node's host."""

    def __init__(self, cluster, namespace, installed):
        self.hake, self.ling, self.tope = cluster.nodes
        self.installed = installed
        self._namespace = namespace

    def path(self, path):
        return Path(f"/proc/{self._namespace.pid}/root{path}")

    def run(self, node, line, status=0):
        program, *words = line.split()
        command = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', node.name]
        command += ["env", f"TOTEMD_SOCKET={node.socket}", f"TOTEMD_FILES_SOCKET={node.store.socket}"]
        command += ["TOTEMD_SERVICE=db", self.installed.program(program), *words]
        done = run(self._namespace, command, check=False)
        assert done.returncode == status, done
        return done

    def ask(self, node, line):
        return json.loads(self.run(node, f"totemctl --json {line}").stdout)

    def start_agent(self, node, name):
        """Start and stop a resource. Return the parameters that its agent got."""
        self.path("/run/started").unlink(missing_ok=True)
        self.run(node, f"totemd-services ocf start {name}")
        return self.path("/run/started").read_text().strip()

    def fence_peer(self, node, role, status):
        """Call the handler as DRBD does on a freshly booted host that has no link to its peer."""
        run(self._namespace, ["rm", "-rf", "/run/totemd-drbd"])
        self.path("/proc/drbd").write_text(PROC_DRBD.format(role=role))
        return self.run(node, "totemd-services drbd fence-peer data", status).stderr

    def poll_differences(self, node, state, event=""):
        """Return a runner's warnings about differing disks, and whether it would reconnect them."""
        self.path("/proc/drbd").write_text(state)
        return json.loads(self.run(node, f"python {ROOT}/tests/lab/probes/drbd_differences.py data {event}").stdout)


@pytest.fixture
def namespace(tmp_path):
    for name, text in PROGRAMS.items():
        program = tmp_path / "usr" / name
        program.parent.mkdir(parents=True, exist_ok=True)
        program.write_text(text)
        program.chmod(0o755)
    with closing(Namespace(["/run"])) as namespace:
        run(namespace, ["mount", "-t", "overlay", "-o", f"lowerdir={tmp_path}/usr:/usr", "lab", "/usr"])
        run(namespace, ["mount", "-t", "tmpfs", "lab", "/proc"])
        run(namespace, ["sh", "-ec", "cd /proc; mkdir self 1; touch self/mounts self/mountinfo 1/cgroup"])
        yield namespace


def store_agents(hosts):
    with open_files(hosts.hake.store.socket) as files:
        files.make_directory("/agents")
        files.put("/agents/plain.ocf", b"lab:Database\nuser=alice\nmonitor-interval=5s\n")
        secret = f'{SECRET_LINE}\nocf:lab:Database\nuser=bob\npassword="{PASSWORD}"\n'
        files.put("/agents/secret.ocf", secret.encode(), mode=0o600)
        files.put("/agents/unapproved.ocf", b"lab:Database\n")
    # A node that knows the author approves a definition when it reads it.
    hosts.start_agent(hosts.hake, "plain")
    hosts.start_agent(hosts.hake, "secret")


def check_agents(hosts):
    assert hosts.start_agent(hosts.tope, "plain") == "alice:"
    assert hosts.start_agent(hosts.tope, "secret") == f"bob:{PASSWORD}"
    assert "did not see who" in hosts.run(hosts.tope, "totemd-services ocf start unapproved", status=1).stderr


def check_drbd(hosts):
    assert "only the disk of hake is current" in hosts.fence_peer(hosts.ling, "Primary", status=1)
    # Without the record, no Secondary may be promoted alone.
    hosts.fence_peer(hosts.hake, "Secondary", CONSENT)


def check_tokens(hosts, tokens, directory):
    with web_service(directory, hosts.tope.socket, hosts.tope.store.socket, hosts.installed.python) as web:

        def status(role, method, path):
            return web.ask(method, f"/api/v1{path}", tokens[role]).status

        assert web.ask("GET", "/api/v1/whoami", tokens["oncall"]).body["role"] == "oncall"
        assert status("oncall", "POST", "/nodes/2/drain") == 200
        assert status("oncall", "DELETE", "/files/agents/plain.ocf") == 403
        assert status("admin", "GET", "/files/agents/plain.ocf") == 200
        assert status("admin", "GET", "/files/agents/secret.ocf") == 403
        assert status("admin", "GET", "/files/totemd-fencing/2") == 403


@pytest.mark.parametrize(
    ("released", "direction"),
    [
        *((commit, "up") for commit in RELEASES[RELEASES.index(FIFTH_RELEASE) : -1]),
        pytest.param(PREVIOUS_RELEASE, "up", marks=pytest.mark.gate),
        (PREVIOUS_RELEASE, "down"),
    ],
    indirect=["released"],
    ids=lambda value: value[:7],
)
def test_the_other_version_acts_on_the_data(released, direction, namespace, tmp_path_factory):
    old, new = (released, PRESENT) if direction == "up" else (PRESENT, released)
    with cluster_with_files(tmp_path_factory.mktemp("d"), old, "hake", "ling", "tope") as cluster:
        hosts = Hosts(cluster, namespace, old)
        hake, ling, tope = cluster.nodes
        # tope catches up later. So it does not know who wrote the files, and depends on the approvals.
        tope.store.stop_cleanly()
        wait_writable([hake.store, ling.store])
        store_agents(hosts)
        hosts.fence_peer(hake, "Primary", CONSENT)
        knows_differences = RELEASES.index(released.commit) >= RELEASES.index(SIXTH_RELEASE)
        if knows_differences:
            (finding,), _ = hosts.poll_differences(hake, DIFFERING.format(role="Primary"), "failed-verify")
        hosts.path("/run/device").write_text(f'fence_lab\npassword="{PASSWORD}"\n')
        hosts.ask(hake, "fence set ling /run/device --timeout 42")
        devices = hosts.ask(hake, "fence list")
        tokens = {role: hosts.ask(hake, f"token create {role} --role {role}")["token"] for role in ("oncall", "admin")}
        tope.store.start()
        check_equal(cluster.stores)
        stop_all(cluster, new)

        start_all(cluster, new)
        hosts.installed = new
        check_agents(hosts)
        if knows_differences:
            assert hosts.poll_differences(ling, PROC_DRBD.format(role="Secondary")) == [[finding], False]
        check_drbd(hosts)
        assert "ling is on" in hosts.ask(tope, "fence test ling")["summary"]
        listings = {old: devices, new: hosts.ask(tope, "fence list")}
        assert [device["timeout_s"] for device in devices["devices"]] == [42]
        assert Kept().missing(listings[released], listings[PRESENT]) == []
        check_tokens(hosts, tokens, tmp_path_factory.mktemp("w"))
        check_equal(cluster.stores)
