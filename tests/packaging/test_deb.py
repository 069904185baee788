"""`make deb`: the packages' contents, and their lifecycle on booted hosts from installation to purge."""

import os
import re
import shutil
import subprocess
import sys
import time
import tomllib
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count, groupby
from pathlib import Path

import pytest
from debs import (
    APT_INSTALL,
    INSTALL,
    ONLY_PACKAGES,
    ROOT,
    WRITER,
    add_service_and_firewall,
    boot,
    boot_for_removal,
    build,
    has_table,
    heed_packages,
    hide_lab_python,
    make_install,
    put,
    ran,
)

from totemd import __version__
from totemd.releases import CURRENT, PREVIOUS
from totemd_lab.booted import BootedCluster, BootedNode
from totemd_lab.booted.image import Image
from totemd_lab.booted.shared_disk import DEVICE, mount_unit
from totemd_lab.constraints import assert_locked, locked
from totemd_lab.judges.holders import Holders, copies
from totemd_lab.judges.outages import Observer
from totemd_lab.judges.probes import INTERVAL_S, IPV4
from totemd_lab.judges.writes import lost_writes, read_reports
from totemd_lab.released import PREVIOUS_RELEASE
from totemd_lab.stack import proxmox
from totemd_lab.waiting import wait_until

UNITS = ("totemd.service", "totemd-files.service", "totemd-quorum.service", "totemd-quorum.target")
SERVICES = ("totemd.service", "totemd-files.service")
NAMES = ("hake", "ling", "tope")
PATIENCE_S = 30.0
APT_REMOVE = ("apt-get", "remove", "--yes", "totemd")
AS_NOBODY = ("setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "env", "-i", "--chdir=/tmp")
MODULES = """
import pkgutil, sys
from importlib.util import find_spec
exec(sys.argv[1])
for name in sorted({"anyio", "attr", "msgpack", "trio", *(one.name for one in pkgutil.iter_modules())} - {"totemd"}):
    print(name, getattr(find_spec(name), "origin", None))
"""
"""Runs its argument, then prints the file from which each top-level module would be imported."""
BLOCKING_PROGRAM = """
from totemd.client import blocking, open_files
import dataclasses, msgpack
with blocking.connect() as client, open_files() as files:
    assert dataclasses.asdict(client.status())["quorate"]
    with files.watch("/nobody") as changes, files.lock("nobody/lock"):
        files.put("/nobody/file", b"by the system's Python")
        assert next(iter(changes)).path == "/nobody/file"
    assert files.get("/nobody/file").data == b"by the system's Python"
print(msgpack.__file__)
"""
WHOLE_PROGRAM = """
import asyncio, trio
from totemd.client import *
from totemd.testing import Cluster
async def main():
    async with open_client() as client, open_files_async() as files:
        assert (await client.status()).quorate and (await files.get("/nobody/file")).data
asyncio.run(main())
trio.run(main)
"""
LEDGER = """\
[Service]
ExecStart=sh -ec 'while sleep 0.2; do read id </proc/sys/kernel/random/uuid; echo $$id >>/srv/ids; echo $$id; done'
StandardOutput=append:/lab/out/ids
StandardError=journal
"""
"""Appends to a file on the disk, and reports each line. It never syncs, so only a clean unmount keeps all lines."""
PASSWORD = "correct horse #1"
AGENT = """\
#!/bin/sh
case $1 in
meta-data) echo '<resource-agent name="Login"><parameters><parameter name="password"/></parameters></resource-agent>' ;;
monitor) [ -e /run/logged-in ] || exit 7 ;;
start) touch /run/logged-in && echo "$(date +%s%N) start $OCF_RESKEY_password" >>/lab/out/logins ;;
stop) ! rm /run/logged-in 2>/dev/null || echo "$(date +%s%N) stop $OCF_RESKEY_password" >>/lab/out/logins ;;
esac
"""
"""A resource agent that reports each start and stop, with the password that it was given."""
AGENT_FILE = f"""\
lab:Login
password="{PASSWORD}"
"""
FENCER = """\
[Unit]
PartOf=corosync.service
RefuseManualStop=true

[Service]
ExecStart=sleep infinity

[Install]
RequiredBy=corosync.service
"""
"""A unit with sbd's dependencies."""
BREAK_PYTHON = "mv /usr/bin/python3 /usr/bin/python3.away"
REPAIR_PYTHON = "mv /usr/bin/python3.away /usr/bin/python3"
pytestmark = [
    pytest.mark.root,
    pytest.mark.systemd,
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not Path("/usr/bin/dpkg-deb").exists(), reason="needs dpkg"),
    pytest.mark.first,
]


def hide_the_package(machine: BootedNode) -> None:
    """Let `make install` work on a host that has the package."""
    machine.must("sh", "-c", "mv /opt/totem* /lab/bin && mount --bind /bin/false /usr/bin/dpkg-query")


def members(machine: BootedNode) -> list[str]:
    return machine.run("totemctl", "nodes")[1].split()


