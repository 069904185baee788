"""Services as people bring them along, and the signs by which the kernel shows a copy of each."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from totemd_lab.booted import NAMES, BootedNode
from totemd_lab.booted.supervisors import IMAGE, domain_xml, install_docker, install_libvirt
from totemd_lab.failover.debian import FOREIGN, IPV4
from totemd_lab.failover.graphs import DAEMON, INSTALL
from totemd_lab.failover.host_tools.site import Site

TIMER_PERIOD_S = 30


@dataclass(frozen=True)
class Workload:
    name: str
    hardest_event: str
    """The event that every round plays first."""
    process: str = ""
    """A pattern for `probes.processes`."""
    parts: tuple[str, ...] = ()
    """Without a `process`: addresses, routes, mount points, or units with processes."""
    own_units: tuple[str, ...] = ()
    agent: str = ""
    parameters: tuple[str, ...] = ()
    mistakes: tuple[str, ...] = ()
    """Parameters of which each one keeps the agent from working."""
    program: str = ""
    """A program that the agent needs."""
    supervisor: str = ""
    """The unit that really runs the payload."""
    package: tuple[str, ...] = ()
    """A set of fetch-debs, and the start of the server's file name in it."""
    install: Callable[[BootedNode], None] | None = None
    files: dict[str, str] = field(default_factory=dict)
    shared_files: dict[str, str] = field(default_factory=dict)
    setup: str = "true"
    teardown: str = "true"

    @property
    def units(self) -> tuple[str, ...]:
        return (f"ha-ocf@{self.name}.service",) if self.agent else self.own_units

    @property
    def needs_fencing(self) -> bool:
        """Whether the payload may outlive a kill of its units."""
        return bool(self.agent or self.supervisor)

    def definition(self, mistake: str = "") -> str:
        """Return the agent's file, in which `mistake` replaces the parameter of the same name."""
        lines = {line.partition("=")[0]: line for line in (self.agent, *self.parameters, mistake) if line}
        return "".join(f"{line}\n" for line in lines.values())

    def set_up(self, site: Site) -> None:
        """Prepare all hosts, and start no copy."""
        for path, text in self.shared_files.items():
            site.shell(NAMES[0], f"totemctl files put {path}", text)
        for host in site.nodes:
            for path, text in self.files.items():
                host.write(path, text)
        site.everywhere(f"systemctl daemon-reload; {self.setup}")


def _install_haproxy(host: BootedNode) -> None:
    host.install("servers", only="haproxy_|liblua|libopentracing")


_UNITS = "/etc/systemd/system"
_HANDING_OVER = f"""\
[Unit]
Requires={{supervisor}}
After={{supervisor}}
[Service]
Type=oneshot
RemainAfterExit=yes
WorkingDirectory=/srv/app
ExecStart={{start}}
ExecStop={{stop}}
{INSTALL}"""
_COMPOSE = f"""\
services:
  app:
    image: {IMAGE}
    command: /bin/httpd -f -p 8080 -h /www
    network_mode: host
    stop_signal: SIGKILL
    restart: {{policy}}
"""
_NGINX_UNIT = f"""\
[Service]
Type=forking
PIDFile=/run/nginx.pid
ExecStartPre=nginx -t -q -c /etc/totemd/shared/nginx.conf
ExecStart=nginx -c /etc/totemd/shared/nginx.conf
{INSTALL}"""
# Without a log file, nginx keeps stderr open, and its agent waits for that forever.
_NGINX_FILES = {
    "/nginx.conf": "error_log /run/nginx.log;\npid /run/nginx.pid;\nevents {\n}\nhttp {\nserver {\nlisten 80;\n}\n}\n"
}
_NGINX_PROCESS = r"^\S+ nginx nginx: "


def _compose(name: str, policy: str) -> Workload:
    compose = f"docker-compose -p {name}"
    unit = _HANDING_OVER.format(supervisor="docker.service", start=f"{compose} up -d", stop=f"{compose} down")
    return Workload(
        name,
        "power-cut",
        process=r"^\S+ httpd ",
        own_units=(f"{name}.service",),
        supervisor="docker.service",
        package=("docker", "docker.io_"),
        install=install_docker,
        files={"/srv/app/compose.yaml": _COMPOSE.format(policy=policy), f"{_UNITS}/{name}.service": unit},
        setup="systemctl enable --now docker",
        teardown="docker ps -aq | xargs -r docker rm -f; systemctl disable --now docker containerd",
    )


