"""docker, podman and libvirt as the hosts' other users see them: their containers and guests, and their delays."""

from collections.abc import Callable
from dataclasses import dataclass, field

from totemd_lab.booted import BootedNode
from totemd_lab.booted.supervisors import (
    IMAGE,
    domain_xml,
    import_image,
    install_docker,
    install_libvirt,
    install_podman,
)

OTHER = "other"
"""The bystander that each engine has on each host."""
LATE = "latecomer"
"""The start of the names of bystanders that start at the same time as the service."""
IDLE = {name: f"/bin/sleep {90001 + index}" for index, name in enumerate((OTHER, LATE, "exporter", "proxy"))}
"""The command of each bystander's container."""
BYSTANDERS = {name: rf"^\S+ (sleep {command} |qemu-system\S* .*guest={name}\d*,)" for name, command in IDLE.items()}
"""Patterns for `probes.processes`."""

CREATE = "create --restart always --network host --stop-signal SIGKILL"
# The probe sees only processes in the host's control groups, where a command of the lab is not.
_AS_UNIT = "systemd-run --quiet --wait --collect --property=KillMode=none"
_SIGNAL = "systemctl kill --kill-who=main --signal={} {}"


@dataclass(frozen=True)
class Engine:
    install: Callable[[BootedNode], None]
    enable: str
    teardown: str
    create: str
    """Creates the bystander {name}, which each boot starts. A container runs {command}."""
    start: str
    stall: str
    resume: str
    daemon: str = ""
    """The unit that `stall` freezes. Without one, the service's own commands still get their answers."""
    package: tuple[str, ...] = ()
    """A set of fetch-debs, and the start of the daemon's file name in it."""
    files: dict[str, str] = field(default_factory=dict)

    @property
    def setup(self) -> str:
        create = self.create.format(name=OTHER, command=IDLE[OTHER])
        return f"{self.enable}; {create}; {_AS_UNIT} {self.start} {OTHER}"


def _install_podman(host: BootedNode) -> None:
    install_podman(host)
    import_image(host, "podman")


DOCKER = Engine(
    install_docker,
    enable="systemctl enable --now docker",
    teardown="docker ps -aq | xargs -r docker rm -f; systemctl disable --now docker containerd",
    create=f"docker {CREATE} --name {{name}} {IMAGE} {{command}}",
    start="docker start",
    stall=_SIGNAL.format("STOP", "docker"),
    resume=_SIGNAL.format("CONT", "docker"),
    daemon="docker.service",
    package=("docker", "docker.io_"),
)
PODMAN = Engine(
    _install_podman,
    # The package enables it for default.target, which the hosts do not boot.
    enable="systemctl add-wants multi-user.target podman-restart.service",
    teardown=f"{_AS_UNIT} podman rm --all --force; systemctl disable --now podman-restart",
    # Without an init it would ignore SIGTERM, and hold up each poweroff.
    create=f"podman {CREATE} --init --name {{name}} {IMAGE} {{command}}",
    start="podman start",
    # A backup to a slow reader holds the lock of its container.
    stall=f"systemd-run --collect --unit=backup sh -c 'podman export {OTHER} | (head -c 1 >/run/backup; sleep 600)'\n"
    "timeout 30 sh -c 'until [ -s /run/backup ]; do sleep 0.2; done'; rm /run/backup",
    resume="systemctl stop backup",
)
LIBVIRT = Engine(
    install_libvirt,
    enable="systemctl enable --now libvirtd",
    teardown="for guest in $(virsh list --all --name); do virsh destroy $guest || true; "
    "virsh undefine --managed-save $guest; done; systemctl disable --now libvirtd",
    create="sed s/NAME/{name}/ /srv/guest.xml >/run/guest.xml; virsh 'define /run/guest.xml; autostart {name}'",
    start="virsh start",
    stall=_SIGNAL.format("STOP", "libvirtd"),
    resume=_SIGNAL.format("CONT", "libvirtd"),
    daemon="libvirtd.service",
    package=("libvirt", "libvirt-daemon-system_"),
    # The guests ignore a request to shut down, for which a poweroff would wait five minutes.
    files={"/srv/guest.xml": domain_xml("NAME"), "/etc/default/libvirt-guests": "ON_SHUTDOWN=suspend\n"},
)