def wait_for_all(machine: BootedNode) -> None:
    """Wait until the host reports all nodes as members."""
    assert wait_until(lambda: set(NAMES) <= set(members(machine)), PATIENCE_S), machine.journal()


@pytest.mark.debian13
def test_package_contents(packages: dict[str, Path], tmp_path: Path) -> None:
    fields = dict(re.findall(r"^ ([A-Z]\S+): (.*)$", ran("dpkg-deb", "--info", packages["totemd"]), re.MULTILINE))
    assert fields["Architecture"] == ran("dpkg", "--print-architecture").strip()
    # No change of the system's Python may remove the package.
    assert "python" not in fields["Depends"]
    assert fields["Pre-Depends"] == "python3-minimal"
    contents = ran("dpkg-deb", "--contents", packages["totemd"])
    listed = {line.split()[5].removeprefix("."): line.split()[:2] for line in contents.splitlines()}
    assert {owner for _, owner in listed.values()} == {"root/root"}
    assert not [path for path, (mode, _) in listed.items() if mode[0] != "l" and "w" in mode[4:]]
    assert {
        *("/usr/sbin/totemd", "/usr/sbin/totemd-files", "/usr/sbin/totemd-services", "/usr/bin/totemctl"),
        *("/usr/share/man/man8/totemctl.8.gz", "/usr/share/man/man8/totemd-files.8.gz"),
        *("/usr/lib/sysusers.d/totemd.conf", "/usr/lib/tmpfiles.d/totemd.conf", "/usr/lib/sysctl.d/60-totemd.conf"),
        *("/usr/share/bash-completion/completions/totemctl", "/usr/share/zsh/vendor-completions/_totemctl"),
        *(f"/usr/lib/systemd/system/{unit}" for unit in UNITS),
        "/usr/lib/systemd/system/drbd@.service.d/10-totemd.conf",
        "/usr/lib/systemd/system/totemd-tidy@.service",
    } <= set(listed)
    # No files in directories that belong to the administrator or to another package.
    assert {path.split("/")[1] for path in listed} <= {"", "usr", "etc"}
    in_etc = [path for path in listed if path.startswith("/etc/") and not path.endswith("/")]
    conffiles = ran("dpkg-deb", "--info", packages["totemd"], "conffiles").split()
    assert conffiles == ["/etc/needrestart/conf.d/totemd.conf"]
    # The link is no conffile, so that it goes when its hook does.
    assert sorted(in_etc) == ["/etc/apt/apt.conf.d/50totemd", *conffiles]
    assert fields["Version"].startswith(__version__.replace(".dev", "~dev") + "+")
    # The errors that lintian has found in the past. It takes too long to run here.
    assert not [path for path in listed if "__pycache__" in path]
    assert re.fullmatch(r".+ <\S+@\S+>", fields["Maintainer"])
    assert ran("ar", "t", packages["totemd"]).split() == ["debian-binary", "control.tar.gz", "data.tar.gz"]
    tree = tmp_path / "tree"
    ran("dpkg-deb", "--extract", packages["totemd"], tree)
    assert ".symtab" not in ran("readelf", "--sections", *tree.rglob("*.so"))
    (wrapper,) = tree.rglob("ipmitool.sh")
    assert os.access(wrapper, os.X_OK)
    assert_locked(contents)
    (wheel,) = tree.rglob("totemd-*.dist-info/WHEEL")
    assert f"Generator: hatchling {dict(locked())['hatchling']}\n" in wheel.read_text()
    # No paths from the build host.
    found = subprocess.run(["grep", "-rlF", "-e", str(ROOT), "-e", "/tmp/tmp.", tree], capture_output=True, check=False)
    assert (found.returncode, found.stdout) == (1, b"")
    text = (tree / "usr/share/doc/totemd/copyright").read_text()
    assert re.search(r"BSD 3-Clause License.*\n  cryptography \S+: Apache.*\n  trio \S+: MIT", text, re.DOTALL)


def look_at_the_page(machine: BootedNode) -> None:
    """Check that the web UI can query the daemon while it runs sandboxed under its own user."""
    machine.must("systemctl", "start", "totemd-web.service")
    token = machine.must("totemctl", "web", "token").strip()
    asked = (
        "import sys, urllib.request as r; print(r.urlopen(r.Request(sys.argv[1], headers=dict([sys.argv[2:]]))).read())"
    )
    url = "http://127.0.0.1:5480/metrics"
    text = machine.must("/usr/bin/python3", "-c", asked, url, "Authorization", f"Bearer {token}")
    assert "totemd_up 1.0" in text
    machine.must("sh", "-c", "! setpriv --reuid nobody --clear-groups totemctl web login")
    token = machine.must("totemctl", "token", "create", "deploy", "--role=admin").split()[0]

    def api(method: str, path: str, *more: str) -> str:
        curl = ["curl", "--fail-with-body", "-sS", "--noproxy", "*", "--retry", "6", "--oauth2-bearer", token]
        return machine.must(*curl, "-X", method, *more, f"http://127.0.0.1:5480{path}")

    api("GET", "/healthz")
    api("PUT", "/api/v1/files/by-api", "--data", "written by the API")
    assert machine.must("totemctl", "files", "get", "/by-api") == "written by the API"
    api("DELETE", "/api/v1/files/by-api")
    assert "totemd1-" in api("POST", "/api/v1/tickets", "--data", '{"ttl_s": 1}')
    api("GET", "/api/v1/report", "--output", "/dev/null")
    assert '"openapi"' in api("GET", "/api/v1/openapi.json")


