"""Services as people bring them along, and the signs by which the kernel shows a copy of each."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from totemd_lab.booted import NAMES, BootedNode
from totemd_lab.booted.supervisors import IMAGE, domain_xml
from totemd_lab.failover.debian import FOREIGN, IPV4
from totemd_lab.failover.graphs import DAEMON, INSTALL
from totemd_lab.failover.host_tools.engines import CREATE, DOCKER, IDLE, LIBVIRT, OTHER, PODMAN, Engine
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
    engine: Engine | None = None
    """What runs the bystanders, and the payload if there is one."""
    payload: str = ""
    """The value of `--payload` that the service's administrator would choose."""
    is_named: bool = False
    """Whether the service is added with that option at once."""
    is_evident: bool = True
    """Whether the unit shows that it uses an engine, so that `service add` must insist on that option."""
    neighbours: tuple[str, ...] = ()
    """The bystanders that `setup` starts."""
    own_package: tuple[str, ...] = ()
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
    def supervisor(self) -> str:
        return self.engine.daemon if self.engine else ""

    @property
    def package(self) -> tuple[str, ...]:
        return self.engine.package if self.engine else self.own_package

    @property
    def bystanders(self) -> tuple[str, ...]:
        return (OTHER, *self.neighbours) if self.engine else ()

    @property
    def needs_fencing(self) -> bool:
        """Whether the payload may outlive a kill of its units."""
        return bool(self.agent or self.payload)

    def definition(self, mistake: str = "") -> str:
        """Return the agent's file, in which `mistake` replaces the parameter of the same name."""
        lines = {line.partition("=")[0]: line for line in (self.agent, *self.parameters, mistake) if line}
        return "".join(f"{line}\n" for line in lines.values())

    def set_up(self, site: Site) -> None:
        """Prepare all hosts, and start no copy."""
        # An earlier workload's hold may block a payload of the same name.
        site.everywhere("rm -f /etc/systemd/system/*.d/zz-totemd-hold.*")
        for path, text in self.shared_files.items():
            site.shell(NAMES[0], f"totemctl files put {path}", text)
        files = self.files | self.engine.files if self.engine else self.files
        for host in site.nodes:
            for path, text in files.items():
                host.write(path, text)
        if self.engine:
            site.everywhere(self.engine.setup)
        site.everywhere(f"systemctl daemon-reload; {self.setup}")

    def tear_down(self, site: Site) -> None:
        site.everywhere(self.teardown)
        if self.engine:
            site.everywhere(self.engine.teardown)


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
WorkingDirectory={{directory}}
ExecStart={{start}}
ExecStop={{stop}}
TimeoutStopSec=30
{INSTALL}"""
_HTTPD = "/bin/httpd -f -p 8080 -h /www"
_HTTPD_PROCESS = r"^\S+ httpd "
_COMPOSE_SERVICE = f"""\
  {{name}}:
    image: {IMAGE}
    command: {{command}}
    network_mode: host
    stop_signal: SIGKILL
    restart: {{policy}}
