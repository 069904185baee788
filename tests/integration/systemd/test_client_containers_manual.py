"""The commands of docs/clients-in-containers.md, typed on booted hosts with docker and podman; then restarts."""

import re
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest

from totemd_lab import faults
from totemd_lab.booted import ROOT, WORK_TREE, supervisors
from totemd_lab.console import steps
from totemd_lab.constraints import CONSTRAINTS
from totemd_lab.failover.debian import DebianServers
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.installs, pytest.mark.timeout(900)]

PAGE = ROOT / "docs/clients-in-containers.md"
PODMAN_RUN, ID_MAPS, PARENT_MOUNT = re.findall(r"```sh\n(.*)\n```", PAGE.read_text())
SOCKETS = " ".join(re.findall(r"-v \S+", PODMAN_RUN))
# The hosts reach no registry and no index. This stands for Python's image: the lab's Python, pip and the libraries.
BASE_IMAGE = """\
set -e
mkdir -p /usr/share/totemd/wheel /srv/base/tmp /srv/base/usr/bin
mv /lab/out/wheels/totemd-*.whl /usr/share/totemd/wheel
cd /srv/base
cp -r /lab/out/wheels wheels
python=$(readlink -f /lab/venv/bin/python3)
library=/lab/python/lib/$(basename /lab/venv/lib/*)
linked=$(ldd $python /bin/sh $library/lib-dynload/*.so | grep -o '/[^ ]*\\.so[^ :]* ' | sort -u)
tar -c --exclude=test --exclude='config-*' --exclude=site-packages --exclude=EXTERNALLY-MANAGED $library | tar -x
cp -L --parents $python /bin/sh $linked /lib/$(uname -m)-*/libgcc_s.so.1 .
ln -s $python usr/bin/python3
printf '#!/bin/sh\\nexec python3 $(echo /wheels/pip-*)/pip "$@" --no-compile --no-index -f /wheels\\n' >usr/bin/pip
chmod +x usr/bin/pip
tar -c . | docker import --change 'ENV PATH=/usr/bin:/bin' - docker.io/library/python:3.15-slim
rm -r /srv/base
"""
WRITE = "from totemd.client import open_files; open_files().put('/shop/note', b'')"
LATE = "[Service]\nExecStartPre=+sh -c 'until test -e /run/go; do sleep 0.2; done'\nTimeoutStartSec=5min\n"


class Site(DebianServers):
    def hake(self, command, **options):
        return self.shell("hake", command, timeout_s=120, **options)

    def terms(self, container="shop_app_1", engine="docker"):
        """Return how often the container has become the leader."""
        return self.hake(f"{engine} logs {container}").count("leading with token")

    def start_of(self, container):
        return self.hake(f"docker inspect --format '{{{{.State.StartedAt}}}} {{{{.RestartCount}}}}' {container}")

    def python(self, options, program, engine="docker"):
        """Return whether a program succeeds in a new container."""
        command = f'{engine} run --rm {SOCKETS} {options} localhost/shop python3 -c "{program}" && echo succeeded'
        output = self.hake(command, check=False)
        assert "succeeded" in output or "totemd.client.errors" in output, output
        return "succeeded" in output

    def reads(self, container, path):
        return "hello" in self.hake(f"docker exec {container} cat {path}", check=False)


@pytest.fixture(scope="module")
def site(request, tmp_path_factory):
    require(request.node)
    wheels = tmp_path_factory.mktemp("wheels")
    pip = ["env", "TOTEMD_COMPILE=0", sys.executable, "-m", "pip", "wheel", "--quiet", f"--constraint={CONSTRAINTS}"]
    subprocess.run([*pip, f"--wheel-dir={wheels}", ROOT, "pip"], check=True, timeout=400)
    with ExitStack() as stack:
        cluster = Site(stack, WORK_TREE, ["networkd"] * 3)
        hake = cluster.node("hake")
        supervisors.install_docker(hake)
        shutil.copytree(wheels, hake.out / "wheels")
        cluster.hake(BASE_IMAGE)
        cluster.hake("totemctl files wait")
        for step in steps(PAGE):
            if step.shown:
                cluster.wait("the program leads", cluster.terms)
            cluster.type([step], timeout_s=120)
        yield cluster


def test_the_containers_outlast_a_stop_of_totemd(site):
    site.hake("echo hello >/etc/totemd/shared/shop/file")
    for name, volume in (("parent", PARENT_MOUNT), ("direct", "-v /etc/totemd/shared:/etc/totemd/shared")):
        options = f"--detach --init --restart unless-stopped --user 2001:2001 --name {name} {volume}"
        site.hake(f"docker run {options} {supervisors.IMAGE} /bin/sleep 9999")
        assert site.reads(name, "/etc/totemd/shared/shop/file")
    started, terms = site.start_of("shop_app_1"), site.terms()
    site.hake("systemctl stop totemd-files totemd")
    time.sleep(5)
    site.hake("systemctl start totemd")
    site.wait("the program leads again", lambda: site.terms() > terms)
    assert site.start_of("shop_app_1") == started
    site.wait("the mount is back", lambda: site.reads("parent", "/etc/totemd/shared/shop/file"))
    site.hake("docker exec parent touch /etc/totemd/shared/shop/written")
    assert not site.reads("direct", "/etc/totemd/shared/shop/file")


def test_the_containers_start_before_totemd_after_a_power_cut(site):
    hake = site.node("hake")
    terms = site.terms()
    for unit in ("totemd", "totemd-files"):
        hake.write(f"/etc/systemd/system/{unit}.service.d/late.conf", LATE)
    faults.power_off(site, hake)
    hake.start()
    site.wait(
        "the containers run", lambda: {"shop_app_1", "parent"} <= set(site.hake("docker ps", check=False).split())
    )
    started = site.start_of("shop_app_1")
    time.sleep(5)
    assert site.hake("docker exec parent ls /etc/totemd/shared") == ""
    site.hake("touch /run/go")
    site.wait("the program leads again", lambda: site.terms() > terms)
    assert site.start_of("shop_app_1") == started
    site.wait("the mount is there", lambda: site.reads("parent", "/etc/totemd/shared/shop/file"))
    site.hake("totemctl files wait")


def test_rights_follow_the_ids_on_the_host(site):
    site.hake("cd /etc/totemd/shared && install -m 640 /dev/null for-root && install -m 640 -g adm /dev/null for-adm")
    read = "from totemd.client import open_files; open_files().get('/for-{}')".format
    assert site.python("", read("adm"))
    assert site.python("--user 2001", read("root"))
    assert not site.python("--user 2001:2001", read("root"))
    assert not site.python("--user 2001:2001 --group-add 4", read("adm"))
    site.hake("usermod --append --groups adm shop")
    assert site.python("--user 2001:2001", read("adm"))
    assert not site.python("--user 2001:2002", WRITE)


def test_podman_with_and_without_a_user_namespace(site):
    supervisors.install_podman(site.node("hake"))
    # A user namespace can mount /proc only if the host has one with nothing on top, and the lab covers the boot id.
    site.hake("mount --mkdir -t proc proc /run/whole-proc")
    site.hake("cd /srv/shop && docker-compose down && docker save localhost/shop | podman load")
    assert not site.python("--user 2001:2001 --uidmap 0:100000:65536", WRITE, "podman")
    for name, options in (("plain", ""), ("mapped", ID_MAPS)):
        site.hake(PODMAN_RUN.replace("run ", f"run --detach --name {name} {options} ", 1))
        site.wait(f"{name} leads", lambda name=name: site.terms(name, "podman"))
        site.hake(f"podman rm --force {name}")