@pytest.mark.debian13
def test_three_nodes_from_installation_to_purge(packages: dict[str, Path], room: BootedCluster) -> None:
    machines = [boot(room, number, 0) for number in (1, 2, 3)]
    for machine in machines:
        hide_lab_python(machine)
        assert "totemctl cluster create" in machine.must(*INSTALL, put(machine, packages["totemd"]))
        assert machine.property("totemd.service", "ActiveState") == "inactive"
    first, second, third = machines
    first.must("totemctl", "cluster", "create", "sea", "--node-name", NAMES[0], "--token-ms", "700")
    first.must("systemctl", "enable", "--now", "totemd.service")
    for machine, name in ((second, NAMES[1]), (third, NAMES[2])):
        ticket = first.must("totemctl", "cluster", "invite").split()[0]
        machine.must("totemctl", "cluster", "join", ticket, "--node-name", name)
    for machine in machines:
        wait_for_all(machine)
        # The file store starts without being enabled explicitly.
        machine.wait_active("totemd-files.service")
    look_at_the_page(first)
    # The carried curses must find Debian's description of the terminal.
    screen = room.shell(first.name, "(sleep 3; echo q) | TERM=linux script -qec 'totemctl top' /dev/null")
    assert NAMES[2] in screen
    for machine in machines:
        before = [machine.property(unit, "MainPID") for unit in SERVICES]
        assert "totemd was restarted" in machine.must(*INSTALL, put(machine, packages["newer"]))
        after = [machine.property(unit, "MainPID") for unit in SERVICES]
        assert not {"0", *before}.intersection(after)
        for each in machines:
            # A rolling upgrade keeps quorum.
            wait_for_all(each)

    third.must("sh", "-c", "ls /usr/lib/totemd/current/lib/*/site-packages/totemd/witness/__pycache__/*.pyc")
    third.must("sh", "-c", "ls -d /etc/totemd/shared && ! touch /etc/totemd/shared/lost")
    third.must("dpkg", "--remove", "totemd")
    assert {third.property(unit, "ActiveState") for unit in SERVICES} == {"inactive"}
    third.must("sh", "-c", "! command -v totemctl && ls /var/lib/totemd/identity")
    assert "started what the removal had stopped" in third.must(*INSTALL, put(third, packages["totemd"]))
    wait_for_all(first)
    third.must("totemctl", "files", "wait", "--no-mount")
    third.must("totemctl", "cluster", "leave")
    third.must("dpkg", "--purge", "totemd")
    places = ("/etc", "/usr/sbin", "/usr/bin", "/usr/lib/systemd", "/usr/share/man", "/var/lib", "/var/log")
    third.must("test", "!", "-e", "/usr/lib/totemd")
    # The test host shares this host's files, including the images from `make image`.
    images = ("(", "-path", "/var/lib/containers", "-o", "-path", "/var/lib/docker", ")", "-prune", "-o")
    assert third.must("find", *places, *images, "-name", "totem[dc]*", "-print") == ""
    # The file is kept because it may belong to corosync.
    assert "nodelist" in third.must("cat", "/etc/corosync/corosync.conf")
    first.must("totemctl", "status")