_ALL = (
    _compose("compose", "unless-stopped"),
    _compose("compose-always", "always"),
    Workload(
        "autostart",
        "power-cut",
        process=r"^\S+ qemu-system\S* .*guest=auto,",
        own_units=("auto.service",),
        supervisor="libvirtd.service",
        package=("libvirt", "libvirt-daemon-system_"),
        install=install_libvirt,
        files={
            "/srv/app/auto.xml": domain_xml("auto"),
            f"{_UNITS}/auto.service": _HANDING_OVER.format(
                supervisor="libvirtd.service", start="virsh start auto", stop="virsh destroy auto"
            ),
        },
        setup="systemctl enable --now libvirtd; virsh define /srv/app/auto.xml; virsh autostart auto",
        teardown="virsh undefine auto; systemctl disable --now libvirtd",
    ),
    Workload(
        "haproxy",
        "apt-remove",
        process=r"^\S+ haproxy .* -Ws ",
        own_units=("haproxy.service",),
        package=("servers", "haproxy_"),
        install=_install_haproxy,
        setup="systemctl enable haproxy",
        teardown="systemctl disable haproxy",
    ),
    Workload(
        "nginx",
        "needrestart",
        process=_NGINX_PROCESS,
        own_units=("nginx.service",),
        files={f"{_UNITS}/nginx.service": _NGINX_UNIT},
        shared_files=_NGINX_FILES,
        setup="systemctl enable nginx",
        teardown="systemctl disable nginx",
    ),
    Workload(
        "timer",
        "timer-elapses",
        parts=("ledger.service", "report.service"),
        own_units=("ledger.service", "report.timer"),
        files={
            f"{_UNITS}/ledger.service": DAEMON,
            f"{_UNITS}/report.service": "[Service]\nExecStart=sh -c 'echo %H >>/lab/shared/runs; sleep 0.5'\n",
            f"{_UNITS}/report.timer": f"[Timer]\nOnCalendar=*:*:0/{TIMER_PERIOD_S}\nAccuracySec=1ms\nPersistent=true\n"
            + INSTALL,
        },
        setup="touch /lab/shared/runs; systemctl enable report.timer",
        teardown="systemctl disable report.timer",
    ),
    Workload(
        "ocf-domain",
        "stop-store",
        process=r"^\S+ qemu-system\S* .*guest=vm,",
        agent="heartbeat:VirtualDomain",
        parameters=("config=/etc/totemd/shared/vm.xml", "hypervisor=qemu:///system", "force_stop=true"),
        mistakes=("config=/etc/totemd/shared/mv.xml", "snapshot=/var/tmp"),
        program="/usr/bin/virsh",
        supervisor="libvirtd.service",
        package=("libvirt", "libvirt-daemon-system_"),
        install=install_libvirt,
        shared_files={"/vm.xml": domain_xml("vm")},
        setup="systemctl enable --now libvirtd; virsh domcapabilities",
        teardown="systemctl disable --now libvirtd",
    ),
    Workload(
        "ocf-route",
        "wrong-parameter",
        parts=(f"{FOREIGN.format(0)}/24",),
        agent="heartbeat:Route",
        parameters=(f"destination={FOREIGN.format(0)}/24", "device=eth0"),
        mistakes=("device=eth1", f"destination={FOREIGN.format(0)}/42", "table=mian"),
    ),
    Workload(
        "ocf-address",
        "wrong-edit",
        parts=(IPV4.format(50),),
        agent="heartbeat:IPaddr2",
        parameters=(f"ip={IPV4.format(50)}", "cidr_netmask=24"),
        mistakes=("nic=eth1", "cidr_netmask=42", f"ip={IPV4.format(500)}"),
    ),
    Workload(
        "ocf-mount",
        "wrong-parameter",
        parts=("/srv/scratch",),
        agent="heartbeat:Filesystem",
        parameters=("device=scratch", "directory=/srv/scratch", "fstype=tmpfs"),
        mistakes=("fstype=tmpsf", "options=sise=1m"),
        # The agent insists on this program, but the hosts have no kernel of their own.
        setup="mkdir -p /srv/scratch; ln -sf /bin/true /usr/local/sbin/modprobe",
    ),
    Workload(
        "ocf-nginx",
        "missing-program",
        process=_NGINX_PROCESS,
        agent="heartbeat:nginx",
        parameters=("configfile=/etc/totemd/shared/nginx.conf",),
        mistakes=("configfile=/etc/totemd/shared/ngnix.conf", "options=-Z"),
        program="/usr/sbin/nginx",
        shared_files=_NGINX_FILES,
    ),
    Workload(
        "ocf-daemon",
        "missing-program",
        process=r"^\S+ worker ",
        agent="heartbeat:anything",
        parameters=("binfile=/usr/local/bin/worker", "cmdline_options=infinity"),
        mistakes=("binfile=/usr/bin/worker", "user=wroker"),
        program="/usr/local/bin/worker",
        setup="cp /bin/sleep /usr/local/bin/worker",
    ),
)
WORKLOADS = {workload.name: workload for workload in _ALL}


def installers(names: Sequence[str]) -> list[Callable[[BootedNode], None]]:
    """Return what these workloads need on a host's disk."""
    needed = [WORKLOADS[name].install for name in names]
    return [install for install in dict.fromkeys(needed) if install]
