"""Brings up Debian's docker, podman and libvirt on a host of `DebianServers`, enabled as their packages leave them."""

import json

from totemd_lab.booted.image import is_debian12
from totemd_lab.booted.node import BootedNode

IMAGE = "localhost/app"
"""Holds only busybox, with its commands in /bin, and the host's name in /www/index.html."""

_IMPORT_IMAGE = """\
cd "$(mktemp -d)"
chmod 755 .
mkdir bin www
cp /bin/busybox bin
chroot . /bin/busybox --install -s /bin
echo "hello from $(cat /etc/hostname)" >www/index.html
tar -c . | {engine} import - {image}
"""
_PODMAN_STORAGE = '[storage]\ndriver="{}"\nrunroot="/run/containers/storage"\ngraphroot="{}/containers/storage"\n'
# The hosts' cgroups may have no controllers, and the default ulimits need CAP_SYS_RESOURCE.
_PODMAN_WITH_CRUN = {
    "storage.conf": _PODMAN_STORAGE.format("overlay", "/lab/volume"),
    "containers.conf": '[containers]\npids_limit=0\ndefault_ulimits=["nofile=1024:1024", "nproc=4096:4096"]\n'
    '[engine]\nruntime="crun"\n',
}
_PODMAN_WITH_RUNC = {
    "storage.conf": _PODMAN_STORAGE.format("vfs", "/var/lib"),
    "containers.conf": '[containers]\npids_limit=0\n[engine]\nruntime="runc"\n',
}
_DOCKER = {"storage-driver": "vfs", "iptables": False}
_QEMU = """\
user = "root"
group = "root"
security_driver = "none"
remember_owner = 0
namespaces = []
cgroup_controllers = []
max_core = 0
"""
_DOMAIN = """\
<domain type="qemu">
  <name>{name}</name>
  <memory unit="MiB">16</memory>
  <os><type arch="x86_64" machine="pc">hvm</type></os>
  <devices><controller type="usb" model="none"/><memballoon model="none"/></devices>
</domain>
"""


def install_docker(host: BootedNode) -> None:
    """Install and start docker with `docker-compose`, and import IMAGE."""
    # A client of the real host would precede Debian's in the PATH of units.
    host.must("rm", "-rf", "/usr/local/bin/docker", "/usr/local/bin/docker-compose", "/root/.docker", "/var/lib/docker")
    host.write("/etc/docker/daemon.json", json.dumps(_DOCKER))
    host.install("docker")
    host.wait_active("docker")
    import_image(host, "docker")


def install_podman(host: BootedNode) -> None:
    """Install systemd-nspawn and podman. To cover both runtimes, Debian 12 gets runc, and later releases crun."""
    # An upgrade of what the host has, such as systemd, would bring back the real host's units.
    host.install("containers", upgrade=False)
    settings = _PODMAN_WITH_RUNC if is_debian12() else _PODMAN_WITH_CRUN
    for name, text in settings.items():
        host.write(f"/etc/containers/{name}", text)


def import_image(host: BootedNode, engine: str) -> None:
    """Give docker or podman the image IMAGE."""
    host.must("sh", "-ec", _IMPORT_IMAGE.format(engine=engine, image=IMAGE))
    host.flush()


def install_libvirt(host: BootedNode) -> None:
    """Install and start libvirtd, with QEMU's emulation."""
    host.install("qemu")
    # libvirtd probes each emulator, for seconds.
    host.must("rm", "-f", "/usr/bin/qemu-system-i386", "/usr/bin/kvm")
    host.install("libvirt", upgrade=False)
    host.write("/etc/libvirt/qemu.conf", _QEMU)
    host.must("systemctl", "restart", "libvirtd")
    host.flush()


def give_guests_scopes(host: BootedNode) -> None:
    """Have libvirt put each guest into a scope, as on a real host. It does so only if it sees a cgroup controller."""
    host.write("/etc/libvirt/controllers", "misc\n")
    view = "[Service]\nBindReadOnlyPaths=/etc/libvirt/controllers:/sys/fs/cgroup/cgroup.controllers\n"
    host.write("/etc/systemd/system/libvirtd.service.d/controllers.conf", view)
    host.must("systemctl", "daemon-reload")
    host.must("systemctl", "restart", "libvirtd")


def domain_xml(name: str) -> str:
    """Return a guest without a disk. It idles in its BIOS, and ignores `virsh shutdown`."""
    return _DOMAIN.format(name=name)