@pytest.mark.debian13
def test_an_ordinary_user_programs_with_the_installed_client(packages: dict[str, Path], room: BootedCluster) -> None:
    machine = boot(room, 1, 0)

    def python(*arguments: str) -> str:
        return machine.must(*AS_NOBODY, "/usr/bin/python3", "-c", *arguments)

    def python_files() -> str:
        return machine.must("sh", "-c", "find /usr/lib/python3* /usr/local/lib -name '*totemd*'")

    machine.must("dpkg", "--purge", "--force-depends", "python3-msgpack", "python3-anyio")
    modules = python(MODULES, "")
    machine.must("apt-get", "install", "--yes", put(machine, packages["totemd"]))
    assert python(MODULES, "") == modules
    changed = set(python(MODULES, "import totemd.client.blocking").splitlines()) - set(modules.splitlines())
    assert [line.split()[0] for line in changed] == ["msgpack"]

    machine.must("totemctl", "cluster", "create", "sea", "--node-name", NAMES[0])
    allow = 'mkdir -p "$0" && printf "uidgid {\nuid: nobody\n}\n" >"$0/nobody"'
    machine.must("sh", "-c", allow, "/etc/corosync/uidgid.d")
    machine.must("systemctl", "restart", "totemd.service")
    machine.must("totemctl", "files", "wait", "--no-mount", "--timeout", "30")
    machine.must("totemctl", "files", "mkdir", "--mode", "777", "/nobody")
    assert python(BLOCKING_PROGRAM).startswith("/usr/lib/totemd/")

    # Debian's own libraries are older than ours, and take precedence.
    machine.install("python")
    assert python(BLOCKING_PROGRAM).startswith("/usr/lib/python3/dist-packages/")

    # The host has no network, so a directory stands in for pip's index. It has nothing that needs a compiler.
    wanted = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    ran(sys.executable, "-m", "pip", "download", "--only-binary=:all:", "--dest", machine.out / "index", *wanted)
    (command,) = re.findall(r"^python3\S* -m venv .*", (ROOT / "docs/installation.md").read_text(), re.MULTILINE)
    settings = (
        "HOME=/tmp",
        "PATH=/lab/python/bin:/usr/bin",
        "CC=false",
        "PIP_NO_INDEX=1",
        "PIP_FIND_LINKS=/lab/out/index",
    )
    machine.must(*AS_NOBODY, *settings, "PIP_COMPILE=false", "sh", "-c", command)
    machine.must(*AS_NOBODY, "/tmp/app/bin/python", "-c", WHOLE_PROGRAM)

    # Root could leave bytecode behind.
    machine.must("/usr/bin/python3", "-Oc", "import totemd.client.blocking")
    machine.must("dpkg", "--remove", "totemd")
    assert python_files() == ""
    machine.must("sh", "-c", "! test -e /usr/lib/totemd && ! test -e /usr/share/totemd")


@pytest.mark.debian13
def test_package_replaces_corosync(packages: dict[str, Path], room: BootedCluster) -> None:
    machine = boot(room, 1, 1)
    both = [put(machine, packages[name]) for name in ("totemd", "totemd-corosync")]
    machine.must(*INSTALL, both[0])
    machine.must("systemctl", "start", "totemd.service")
    status, text = machine.run(*INSTALL, both[1], timeout_s=60)
    assert status != 0
    assert "Stop this node" in text
    machine.must("systemctl", "stop", "totemd.service")
    machine.must(*INSTALL, both[1])
    machine.must("systemctl", "start", "corosync.service")
    machine.must("totemctl", "status")
    pid = machine.property("corosync.service", "MainPID")
    assert "systemctl restart corosync" in machine.must(*INSTALL, put(machine, packages["newer"]))
    assert machine.property("corosync.service", "MainPID") == pid, "pacemaker would have stopped with it"
    machine.must("dpkg", "--remove", "totemd-corosync")
    machine.must("sh", "-c", "! ls /etc/systemd/system/corosync.service")
    # Removing the package also undoes a manual replace-corosync.
    machine.must("totemctl", "replace-corosync")
    machine.must("systemctl", "start", "corosync.service")
    machine.must("sh", "-c", f"{BREAK_PYTHON} && dpkg --remove totemd")
    machine.must("sh", "-c", "! ls /etc/systemd/system/corosync.service /etc/systemd/system/totemd.service")
    assert machine.run("pgrep", "--full", "sbin/totemd")[1] == ""


def host_with_managers(room, packages, daemon, count=1):
    """Boot a host on which the packages' daemon runs as the unit `daemon`, under stand-ins of HA managers."""
    units = proxmox.UNITS | {"corosync.service": Path("/lib/systemd/system/corosync.service").read_text()}
    machine = boot(room, 1, count, units | {"fencer.service": FENCER})
    machine.must(*INSTALL, put(machine, packages["totemd"]))
    if daemon == "corosync":
        machine.must(*INSTALL, put(machine, packages["totemd-corosync"]))
        machine.must("systemctl", "enable", "fencer")
    machine.must("systemctl", "enable", "--now", daemon)
    machine.must("systemctl", "start", "totemd-files", *proxmox.MANAGERS)
    proxmox.take_reports(machine)
    return machine


def refused_under_managers(machine, *command):
    """Check that the command fails and changes nothing. Return the commands that it advises."""
    units = ("totemd", "corosync", "totemd-files", "fencer", *proxmox.MANAGERS)

    def state():
        versions = machine.must("dpkg-query", "-W", "-f", "${Version} ${db:Status-Status}\n", "totemd*")
        return versions, [machine.property(unit, "MainPID") for unit in units]

    before = state()
    status, text = machine.run(*command, timeout_s=100)
    assert status != 0, text
    assert state() == before, text
    assert all(unit in text for unit in proxmox.MANAGERS), text
    return re.findall("^  ((?:systemctl|totemctl) .*)", text, re.MULTILINE)


