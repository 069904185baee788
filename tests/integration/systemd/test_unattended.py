"""docs/unattended.md typed as printed on booted hosts, with the Ansible role and the cloud-init examples."""

import json
import os
import re
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml

from totemd.managed.join.ticket import PREFIX
from totemd_lab.booted import NAMES, ROOT, BootedCluster
from totemd_lab.console import steps
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900)]

PAGE = ROOT / "docs/unattended.md"
EXAMPLES = "usr/share/totemd/examples"


def shell(host, command):
    return host.must("sh", "-c", command, timeout_s=90)


def type_steps(booted, typed):
    assert typed
    booted.type(typed, lambda step, output: not step.shown or output == "\n".join([*step.shown, ""]), timeout_s=90)


@pytest.fixture
def booted():
    with BootedCluster(NAMES) as booted:
        yield booted


@pytest.fixture
def hosts(booted):
    """Three hosts without a cluster. Afterwards, check that no ticket was in a journal or in totemctl's arguments."""
    hosts = {host.name: host for host in booted.nodes}
    for host in booted.nodes:
        shell(host, """sed -i '1a echo "$*" >>/lab/out/arguments' /lab/bin/totemctl""")
        shell(host, "install -m 666 /dev/null /lab/out/arguments")
    yield hosts
    arguments = "".join((host.out / "arguments").read_text() for host in hosts.values())
    assert "join --if-needed" in arguments
    assert PREFIX not in arguments + "".join(host.journal() for host in hosts.values())


def cluster(host, words):
    return json.loads(shell(host, f"totemctl --json cluster {words}"))


def state(host):
    """Return everything that repeating the set-up must leave alone."""
    return shell(host, "cat /etc/corosync/corosync.conf; systemctl show -p InvocationID totemd totemd-files")


def run_user_data(host, text):
    """Do what cloud-init's modules write_files and runcmd do."""
    data = yaml.safe_load(text)
    assert text.startswith("#cloud-config\n")
    assert set(data) <= {"write_files", "runcmd"}
    for file in data.get("write_files", ()):
        (host.out / "content").write_text(file["content"])
        shell(host, f"install -m {file['permissions']} /lab/out/content {file['path']}")
    return shell(host, "\n".join(data["runcmd"]))


def test_commands_and_user_data_can_be_repeated(booted, hosts):
    hake, ling, tope = hosts.values()
    shell(hake, "DESTDIR=/tmp/package /lab/source/packaging/install && cp -r /tmp/package/usr/share/totemd /usr/share")
    type_steps(booted, steps(PAGE, "Commands that can be repeated"))
    first = shell(hake, f"cat /{EXAMPLES}/cloud-init/create.yml")
    assert "Nothing was changed" in run_user_data(hake, first)
    *prepare, revoke = steps(PAGE, "cloud-init")
    type_steps(booted, prepare)
    user_data = shell(hake, "cat user-data")
    settings = {"totem.merge": 201, "totem.join": 51, "totem.max_messages": 18}
    with ThreadPoolExecutor() as pool:
        list(pool.map(run_user_data, (ling, tope), [user_data] * 2))
        commands = [f"config set {key} {value}" for key, value in settings.items()]
        assert all(result["changed"] for result in pool.map(cluster, hosts.values(), commands))
    assert cluster(hake, "status")["votes"]["total"] == 3
    text = cluster(hake, "config show")["text"]
    assert all(f" {key.removeprefix('totem.')}: {value}\n" in text for key, value in settings.items())
    type_steps(booted, [revoke])
    before = state(ling)
    assert "Nothing was changed" in run_user_data(ling, user_data)
    assert state(ling) == before
    shell(ling, "test ! -e /run/totemd-ticket")

    (tope.out / "ticket").write_text(user_data)
    join = ("sh", "-c", "totemctl cluster join --if-needed </lab/out/ticket")
    shell(tope, "systemctl stop totemd")
    assert json.loads(shell(hake, "totemctl --json node remove tope"))["changed"]
    shell(tope, "systemctl start --no-block totemd")
    assert wait_until(lambda: "was removed" in tope.run(*join)[1], 60), tope.journal()
    shell(tope, "systemctl stop totemd && totemctl cluster separate --yes")
    assert "has one node" in run_user_data(tope, first)
    status, output = tope.run(*join)
    assert status == 1
    assert 'another cluster that is also named "sea"' in output


class ControlMachine:
    """Runs ansible-playbook on the packaged example, with an `ssh` that enters the namespaces of the booted hosts."""

    def __init__(self, directory, hosts):
        subprocess.run([ROOT / "packaging/install"], env={**os.environ, "DESTDIR": str(directory)}, check=True)
        self.example = directory / EXAMPLES / "ansible"
        remote_shell = ["env", "-i", "PATH=/lab/bin:/usr/sbin:/usr/bin", "sh", "-c"]
        cases = [f'{name}) exec {shlex.join(host.command(remote_shell))} "$2";;' for name, host in hosts.items()]
        ssh = directory / "ssh"
        ssh.write_text("\n".join(["#!/bin/sh", "shift $(($# - 2))", "case $1 in", *cases, "esac", "exit 255"]))
        ssh.chmod(0o755)
        self._environment = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(directory),
            "LC_ALL": "C.UTF-8",
            "ANSIBLE_SSH_EXECUTABLE": str(ssh),
            "ANSIBLE_PIPELINING": "1",
            "ANSIBLE_REMOTE_USER": "root",
            "ANSIBLE_PYTHON_INTERPRETER": "/usr/bin/python3",
            "ANSIBLE_VERBOSITY": "4",
        }

    def play(self, command, failure=""):
        """Run a playbook, which must succeed or else print `failure`. Return the hosts that it changed."""
        done = subprocess.run(
            shlex.split(command),
            cwd=self.example,
            env=self._environment,
            input="",
            capture_output=True,
            text=True,
            check=False,
        )
        output = done.stdout + done.stderr
        assert bool(done.returncode) == bool(failure), output[-6000:]
        assert failure in output
        assert PREFIX not in output
        return set(re.findall(r"^(\w+) +: ok=\d+ +changed=[1-9]", output, re.MULTILINE))


def test_the_second_run_of_the_role_changes_nothing(booted, hosts, tmp_path):
    control = ControlMachine(tmp_path, hosts)
    assert f"```yaml\n{(control.example / 'inventory.yml').read_text()}```" in PAGE.read_text()
    first, *checks = steps(PAGE, "Ansible")
    playbook = first.command
    assert not control.play(f"{playbook} --limit hake", failure="the cluster may exist on")
    assert control.play(playbook) == set(NAMES)
    type_steps(booted, checks)
    hake, ling, _ = hosts.values()
    before = [*map(state, hosts.values()), cluster(hake, "invite --list")]
    assert not control.play(playbook)
    assert [*map(state, hosts.values()), cluster(hake, "invite --list")] == before

    # A reinstalled first host must join the others instead of creating another cluster.
    shell(hake, "systemctl stop totemd && totemctl cluster separate --yes")
    shell(ling, "totemctl node remove hake")
    value = "/var/log/$HOME 'a'; b"
    extra = shlex.quote(json.dumps({"totemd_settings": {"totem.silence": None, "logging.logfile": value}}))
    assert control.play(f"{playbook} --limit hake,ling -e {extra}") == {"hake", "ling"}
    assert cluster(hake, "status")["votes"]["total"] == 3
    assert f"logfile: {value}\n" in state(hake)
    assert "silence" not in state(hake)
