"""A cluster of booted hosts that are set up like Debian servers: network manager, dbus, fstab and packages."""

import shutil
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from totemd_lab.booted import NAMES, NETWORK, BootedCluster, Image

IPV4 = NETWORK
IPV6 = "2001:db8::{}"
FOREIGN = "198.51.100.{}"
"""A subnet in which no host has an address of its own."""
BOOT_MOUNT = "/srv/common"
INFRASTRUCTURE = ("dbus.service", "systemd-journald.service", "agent.service")
"""Units that run on every host, although services depend on them."""
MANAGERS = ("ifupdown", "networkd")

_STANDARD_UNITS = (
    "dbus.service",
    "dbus.socket",
    "systemd-networkd.service",
    "systemd-networkd.socket",
    "local-fs.target",
    "network-pre.target",
    "nss-lookup.target",
)
_UNITS = {
    "agent.service": "[Service]\nExecStart=sleep infinity\n",
    "multi-user.target.d/host.conf": "[Unit]\nWants=dbus.service agent.service\n",
}

# Packages need the vendor and generator directories, which must first lose what belongs to the real host.
_PREPARE = f"""\
if [ ! -e /etc/lab-prepared ]; then
    rm -rf /lib/systemd/system/* /lib/systemd/network /usr/sbin/policy-rc.d /etc/network/interfaces.d/*
    find /lib/systemd/system-generators ! -type d ! -name systemd-fstab-generator -delete
    echo "tmpfs {BOOT_MOUNT} tmpfs defaults" >/etc/fstab
    echo "127.0.0.1 localhost {" ".join(NAMES)}" >/etc/hosts
    rm -f /etc/resolv.conf
    touch /etc/resolv.conf /etc/lab-prepared
fi
mount --make-rshared /
cat /proc/sys/kernel/random/uuid >/run/boot-id
mount --bind /run/boot-id /proc/sys/kernel/random/boot_id
mkdir -p /run/lock
ln -s /proc/self/fd /dev/fd
ip -4 address flush dev eth0
# The kernel default, whatever the real host has set.
sysctl -q net.ipv4.conf.all.promote_secondaries=0 net.ipv4.conf.eth0.promote_secondaries=0
SYSTEMD_UNIT_PATH=/run/systemd/transient:/etc/systemd/system:/run/systemd/system:/run/systemd/generator
SYSTEMD_UNIT_PATH=$SYSTEMD_UNIT_PATH:/usr/local/lib/systemd/system:/lab/units:/lib/systemd/system
SYSTEMD_GENERATOR_PATH=/usr/local/lib/systemd/system-generators:/lib/systemd/system-generators
systemd-tmpfiles --create --prefix=/run || true
"""
_INTERFACES = """\
auto eth0
iface eth0 inet static
    address {ipv4}/24
    gateway {gateway}
    up ip route add 203.0.113.0/24 via {gateway} src {ipv4}
iface eth0 inet6 static
    address {ipv6}/64
    dad-attempts 0
"""
_NETWORK = """\
[Match]
Name=eth0
[Network]
Address={ipv4}/24
Gateway={gateway}
IPv6AcceptRA=no
[Address]
Address={ipv6}/64
DuplicateAddressDetection=none
[Route]
Destination=203.0.113.0/24
Gateway={gateway}
PreferredSource={ipv4}
"""
_UPGRADE = """\
set -e
mount --bind /lab/out/{directory} /lab/source
mount --bind /lab/out/{directory}/src /lab/installed
cd /lab/source/packaging
cp -r systemd/. /usr/local/lib/systemd/system
cp -r sysusers.d tmpfiles.d /usr/lib
cp -r tmpfiles.d /etc
sh deb/totemd/postinst configure "$(./version --previous)"
"""


def own_addresses(node: str) -> tuple[str, str]:
    """Return a host's IPv4 and IPv6 address."""
    number = NAMES.index(node) + 1
    return IPV4.format(number), IPV6.format(number)


class DebianServers(BootedCluster):
    """Three nodes without services, whose networks `managers` configure. `stack` removes them."""

    def __init__(self, stack: ExitStack, image: Image, managers: Sequence[str]) -> None:
        units = {name: Path("/lib/systemd/system", name).read_text() for name in _STANDARD_UNITS}
        super().__init__(NAMES, units | _UNITS, image=replace(image, prepare=_PREPARE + image.prepare))
        stack.enter_context(self)
        self.managers = dict(zip(NAMES, managers, strict=True))
        for host in self.nodes:
            host.add_fuse()
            self._configure_network(host.name)
        self._form_cluster()

    def _form_cluster(self) -> None:
        self.create_cluster(NAMES, failure_timeout_s=1)

    def _configure_network(self, node: str) -> None:
        ipv4, ipv6 = own_addresses(node)
        values = {"ipv4": ipv4, "ipv6": ipv6, "gateway": IPV4.format(254)}
        if self.managers[node] == "ifupdown":
            self.node(node).install("network")
            self.node(node).write("/etc/network/interfaces", _INTERFACES.format(**values))
            self.shell(node, "systemctl enable networking && systemctl restart networking")
        else:
            self.node(node).write("/etc/systemd/network/eth0.network", _NETWORK.format(**values))
            self.shell(node, "systemctl enable --now systemd-networkd")
        self.wait(f"{node} has its routes", lambda: "203.0.113.0" in self.shell(node, "ip route"))

    def install_units(self, files: dict[str, str]) -> None:
        """Put unit files on all hosts, where packages put them."""
        for node in NAMES:
            for name, text in files.items():
                self.node(node).write(f"/usr/lib/systemd/system/{name}", text)
            self.shell(node, "systemctl daemon-reload")
            self.node(node).flush()

    def upgrade(self, node: str, image: Image) -> None:
        """Replace totemd on a running host with a plain build, and run the package's postinst."""
        host = self.node(node)
        host.image = replace(image, prepare=_PREPARE)
        directory = f"upgrade-{time.monotonic_ns()}"
        shutil.copytree(image.source, host.out / directory)
        self.shell(node, _UPGRADE.format(directory=directory))