@pytest.mark.corosync
@pytest.mark.parametrize("daemon", ["totemd", "corosync"])
def test_a_removal_waits_until_the_managers_are_stopped(packages, room, daemon):
    machine = host_with_managers(room, packages, daemon)
    advice = refused_under_managers(machine, *APT_REMOVE)
    assert refused_under_managers(machine, "dpkg", "--purge", "--force-depends", "totemd") == advice
    if daemon == "corosync":
        refused_under_managers(machine, "apt-get", "remove", "--yes", "totemd-corosync")
        refused_under_managers(machine, "dpkg", "--remove", "totemd-corosync")

    room.shell(machine.name, advice[0])
    assert proxmox.take_reports(machine) == proxmox.SAFE_STOP
    machine.must(*APT_REMOVE)


@pytest.mark.corosync
def test_corosync_keeps_the_node_in_its_cluster_after_a_removal(packages, room):
    machine = host_with_managers(room, packages, "corosync", count=3)
    for number in (2, 3):
        room.boot(number, 3, {}, ["totemd.service"])
    room.wait_formed(quorate=True)
    _, to_corosync = refused_under_managers(machine, *APT_REMOVE)
    room.shell(machine.name, to_corosync, timeout_s=100)
    corosync = machine.property("corosync", "MainPID")
    machine.must(*APT_REMOVE)
    machine.must("sh", "-c", "! command -v totemctl")
    machine.must(*APT_INSTALL, put(machine, packages["totemd"]))
    assert machine.property("corosync", "MainPID") == corosync != "0"
    room.shell(machine.name, "totemctl replace-corosync --now", timeout_s=100)
    room.wait_formed(quorate=True)
    assert proxmox.take_reports(machine) == (proxmox.SAFE_STOP + proxmox.SAFE_START) * 2


@pytest.mark.corosync
def test_apt_upgrades_under_the_managers_and_purges_without_them(packages, room):
    machine = host_with_managers(room, packages, "totemd")
    machine.must(*APT_INSTALL, put(machine, packages["newer"]))
    machine.must("systemctl", "stop", *proxmox.MANAGERS)
    machine.must("apt-get", "remove", "--yes", "totemd")
    assert machine.property("totemd", "ActiveState") == "inactive"
    assert "apt" not in machine.must("apt-get", "purge", "--yes", "totemd")
    assert "totemd" not in machine.must("apt-config", "dump")


def test_make_uninstall_waits_until_the_managers_are_stopped(room):
    machine = room.boot(1, 1, proxmox.UNITS, ["totemd.service"])
    machine.wait_active("totemd.service")
    machine.must("systemctl", "start", *proxmox.MANAGERS)
    uninstall = "/lab/source/packaging/uninstall"
    machine.must("rm", "/usr/local/sbin/totemd")
    status, text = machine.run(uninstall)
    assert (status, machine.property("totemd", "ActiveState")) == (1, "active")
    room.shell(machine.name, re.search("^  (systemctl .*)", text, re.MULTILINE)[1])
    machine.must(uninstall)


def test_package_and_make_install_can_replace_each_other(packages: dict[str, Path], room: BootedCluster) -> None:
    machine = room.boot(1, 1, {}, ["totemd.service"])
    machine.wait_active("totemd.service")
    heed_packages(machine)
    text = make_install(machine)
    assert "still runs the previous version. Next, on one node at a time:\n  systemctl restart totemd\n" in text
    package = put(machine, packages["totemd"])
    status, text = machine.run(*INSTALL, package, timeout_s=60)
    assert status != 0
    (command,) = re.findall("^  (rm -r .*)$", text, re.MULTILINE)
    machine.must("sh", "-c", f"{command} /lab/bin")
    assert machine.must("find", "/usr/local", "-name", "totemd*", "!", "-type", "d") == ""
    # Install with apt-get, as users do.
    assert "totemd was restarted" in machine.must("apt-get", "install", "--yes", package)
    pid = machine.property("totemd.service", "MainPID")
    assert machine.must("cat", f"/proc/{pid}/cmdline").startswith("/usr/lib/totemd/releases/")
    machine.must("test", "-e", "/etc/systemd/system/multi-user.target.wants/totemd.service")
    status, text = machine.run("/lab/source/packaging/install")
    assert status == 1
    assert "the totemd package is installed" in text


def test_make_install_names_all_units_to_restart_when_totemd_runs_as_corosync(room):
    machine = room.boot(1, 1, {}, [])
    machine.must("totemctl", "replace-corosync")
    assert "systemctl enable --now corosync" in make_install(machine)
    machine.must("systemctl", "start", "corosync.service", "totemd-files.service")
    machine.must("totemctl", "files", "wait", "--no-mount")
    # The runner stays only while there is a service.
    machine.write("/etc/systemd/system/app.service", "[Service]\nExecStart=sleep infinity\n")
    machine.must("totemctl", "service", "add", "app", "--unit", "app.service")
    units = "totemd-services corosync totemd-files"
    assert re.findall("systemctl restart (.*)", make_install(machine)) == [units]
    machine.must("systemctl", "restart", *units.split())
    machine.wait_active("app.service")


