"""Disks that no command line shows: a program mounts one, or an administrator has. Plain servers run beside them."""

import os
import re
import subprocess
import time
from contextlib import ExitStack
from functools import partial

import pytest

from totemd_lab.booted import WORK_TREE
from totemd_lab.booted.supervisors import IMAGE, import_image, install_podman
from totemd_lab.failover.debian import DebianServers

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(300)]

PROGRAM = """\
import subprocess, sys, time
subprocess.run(["mount", f"/run/{sys.argv[1]}", f"/srv/{sys.argv[1]}"], check=True)
with open(f"/srv/{sys.argv[1]}/data", "w"):
    time.sleep(1000)
"""
SLEEPS = "[Service]\nExecStart=sleep infinity\n"
UNITS = {
    "program.service": "[Service]\nExecStart=/usr/bin/python3 /run/program.py program\n",
    "private.service": "[Service]\nPrivateMounts=yes\nExecStart=/usr/bin/python3 /run/program.py private\n",
    "hand.service": f"[Unit]\nRequiresMountsFor=/srv/by-hand\n{SLEEPS}",
    "boot.service": f"[Unit]\nRequiresMountsFor=/srv/boot\n{SLEEPS}",
    "local.service": f"{SLEEPS}WorkingDirectory=/srv/local\n",
    # That is a mount from before systemd's start, as an initrd makes them.
    "plain.service": f"{SLEEPS}ExecStartPre=sleep 2\nWorkingDirectory=/lab/out\n",
}
NAMED = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=podman start named\nExecStop=podman stop -t 0 named\n"
DISKS = ("program", "private", "by-hand", "boot", "local", "unrelated")


def new_disk(stack, image):
    """Return the numbers of a loop device with an empty file system, for mknod."""
    subprocess.run(["mkfs.ext4", "-q", image, "4M"], check=True)
    loop = subprocess.check_output(["losetup", "--find", "--show", image], text=True).strip()
    stack.callback(subprocess.run, ["losetup", "--detach", loop], check=True)
    number = os.stat(loop).st_rdev
    return f"{os.major(number)} {os.minor(number)}"


def test_a_disk_counts_if_a_unit_uses_it_and_not_every_boot_mounts_it(tmp_path):
    with ExitStack() as stack:
        site = DebianServers(stack, WORK_TREE, ["networkd"] * 3)
        site.install_units(UNITS)
        for disk in DISKS:
            site.shell("hake", f"mkdir /srv/{disk}; mknod /run/{disk} b {new_disk(stack, tmp_path / disk)}")
        site.node("hake").write("/run/program.py", PROGRAM)
        site.node("hake").write("/etc/fstab", "/run/boot /srv/boot ext4\n/run/local /srv/local ext4\n")
        site.node("ling").write("/etc/fstab", "/run/boot /srv/boot ext4 noauto\n")
        site.shell("ling", "mkdir /srv/local; systemctl daemon-reload")
        site.shell("hake", "systemctl daemon-reload; mount -a; mount /run/by-hand /srv/by-hand; totemctl files wait")

        def add(name, *more):
            options = f"--unit {name}.service --allow hake,ling --prefer hake {' '.join(more)}"
            return site.shell("hake", f"totemctl service add {name} {options} 2>&1")

        def warned():
            status = site.shell("tope", "totemctl service status --json", check=False)
            return set(re.findall(r"unfenced:(\w+)\.service/disk", status))

        def is_automatic(name):
            return '"mode": "automatic"' in site.shell("tope", f"totemctl files get /totemd-services/owners/{name}")

        assert "unfenced:hand.service/disk" in add("hand")
        for name in ("program", "private", "boot", "local"):
            add(name)
        add("plain", "--no-wait")
        site.shell("hake", "mount /run/unrelated /srv/unrelated")
        with_disk = {"hand", "program", "private", "boot"}
        site.wait("they have the warning", lambda: warned() >= with_disk, 60)
        time.sleep(5)
        assert warned() == with_disk
        assert {name for name in (*with_disk, "local", "plain") if is_automatic(name)} == {"local", "plain"}

        site.shell("hake", "totemctl service acknowledge hand unfenced:hand.service/disk")
        site.wait("the accepted risk allows a takeover", lambda: is_automatic("hand"), 30)


def test_the_volume_of_a_container_counts_like_any_other_use(tmp_path):
    with ExitStack() as stack:
        site = DebianServers(stack, WORK_TREE, ["networkd"] * 3)
        site.install_units({"named.service": NAMED})
        install_podman(site.node("hake"))
        import_image(site.node("hake"), "podman")
        for disk in ("by-hand", "local"):
            site.shell("hake", f"mkdir /srv/{disk}; mknod /run/{disk} b {new_disk(stack, tmp_path / disk)}")
        site.node("hake").write("/etc/fstab", "/run/local /srv/local ext4\n")
        site.shell("hake", "systemctl daemon-reload; mount -a; mount /run/by-hand /srv/by-hand; totemctl files wait")
        site.shell("hake", "totemctl files mkdir -p /guests; mkdir /var/lib/plain")

        def add(name, options):
            site.shell("hake", f"totemctl service add {name} --allow hake {options}")

        def warned():
            status = site.shell("tope", "totemctl service status --json", check=False)
            return set(re.findall(r"unfenced:(?:ha-podman@)?(\w+)\.service/disk", status))

        def is_automatic(name):
            return '"mode": "automatic"' in site.shell("tope", f"totemctl files get /totemd-services/owners/{name}")

        for name, directories in {"local": ["/srv/local", "/var/lib/plain"], "hand": ["/srv/by-hand"]}.items():
            volumes = [f"--volume={path}:/data{number}" for number, path in enumerate(directories)]
            lines = ["--network=none", *volumes, f"{IMAGE} /bin/sleep 1000"]
            site.shell("hake", f"totemctl files put /guests/{name}.podman", "\n".join(lines))
            add(name, f"--unit ha-podman@{name}.service")
        site.shell("hake", f"podman create --name named --network none -v /srv/by-hand:/data {IMAGE} /bin/sleep 1000")
        add("named", "--unit named.service --payload podman:named --acknowledge unfenced:named.service/outside-work")
        site.wait("they have the warning", lambda: warned() >= {"hand", "named"}, 60)
        site.wait("they lose the takeover", lambda: not any(map(is_automatic, ("hand", "named"))), 30)

        site.shell("hake", "cat /dev/zero >/srv/by-hand/ballast", check=False)
        health = partial(site.shell, "tope", "totemctl health 2>&1", check=False)
        site.wait("health reports the full disk", lambda: "/srv/by-hand is out of space" in health(), 60)
        assert warned() == {"hand", "named"}
        assert is_automatic("local")
