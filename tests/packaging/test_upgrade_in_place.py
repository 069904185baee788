"""docs/upgrade.md, typed on two nodes and a witness that run a compose project, a guest and a writer.

The judges are outside the product: docker, the kernel's list of processes, the guest's console and the writers' logs.
"""

import json
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from debs import ROOT, WRITER

from totemd import __version__
from totemd.releases import CURRENT
from totemd_lab import guest
from totemd_lab.booted import NAMES, Image, supervisors
from totemd_lab.booted.watchdog import Watchdog
from totemd_lab.failover.debian import DebianServers
from totemd_lab.failover.host_tools.disk import PREPARE
from totemd_lab.judges.guests import check_reports
from totemd_lab.judges.holders import Programs
from totemd_lab.judges.writes import lost_writes, read_reports
from totemd_lab.released import PREVIOUS_RELEASE

pytestmark = [
    pytest.mark.root,
    pytest.mark.systemd,
    pytest.mark.slow,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(not Path("/usr/bin/dpkg-deb").exists(), reason="needs dpkg"),
    pytest.mark.first,
]

SERVERS = NAMES[:2]
WITNESS = NAMES[2]
GUEST_STORAGE = """\
mkdir -p /srv/guests /dev/net
mount --bind /lab/shared /srv/guests
mknod /dev/net/tun c 10 200
ip link add br0 up type bridge
rm -f /var/lib/apt/lists/*_Packages*
"""
FILES = {
    "/srv/shop/compose.yaml": """\
services:
  web:
    image: localhost/app
    command: /bin/httpd -f -p 8080 -h /www
    init: true
    network_mode: host
    restart: unless-stopped
""",
    "/etc/systemd/system/shop.service": """\
[Unit]
Requires=docker.service
After=docker.service
[Service]
Type=oneshot
RemainAfterExit=yes
WorkingDirectory=/srv/shop
ExecStart=docker-compose up -d
ExecStop=docker-compose down
""",
    "/etc/systemd/system/write.service": WRITER,
    "/etc/qemu/bridge.conf": "allow br0\n",
}
PROGRAMS = {"shop": r"^\S+ \S+ /bin/httpd", "vm1": "^ha-qemu@vm1.service qemu-system"}


def printed(heading, command):
    """Return a command, provided that this section of the page has it."""
    section = (ROOT / "docs/upgrade.md").read_text().split(f"\n### {heading}\n")[1].partition("\n#")[0]
    assert f"`{command}`" in section
    return command


class Site(DebianServers):
    """A cluster of the previous release's package."""

    def __init__(self, stack, shared, released):
        self.shared = shared
        self._released = released
        super().__init__(stack, Image(prepare=PREPARE + GUEST_STORAGE, shared=shared), ["networkd"] * len(NAMES))
        self.programs = Programs(stack, PROGRAMS)

    def _form_cluster(self):
        with ThreadPoolExecutor() as threads:
            list(threads.map(self._equip, self.nodes))
        self.watchdogs = [Watchdog(self._opened, self.node(name)) for name in SERVERS]
        for watchdog in self.watchdogs:
            watchdog.serve_package()
        self.create_cluster(SERVERS, failure_timeout_s=5)
        self.add_witness(WITNESS, via="hake")

    def _equip(self, host):
        (package,) = self._released.glob("build/totemd_*.deb")
        shutil.copy(package, host.path("/tmp"))
        host.must("apt-get", "install", "--yes", f"/tmp/{package.name}", timeout_s=300)
        if host.name in SERVERS:
            supervisors.install_docker(host)
            host.install("qemu")
            shutil.copytree(self._released / "src", host.out / "released")
            for path, text in FILES.items():
                host.write(path, text)

    def start_work(self):
        guest.build_disk(self.shared / "vm1.raw")
        (self.shared / "vm1.log").touch()
        definition = (self._released / "examples/qemu/vm1.qemu").read_text().replace("-m 1G", guest.memory_option(64))
        # A node without KVM is not ready for a guest that asks for it.
        definition = definition.replace("-accel kvm ", "")
        self.shell("hake", "totemctl files wait && totemctl files mkdir /load && totemctl files mkdir -p /guests")
        self.shell("hake", "cat >/etc/totemd/shared/guests/vm1.qemu", definition)
        shop = "shop --unit shop.service --check http://127.0.0.1:8080/ --watchdog 10"
        for service in (shop, "vm1 --unit ha-qemu@vm1.service"):
            self.shell("hake", f"totemctl service add {service} --prefer hake", timeout_s=120)
        for name in SERVERS:
            self.shell(name, "systemctl start write")
        self.wait_for_progress()

    def reports(self):
        return guest.parse_reports((self.shared / "vm1.log").read_text(errors="replace"))

    def acknowledged(self, name, since=0):
        return [file for _, file in read_reports(self.node(name).out / "write", since)]

    def wait_for_progress(self):
        now = time.monotonic()
        count = len(self.reports())
        self.wait("both nodes write", lambda: all(self.acknowledged(name, now) for name in SERVERS))
        self.wait("the guest counts", lambda: len(self.reports()) > count + 2)

    def containers(self):
        script = "docker ps -aq | xargs -r docker inspect --format '{{.Id}} {{.State.StartedAt}} {{.State.Pid}}'"
        return [(name, line) for name in SERVERS for line in self.shell(name, script).splitlines()]

    def wait_for_output(self, name, command, pattern):
        def has_it():
            return re.search(pattern, self.shell(name, command, check=False), re.MULTILINE)

        self.wait(f"{command} prints {pattern}", has_it, 90)

    def upgrade(self, name, package, *, moving):
        """Take the page's steps for one host."""
        heading = "Upgrade each node"
        self.shell(name, "mkdir /tmp/new")
        shutil.copy(package, self.node(name).path("/tmp/new"))
        install = printed(heading, "apt install ./totemd_*.deb")
        print(self.shell(name, f"cd /tmp/new && {install}", timeout_s=300))
        if name in SERVERS:
            versions = printed(heading, "totemctl cluster nodes --versions")
            self.wait_for_output(name, versions, rf"{re.escape(__version__)} +{name}\b")
        self.wait_for_output("hake", printed(heading, "totemctl cluster status"), r"^Witness:.*\bready\b")
        if name in SERVERS:
            status = printed(heading, "totemctl service status NAME")
            for service in moving:
                self.wait_for_output(name, status.replace("NAME", service), rf"On {name}: +ready")