@pytest.mark.usefixtures("packages")
def test_a_build_without_a_package_index_fails_clearly(tmp_path: Path) -> None:
    done = build(OUTPUT=str(tmp_path), PIP_NO_INDEX="1", PIP_FIND_LINKS=str(tmp_path))
    assert done.returncode == 1
    assert "pip failed" in done.stderr
    assert list(tmp_path.iterdir()) == []


def reboot(machine):
    machine.stop()
    machine.start()
    machine.wait_active("basic.target")


def assert_protected(room):
    """Check the guard and the firewall of a host on which totemd cannot run."""
    machine = room.node("hake")
    assert has_table(machine)
    machine.must("systemctl", "start", "app")
    assert machine.property("app", "ActiveState") == "inactive"
    machine.must("nft", "flush", "ruleset")
    room.wait("the table is repaired", partial(has_table, machine))
    room.wait("nft is wrapped", lambda: machine.property("nftables", "BindReadOnlyPaths"))
    assert "totemd" in room.shell("hake", "systemctl restart nftables && nft list tables")


def assert_purged(machine):
    assert not has_table(machine)
    places = ("/etc", "/opt", "/usr/lib/systemd", "/usr/local", "/run/systemd/system", "/var/lib")
    assert machine.must("find", *places, "-maxdepth", "4", "-name", "*totem[dc]*") == ""
    assert machine.property("app", "UnitFileState") == "disabled"
    machine.must("systemctl", "restart", "app", "nftables")
    machine.wait_active("app")


def test_guards_and_firewall_outlive_the_package_and_python(packages, build_release):
    (released,) = build_release(PREVIOUS_RELEASE).glob("build/totemd_*.deb")
    with BootedCluster(image=Image(prepare=ONLY_PACKAGES)) as room:
        machine = boot_for_removal(room)
        old = put(machine, released)
        new = put(machine, packages["totemd"])
        machine.must(*INSTALL, old)
        add_service_and_firewall(room)
        machine.must(*INSTALL, new)
        machine.wait_active("app")

        said = room.shell("hake", f"{BREAK_PYTHON} && dpkg --remove totemd")
        assert_protected(room)
        assert "another node may run them: app.service" in said
        assert "last firewall stays" in said
        reboot(machine)
        assert_protected(room)

        room.shell("hake", REPAIR_PYTHON)
        machine.must(*INSTALL, new)
        assert has_table(machine)
        machine.wait_active("app")
        assert "applied" in room.shell("hake", "totemctl firewall apply && totemctl firewall status")

        room.shell("hake", BREAK_PYTHON)
        reboot(machine)
        assert_protected(room)
        for command in re.findall("^  here: (.*)", machine.must("dpkg", "--remove", "totemd"), re.MULTILINE):
            room.shell("hake", command, "y\n")
        assert_purged(machine)


def test_guards_and_firewall_outlive_make_uninstall(room):
    machine = boot_for_removal(room)
    make_install(machine)
    add_service_and_firewall(room)
    uninstall = "make -C /lab/source uninstall"
    assert "add PREFIX=/opt/totemd" in room.shell("hake", f"{uninstall} PREFIX=/opt/other", check=False)
    said = room.shell("hake", uninstall)
    reboot(machine)
    assert_protected(room)

    (advice,) = re.findall("^  (.*)", make_install(machine), re.MULTILINE)
    room.shell("hake", advice)
    machine.wait_active("app")
    room.shell("hake", f"{BREAK_PYTHON} && rm /lab/bin/totem* /etc/tmpfiles.d/totemd.conf")
    for command in re.findall("^  here: (.*)", said, re.MULTILINE):
        room.shell("hake", f"cd /lab/source && {command}")
    assert_purged(machine)


def installation(machine):
    """Return all that a refused installation must leave as it is."""
    units = ("totemd", "totemd-files", "totemd-services", "totemd-witness", "corosync", "idle")
    script = (
        "dpkg-query --show --showformat='${Package} ${Version} ${Status}\n' 'totemd*'; dpkg --verify totemd; "
        "find /usr/lib/totemd /usr/local/sbin /opt/totemd | sort | cksum"
    )
    return machine.must("sh", "-c", script), [machine.property(unit, "MainPID") for unit in units]


def refusal_of(machine, *command, reason="would skip a release"):
    before = installation(machine)
    status, text = machine.run(*command, timeout_s=100)
    assert status != 0
    assert reason in text
    assert installation(machine) == before
    return text


