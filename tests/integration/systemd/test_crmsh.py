"""`crm cluster`, from Debian, sets up and runs a cluster with totemd in corosync's place."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from test_service_replaces_corosync import boot, is_totemd, running

from totemd_lab.booted import BootedCluster, BootedNode
from totemd_lab.stack.pacemaker import INSTALLED
from totemd_lab.waiting import wait_until

PROGRAMS = ("crm", "csync2", "sshd", "ssh-keygen", "openssl")

pytestmark = [
    pytest.mark.root,
    pytest.mark.systemd,
    pytest.mark.corosync,
    pytest.mark.slow,
    pytest.mark.skipif(
        not INSTALLED or not all(map(shutil.which, PROGRAMS)),
        reason="needs Debian's pacemaker, crmsh, csync2, openssh-server and openssl",
    ),
    pytest.mark.installs,
]

PREPARE = """\
set -e
printf '127.0.0.1 localhost\\n10.78.0.1 n1\\n10.78.0.2 n2\\n' >/etc/hosts
mount -t tmpfs -o mode=700 lab /root
mkdir -m 700 /root/.ssh
cp /lab/out/id_rsa /lab/out/id_rsa.pub /root/.ssh/
cp /lab/out/id_rsa.pub /root/.ssh/authorized_keys
# Its README.Debian wants one. Nodes refuse each other's if the names in them differ.
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=csync2 \\
    -keyout /etc/csync2_ssl_key.pem -out /etc/csync2_ssl_cert.pem
"""

MEND = """\
set -e
# crmsh makes a key for this user, whose home is root's.
install -d -o hacluster -g haclient -m 700 /var/lib/pacemaker/.ssh
cd /usr/lib/python3/dist-packages/crmsh
# csync2 has its files elsewhere on Debian, and scp knows no braces since OpenSSH 9.
sed -i "s,/etc/csync2/key,/etc/csync2.key,; s,/etc/csync2/{.*}' /etc/csync2,/etc/csync2.*' /etc," bootstrap.py
# A new cluster is of transport knet, but only with udpu new nodes come into its nodelist.
sed -i '/^def is_unicast/,/return/s/== "udpu"/in ("udpu", "knet")/' corosync.py
# The key's name in corosync 2; without the address a removed node stays in the nodelist.
sed -i 's/runtime.totem.pg.mrp.srp.members/runtime.members/' utils.py
"""
"""Workarounds that crmsh 4.4.1 needs on Debian 12, with corosync as well."""


def crm(machine: BootedNode, *words: str) -> str:
    """Run `crm cluster`, assert that it succeeds, and return its output."""
    return machine.must("crm", "cluster", *words, timeout_s=300)


def wait_seen(machine: BootedNode, *lines: str) -> None:
    """Wait until crm_mon shows all of `lines`."""

    def shown() -> str:
        return machine.run("crm_mon", "-1")[1]

    assert wait_until(lambda: all(line in shown() for line in lines), 90, 0.5), shown() + machine.journal()


def test_a_cluster_from_init_to_remove(tmp_path: Path) -> None:
    subprocess.run(["ssh-keygen", "-q", "-t", "rsa", "-N", "", "-f", tmp_path / "id_rsa"], check=True)
    with BootedCluster() as room:
        machines = [boot(room, number, 0) for number in (1, 2)]
        for machine in machines:
            for name in ("id_rsa", "id_rsa.pub"):
                shutil.copy(tmp_path / name, machine.out)
            machine.must("sh", "-c", PREPARE)
            machine.must("sh", "-c", MEND)
            machine.must("systemctl", "start", "ssh.service")
            machine.must("totemctl", "replace-corosync")
        one, two = machines

        crm(one, "init", "--yes", "--interface=eth0")
        crm(two, "join", "--yes", "--interface=eth0", "--cluster-node=n1")
        assert all(is_totemd(machine, "corosync.service") for machine in machines)
        wait_seen(one, "Online: [ n1 n2 ]")
        assert re.search(r"transport knet\n(.*\n)+.* 2:\tconnected\n", crm(one, "status"))
        assert re.search("Flags: +2Node Quorate WaitForAll", two.must("corosync-quorumtool", "-s"))

        crm(two, "stop")
        assert running(two, "corosync.service") == ("", "0")
        wait_seen(one, "Online: [ n1 ]", "OFFLINE: [ n2 ]")
        crm(two, "start")
        wait_seen(two, "Online: [ n1 n2 ]")
        before = running(two, "corosync.service")
        crm(one, "restart", "n2")
        assert is_totemd(two, "corosync.service")
        assert running(two, "corosync.service") != before
        wait_seen(two, "Online: [ n1 n2 ]")

        crm(one, "remove", "--yes", "--cluster-node=n2")
        assert running(two, "corosync.service") == ("", "0")
        assert re.search("Expected votes: +1\n(.*\n)+Flags: +Quorate *\n", one.must("corosync-quorumtool", "-s"))
        assert "10.78.0.2" not in one.must("cat", "/etc/corosync/corosync.conf")