@pytest.mark.parametrize("moving", [(), ("vm1",)], ids=["all-stay", "the-guest-moves"])
def test_an_upgrade_restarts_nothing_and_loses_nothing(packages, build_release, tmp_path, moving):
    with ExitStack() as stack:
        site = Site(stack, tmp_path, build_release(PREVIOUS_RELEASE))
        site.start_work()
        site.wait_for_witness("hake")
        (container,) = site.containers()
        (qemu,) = site.programs.now("vm1")
        first_sample = len(site.programs.samples()) - 1
        print(site.shell("hake", printed("Before you begin", "totemctl health"), check=False))

        maintain = "totemctl service maintenance on NAME" if moving else "totemctl service maintenance on"
        site.shell("hake", printed("Upgrade each node", maintain).replace("NAME", "shop"))
        for name in (*SERVERS, WITNESS):
            site.upgrade(name, packages["totemd"], moving=moving)
        release = maintain.replace(" on", " off")
        site.shell("hake", printed("Upgrade each node", release).replace("NAME", "shop"))

        # This is the oldest release among the running daemons, stores and runners, and the witness.
        complete = re.escape(f"cluster version {CURRENT}") + "$"
        site.wait_for_output("hake", printed("After the last node", "totemctl cluster status"), complete)
        status = printed("After the last node", "totemctl service status NAME")
        # The guest has no fencing, so it has lost its takeover until that risk is accepted.
        risk = "unfenced:ha-qemu@vm1.service"
        site.wait_for_output("ling", "totemctl health --json", re.escape(risk))
        site.wait_for_output("ling", status.replace("NAME", "vm1"), r"^ *Takeover: +not automatic")
        site.shell("ling", f"totemctl service acknowledge vm1 {risk}")
        for service in PROGRAMS:
            site.wait_for_output("ling", status.replace("NAME", service), r"^ *Takeover: +automatic")
        site.wait_for_output("ling", status.replace("NAME", "shop"), r"Payloads?:.*shop")
        print(site.shell("hake", printed("After the last node", "totemctl health"), check=False))
        site.wait_for_progress()

        assert site.containers() == [container]
        assert "hello from hake" in site.shell("hake", "curl -s http://127.0.0.1:8080/")
        samples = site.programs.samples()[first_sample:]
        seen = {(host, copy) for sample in samples for host in SERVERS for copy in sample.held[host]}
        guests = {copy for copy in seen if copy[1].startswith("vm1")}
        assert len(seen - guests) == 1
        if moving:
            migration = json.loads(site.shell("hake", "totemctl service status vm1 --json", check=False))
            assert len(guests) == 1 + len(SERVERS)
            assert migration["services"][0]["migration"]["ending"] == "live"
        else:
            assert guests == {qemu} == set(site.programs.now("vm1"))

        # The new release controls what the old one has started.
        site.shell("hake", "totemctl service move shop ling", timeout_s=120)
        assert [host for host, _ in site.containers()] == ["ling"]
        assert "moved live" in site.shell("hake", "totemctl service move vm1 ling", timeout_s=120)
        site.wait_for_progress()
        check_reports(site.reports())
        assert [report.word for report in site.reports()].count("found") == 1, "the guest has booted again"
        assert not site.programs.doubled()
        assert not any(watchdog.expired for watchdog in site.watchdogs)
        written = [file for name in SERVERS for file in site.acknowledged(name)]
        site.wait_for_progress()
        for name in SERVERS:
            assert not list(lost_writes(name, written, site.shell(name, "totemctl files ls /load").split()))
        print(f"both stores have all {len(written)} files; the guest has counted {len(site.reports())} steps")