def test_a_release_is_skipped_only_with_all_nodes_stopped(packages, build_release, room):
    (old,) = build_release(PREVIOUS_RELEASE).glob("build/totemd_*.deb")
    servers = NAMES[:2]
    for number, name in enumerate(NAMES, 1):
        machine = boot(room, number, 0, {"idle.service": "[Service]\nExecStart=sleep infinity\n"}, name)
        machine.add_fuse()
        machine.must(*INSTALL, put(machine, old))
    hake, _, tope = room.nodes
    room.create_cluster(servers, failure_timeout_s=5)
    room.add_witness("tope", via="hake")
    room.shell("hake", "totemctl service add idle --unit idle.service --prefer hake && totemctl files mkdir /kept")

    assert f"this host's witness runs {PREVIOUS}" in refusal_of(tope, *INSTALL, put(tope, packages["next"]))
    text = refusal_of(hake, "apt-get", "install", "--yes", put(hake, packages["next"]))
    assert f"totemd on ling runs {PREVIOUS}" in text
    assert f"upgrade every host to {CURRENT} first" in text

    places = {"for each service": ["hake"], "on every node": servers, "on the witness, if there is one": ["tope"]}
    for step in re.findall("^  (.*)", text.partition("together:")[2].partition("Nothing")[0], re.MULTILINE):
        place, _, command = step.strip().partition(": ")
        if "service start" in command:
            room.wait_for_runner("hake", servers)
        if command:
            for name in places[place]:
                room.shell(name, command.replace("NAME", "idle"))
        else:
            for machine in room.nodes:
                assert "Start this host only when" in machine.must(*INSTALL, put(machine, packages["next"]))
    assert room.shell("hake", "totemctl cluster nodes --versions").count(__version__) >= len(servers)
    assert sorted(room.node(name).property("idle", "ActiveState") for name in servers) == ["active", "inactive"]
    assert "kept" in room.shell("ling", "totemctl files ls /")
    room.wait_for_witness("hake")


def test_a_node_goes_back_until_the_cluster_version_rises(packages, build_release, room):
    (old,) = build_release(PREVIOUS_RELEASE).glob("build/totemd_*.deb")
    for number, name in enumerate(NAMES, 1):
        machine = boot(room, number, 0, {"idle.service": "[Service]\nExecStart=sleep infinity\n"}, name)
        machine.add_fuse()
        machine.must("apt-get", "install", "--yes", put(machine, old))
    hake, ling, tope = room.nodes
    room.create_cluster(NAMES, failure_timeout_s=5)
    room.shell("hake", "totemctl service add idle --unit idle.service --prefer hake")
    go_back = ("apt-get", "install", "--yes", "--allow-downgrades", put(hake, old))

    def install(machine, *command):
        machine.must(*command, timeout_s=100)
        room.wait_for_runner(machine.name, NAMES)
        room.shell(machine.name, f"totemctl files wait && totemctl files mkdir /{next(numbers)}")

    numbers = count()
    for machine in (hake, ling):
        install(machine, "sh", "-c", with_apt(machine, packages))
    install(hake, *go_back)
    assert room.shell("hake", "totemctl files ls /").split()[:3] == ["0/", "1/", "2/"]
    room.shell("hake", "totemctl service move idle hake")

    for machine in (hake, tope):
        install(machine, "sh", "-c", with_apt(machine, packages))
    committed = hake.path("/var/lib/totemd/cluster_version")
    room.wait("the version is committed", lambda: committed.read_text() == f"{CURRENT}\n")
    refusal_of(hake, *go_back, reason=f"the cluster version has risen to {CURRENT}")


@contextmanager
def service_on_a_disk(room, servers, holders):
    """Run the ledger on a shared disk. At the end, move it to each server, and check the disk against its reports."""

    def reported(name):
        return (room.node(name).out / "ids").read_text().split()

    def wait_for_a_line(*names):
        before = list(map(reported, names))
        room.wait("the ledger grows", lambda: list(map(reported, names)) != before)

    disk = room.add_shared_disk()
    for name in servers:
        room.shell(name, "touch /lab/out/ids")
    settings = f"--unit srv.mount --unit ledger.service --prefer {servers[0]} --acknowledge unfenced-disk"
    room.shell(servers[0], f"totemctl service add db {settings}")
    wait_for_a_line(*servers)
    yield
    wait_for_a_line(*servers)
    for name in reversed(servers):
        room.shell(name, f"totemctl service move db {name}")
        wait_for_a_line(name)
    room.shell(servers[0], "totemctl service stop db")
    assert max(sum(DEVICE in parts for parts in held.values()) for _, held in holders.samples()) == 1
    assert not disk.damage()
    lines = [line for name in servers for line in reported(name)]
    with disk.opened() as files:
        assert not list(lost_writes("the disk", lines, (files / "ids").read_text().split()))
    print(f"the disk has all {len(lines)} lines")


