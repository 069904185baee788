"""Builds the Debian packages, and boots hosts on which they can be installed."""

import os
import subprocess
import sys
from pathlib import Path

from totemd_lab.booted import BootedCluster, BootedNode
from totemd_lab.judges import clients

ROOT = Path(__file__).parents[2]
BUILD = ROOT / "packaging/deb/build"
INSTALL = ("dpkg", "--install")
APT_INSTALL = ("apt-get", "install", "--yes")
BUILD_S = 400
"""Build timeout. A build takes one minute, or several on a busy host."""
LAB_BUNDLE = """\
#!/bin/sh -e
mkdir -p "$1/bin" "$MANUALS/wheel"
ln -s /lab/bin/totem* "$1/bin"
ln -s /bin/true "$1/bin/python3"
touch "$MANUALS/wheel/totemd.whl"
"""
"""Stands in for packaging/bundle, and installs the lab's totemd. test_new_machines.py uses the real one."""
WRITER = f"""\
[Service]
Environment=PYTHONPATH=/lab/out/released
ExecStart={clients.COMMAND} write
StandardOutput=append:/lab/out/write
StandardError=journal
"""
"""A program that keeps using the released client."""
ONLY_PACKAGES = """
if [ -d /etc/tmpfiles.d ]; then
    rm -rf /etc/tmpfiles.d /usr/local/sbin/totem* /usr/local/lib/systemd /usr/sbin/policy-rc.d /usr/lib/systemd/system/*
fi
rm /lab/bin/totem*
SYSTEMD_UNIT_PATH=$SYSTEMD_UNIT_PATH:/usr/lib/systemd/system
"""
"""Prepares a host without totemd, on which the units of packages outlast a reboot."""


def ran(*argv: str | Path) -> str:
    done = subprocess.run(list(map(str, argv)), capture_output=True, text=True, check=False, timeout=BUILD_S)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def build(**environment: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PIP_RETRIES": "1", **environment}
    return subprocess.run([BUILD], env=environment, capture_output=True, text=True, check=False, timeout=BUILD_S)


def boot(
    room: BootedCluster, number: int, count: int, units: dict[str, str] | None = None, name: str = ""
) -> BootedNode:
    """Boot a Debian host without totemd, on which packages can install and start systemd units."""
    machine = room.boot(number, count, units or {}, (), name=name)
    removed = "/usr/local/sbin/totem* /usr/local/lib/systemd /etc/tmpfiles.d"
    machine.must("sh", "-c", f"mv /lab/bin/totem* /opt; rm -rf {removed}; ! command -v totemd totemctl")
    heed_packages(machine)
    return machine


def hide_lab_python(machine: BootedNode) -> None:
    """Leave the host with Debian's Python alone. The lab's own programs then cannot run there."""
    for directory in ("/lab/python", sys.base_prefix):
        machine.must("mount", "--mkdir", "-t", "tmpfs", "hidden", directory)
    machine.must("sh", "-c", "! python3.15 --version")


def heed_packages(machine: BootedNode) -> None:
    machine.must("mount", "--bind", "/lab/units", "/usr/lib/systemd/system")
    # policy-rc.d prevents packages from starting and stopping services.
    machine.must("rm", "-f", "/usr/sbin/policy-rc.d")


def put(machine: BootedNode, package: Path) -> str:
    """Copy the package to the host and return its path there."""
    (machine.out / package.name).write_bytes(package.read_bytes())
    return f"/lab/out/{package.name}"


def make_install(machine: BootedNode) -> str:
    (machine.out / "bundle").write_text(LAB_BUNDLE)
    (machine.out / "bundle").chmod(0o755)
    script = "mount --bind /lab/out/bundle packaging/bundle && PYTHON=/lab/python/bin/python3 packaging/install"
    return machine.must("unshare", "--mount", "--wd=/lab/source", "sh", "-c", script)


def boot_for_removal(room):
    units = {name: Path("/lib/systemd/system", name).read_text() for name in ("nftables.service", "network-pre.target")}
    machine = room.boot(1, 0, units, name="hake")
    machine.add_fuse()
    app = "[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
    machine.write("/etc/systemd/system/app.service", app)
    return machine


def add_service_and_firewall(room):
    room.create_cluster(["hake"], failure_timeout_s=5)
    room.shell("hake", "totemctl files wait && totemctl service add app --unit app.service")
    room.shell("hake", "systemctl enable app nftables")
    room.shell("hake", "totemctl firewall set /lab/source/examples/firewall/web.nft")
    room.shell("hake", "totemctl firewall enable --timeout 60")


def has_table(machine):
    return "policy drop" in machine.run("nft", "list", "table", "inet", "totemd")[1]