"""
_ATTACHED_UNIT = f"""\
[Unit]
Requires=docker.service
After=docker.service
[Service]
Restart=always
WorkingDirectory=/srv/%i
ExecStartPre=/bin/bash -c ". ./env.bash; $$(which docker-compose) down"
ExecStart=/bin/bash -c ". ./env.bash; $$(which docker-compose) up"
ExecStop=/bin/bash -c ". ./env.bash; $$(which docker-compose) down"
TimeoutStopSec=30
{INSTALL}"""
_START_BLOG = "#!/bin/sh\ncd /srv/blog\n(cd /srv/proxy && docker-compose ps)\ndocker-compose up -d\n"
_MAKEFILE = "COMPOSE := docker-compose\nup:\n\t$(COMPOSE) {options} up -d\nstop:\n\t$(COMPOSE) {options} stop app\n"
_PYTHON_WRAPPER = 'import subprocess, sys\nsubprocess.run(["podman", sys.argv[1], "wiki"], check=True)\n'
_GUEST_LOOP = 'while read -r guest; do\n    virsh "$1" "$guest"\ndone </srv/mail/guests\n'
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


def _handing_over(name: str, engine: Engine, directory: str, start: str, stop: str, /, **fields: Any) -> Workload:
    """Return a workload whose unit only gives commands to an engine."""
    unit = _HANDING_OVER.format(supervisor=engine.daemon, directory=directory, start=start, stop=stop)
    files = {f"{_UNITS}/{name}.service": unit, **fields.pop("files", {})}
    fields.setdefault("process", _HTTPD_PROCESS)
    return Workload(name, own_units=(f"{name}.service",), engine=engine, files=files, **fields)


def _compose_file(name: str = "app", policy: str = "always") -> str:
    return "services:\n" + _COMPOSE_SERVICE.format(name=name, command=IDLE.get(name, _HTTPD), policy=policy)


def _compose(name: str, policy: str) -> Workload:
    compose = f"docker-compose -p {name}"
    return _handing_over(
        name,
        DOCKER,
        "/srv/app",
        f"{compose} up -d",
        f"{compose} down",
        hardest_event="power-cut",
        payload=f"compose:{name}",
        files={"/srv/app/compose.yaml": _compose_file(policy=policy)},
    )


def _with_exporter(workload: Workload, directory: str) -> Workload:
    """Give the workload a compose file that also has a bystander, under another profile."""
    exporter = _compose_file("exporter").removeprefix("services:\n")
    text = f"{_compose_file()}    profiles: [app]\n{exporter}    profiles: [host]\n"
    return replace(
        workload,
        files={**workload.files, f"{directory}/compose.yaml": text},
        neighbours=("exporter",),
        setup=f"cd {directory}; docker-compose --profile host up -d",
    )


_CREATE_WIKI = f"podman {CREATE} --name wiki {IMAGE} {_HTTPD}"
_PLAIN_UNIT = "[Service]\nUser=nobody\nNoNewPrivileges=yes\nExecStart=/bin/sleep 90000\n"
_COMPOSE_LABELS = " ".join(
    f"--label com.docker.compose.{label}" for label in ("project=shop", "project.working_dir=/srv", "service=web")
)
_LABELS_AS_TEXT = r"""#!/bin/sh
# Prints labels as podman 6 does: "key=value,key=value".
case "$1 $*" in
"ps "*.Labels*) /usr/bin/podman "$@" | sed '/ {.*}$/ {s/":"\([^/]\)/=\1/g; s/","/,/g; s/[{}]//g;}' ;;
*) exec /usr/bin/podman "$@" ;;
esac
"""
_PAYLOADS = (
    Workload(
        "plain",
        "coincidence",
        process=r"^\S+ sleep /bin/sleep 90000",
        own_units=("plain.service",),
        engine=DOCKER,
        files={f"{_UNITS}/plain.service": _PLAIN_UNIT},
    ),
    _handing_over(
        "podman-labels",
        PODMAN,
        "/",
        "podman start wiki",
        "podman stop wiki",
        hardest_event="power-cut",
        payload="compose:shop",
        is_named=True,
        files={"/srv/podman": _LABELS_AS_TEXT},
        setup=f"podman {CREATE} {_COMPOSE_LABELS} --name wiki {IMAGE} {_HTTPD}; install /srv/podman /usr/local/sbin",
        teardown="rm /usr/local/sbin/podman",
    ),
    _handing_over(
        "podman",
        PODMAN,
        "/",
        "podman start wiki",
        "podman stop wiki",
        hardest_event="slow-owner-move",
        payload="podman:wiki",
        setup=_CREATE_WIKI,
    ),
    _handing_over(
        "podman-python",
        PODMAN,
        "/srv/wiki",
        "/usr/bin/python3 manage.py start",
        "/usr/bin/python3 manage.py stop",
        hardest_event="slow-standby",
        payload="podman:wiki",
        is_evident=False,
        files={"/srv/wiki/manage.py": _PYTHON_WRAPPER},
        setup=_CREATE_WIKI,
    ),
    _handing_over(
        "compose-env",
        DOCKER,
        "/srv/shop",
        "docker-compose up -d",
        "docker-compose down",
        hardest_event="power-cut",
        payload="compose:store",
        files={
            "/srv/shop/compose.yaml": _compose_file(),
            "/srv/shop/.env": "COMPOSE_PROJECT_NAME=store # also the prefix of the volumes\n",
        },
    ),
    _handing_over(
        "compose-parent",
        DOCKER,
        "/srv/forum/deploy",
        "docker-compose up -d",
        "docker-compose down",
        hardest_event="early-power-cut",
        payload="compose:forum",
        files={"/srv/forum/compose.yaml": _compose_file(), "/srv/forum/deploy/README": ""},
    ),
    _with_exporter(
        _handing_over(
            "compose-profile",
            DOCKER,
            "/srv/site",
            "docker-compose --profile app up -d",
            "docker-compose --profile app stop app",
            hardest_event="coincidence",
            payload="compose:site/app",
        ),
        "/srv/site",
    ),
    _handing_over(
        "compose-script",
        DOCKER,
        "/srv/blog",
        "/srv/blog/start",
        "docker-compose down",
        hardest_event="reboot-standby",
        payload="compose:blog",
        neighbours=("proxy",),
        files={
            "/srv/blog/start": _START_BLOG,
            "/srv/blog/compose.yaml": _compose_file(),
            "/srv/proxy/compose.yaml": _compose_file("proxy"),
        },
        setup="chmod +x /srv/blog/start; cd /srv/proxy; docker-compose up -d",
    ),
    _handing_over(
        "compose-make",
        DOCKER,
        "/srv/chat",
        "make up",
        "make stop",
        hardest_event="stop-and-start",
        payload="compose:chat",
        files={"/srv/chat/compose.yaml": _compose_file(), "/srv/chat/Makefile": _MAKEFILE.format(options="")},
    ),
    _with_exporter(
        _handing_over(
            "compose-named",
            DOCKER,
            "/srv/crm",
            "make up",
            "make stop",
            hardest_event="slow-owner-move",
            payload="compose:crm/app",
            is_named=True,
            files={"/srv/crm/Makefile": _MAKEFILE.format(options="--profile app")},
        ),
        "/srv/crm",
    ),
    Workload(
        "compose-attached",
        "slow-standby",
        process=_HTTPD_PROCESS,
        own_units=("compose@photos.service",),
        engine=DOCKER,
        payload="compose:gallery",
        files={
            f"{_UNITS}/compose@.service": _ATTACHED_UNIT,
            "/srv/photos/compose.yaml": _compose_file(),
            "/srv/photos/env.bash": 'export COMPOSE_PROJECT_NAME="${SITE:-gallery}"\n',
        },
    ),
    _handing_over(
        "guest-loop",
        LIBVIRT,
        "/srv/mail",
        "sh each-guest start",
        "sh each-guest destroy",
        hardest_event="slow-owner-cut",
        process=r"^\S+ qemu-system\S* .*guest=mail,",
        payload="libvirt:mail",
        files={"/srv/mail/each-guest": _GUEST_LOOP, "/srv/mail/guests": "mail\n"},
        setup=LIBVIRT.create.format(name="mail"),
    ),
)
PAYLOAD_WORKLOADS = tuple(workload.name for workload in _PAYLOADS)
"""The workloads that test how totemd tells a service's containers and guests from other people's."""

_ALL = (
    *_PAYLOADS,
    _compose("compose", "unless-stopped"),
    _compose("compose-always", "always"),
    _handing_over(
        "autostart",
        LIBVIRT,
        "/",
        "virsh start auto",
        "virsh destroy auto",
        hardest_event="power-cut",
        process=r"^\S+ qemu-system\S* .*guest=auto,",
        payload="libvirt:auto",
        setup=LIBVIRT.create.format(name="auto"),
    ),
    Workload(
        "haproxy",
        "apt-remove",
        process=r"^\S+ haproxy .* -Ws ",
        own_units=("haproxy.service",),
        own_package=("servers", "haproxy_"),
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
        engine=LIBVIRT,
        shared_files={"/vm.xml": domain_xml("vm")},
        setup="virsh domcapabilities",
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
    chosen = [workload for workload in _ALL if workload.name in names]
    needed = [workload.engine.install if workload.engine else workload.install for workload in chosen]
    return [install for install in dict.fromkeys(needed) if install]