@contextmanager
def agent_with_a_password(room, servers):
    """Run the agent. At the end, move it to each server, and check that it always ran once and had its password."""
    for name in servers:
        room.shell(name, "install -D /dev/stdin /usr/lib/ocf/resource.d/lab/Login", AGENT)
    first = servers[0]
    room.shell(first, "totemctl files mkdir -p /agents && totemctl files put --mode 600 /agents/login.ocf", AGENT_FILE)
    # The hosts have no watchdog.
    room.shell(first, f"totemctl service add login --unit ha-ocf@login.service --prefer {first} --force")
    yield
    room.wait("the agent runs", lambda: any(room.node(name).path("/run/logged-in").exists() for name in servers))
    for name in servers:
        room.shell(name, f"totemctl service move login {name} && test -e /run/logged-in")
        assert room.shell(name, "totemctl files get /agents/login.ocf") == AGENT_FILE
        assert "(secret)" in room.shell(name, "totemctl files ls -l /agents")
        assert PASSWORD not in room.node(name).journal()
    room.shell(first, "totemctl service stop login")
    reports = sorted(line for name in servers for line in (room.node(name).out / "logins").read_text().splitlines())
    actions = [report.partition(" ")[2] for report in reports]
    assert actions == [f"start {PASSWORD}", f"stop {PASSWORD}"] * (len(actions) // 2)
    print(f"the agent had its password in all {len(actions)} starts and stops")


def with_apt(machine, packages):
    return f"apt-get install --yes {put(machine, packages['totemd'])}"


def with_make_install(machine, _):
    """Install over the released files, as if they had come from `make install` too. Return the printed advice."""
    hide_the_package(machine)
    (advice,) = re.findall("^  (.*)$", make_install(machine), re.MULTILINE)
    return advice


@pytest.mark.parametrize(
    ("upgrade_command", "order"),
    [
        pytest.param(with_apt, NAMES, id="apt-owner-first"),
        pytest.param(with_apt, NAMES[::-1], id="apt-witness-first"),
        pytest.param(with_make_install, NAMES, id="make-install"),
    ],
)
def test_a_busy_cluster_is_upgraded_node_by_node(packages, build_release, room, upgrade_command, order):
    released = build_release(PREVIOUS_RELEASE)
    servers, (old,) = NAMES[:2], released.glob("build/totemd_*.deb")
    units = {"nginx.service": Path("/lib/systemd/system/nginx.service").read_text(), "write.service": WRITER}
    units |= {"srv.mount": mount_unit("/srv"), "ledger.service": LEDGER}
    for number, name in enumerate(NAMES, 1):
        machine = boot(room, number, 0, units, name)
        machine.add_fuse()
        # As on a real host, so that sandboxed units see an unmount.
        machine.must("mount", "--make-rshared", "/")
        shutil.copytree(released / "src", machine.out / "released")
        machine.must("ip", "address", "add", f"192.0.2.{number}/24", "dev", "eth0")
        machine.must("apt-get", "install", "--yes", put(machine, old))
    room.create_cluster(servers, failure_timeout_s=5)
    room.add_witness("tope", via="hake")

    def acknowledged(name, since=0):
        return [file for _, file in read_reports(room.node(name).out / "write", since)]

    def settle():
        now = time.monotonic()
        for name in servers:
            room.wait_for_runner(name, servers)
            room.wait_for_witness(name)
            room.wait(f"{name} writes", partial(acknowledged, name, now))

    def requests_lost_by(name, command):
        began = time.monotonic()
        room.shell(name, command, timeout_s=100)
        settle()
        observer.wait_for_owner()
        return observer.failed_requests(began)

    with ExitStack() as stack:
        observer = Observer(stack, room, ("nginx.service", IPV4))
        holders = Holders(stack)
        room.shell("hake", f"totemctl service add web --unit nginx.service --address {IPV4}/24 --prefer ling")
        room.shell("hake", "totemctl files mkdir /load")
        for name in servers:
            room.shell(name, "systemctl start write")
        stack.enter_context(service_on_a_disk(room, servers, holders))
        stack.enter_context(agent_with_a_password(room, servers))
        observer.start_requests()
        settle()
        # Count requests, which start at a fixed rate: on a busy host, gaps between answers exceed a move's anyway.
        in_a_move = requests_lost_by("hake", "totemctl service move web hake")
        for name in order:
            first = len(holders.samples()) - 1
            lost = requests_lost_by(name, upgrade_command(room.node(name), packages))
            seen = (host for sample in holders.samples()[first:] for host in copies(sample, {IPV4}))
            owners = [host for host, _ in groupby(seen)]
            print(f"{lost} requests failed while {name} was upgraded, {in_a_move} in a move; owners: {owners}")
            # The service moves away once.
            moves = owners[0] == name
            assert len(owners) == 1 + moves
            # Two moves differ by chance, but a wait for the failure timeout would add more than a second.
            assert lost <= in_a_move + (1 / INTERVAL_S if moves else 0)
            assert __version__ in room.shell(name, "totemctl --version")
        assert room.shell("hake", "totemctl cluster nodes --versions").count(__version__) == len(servers)
        requests_lost_by("ling", "totemctl service move web ling")
        assert observer.owners() == {"ling"}
        assert not observer.outcome(since=0).overlap
    written = [file for name in servers for file in acknowledged(name)]
    settle()
    for name in servers:
        assert not list(lost_writes(name, written, room.shell(name, "totemctl files ls /load").split()))
    print(f"both stores have all {len(written)} files")
