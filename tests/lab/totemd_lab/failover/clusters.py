"""Three ways to keep Debian's nginx available at a floating address: totemd, keepalived and pacemaker."""

import shlex
import shutil
import time
from contextlib import ExitStack
from itertools import product
from pathlib import Path

from totemd_lab.booted import NAMES, WORK_TREE, BootedCluster, Image
from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.judges.outages import Observer
from totemd_lab.judges.probes import IPV4, IPV6
from totemd_lab.stack import fencing, sbd

_SUBNET = """\
[Unit]
Before=network-online.target
[Service]
Type=oneshot
ExecStart=ip address add 192.0.2.%i/24 dev eth0
ExecStart=ip address add 2001:db8::%i/64 dev eth0 nodad
[Install]
WantedBy=multi-user.target
"""


class WebServers(BootedCluster):
    """Hosts with nginx installed, and an observer. `stack` removes them."""

    members: tuple[str, ...] = NAMES
    parts: tuple[str, ...] = ("nginx.service", IPV4)
    debian_units: tuple[str, ...] = ()

    def __init__(self, stack: ExitStack, image: Image = WORK_TREE) -> None:
        units = {name: Path("/lib/systemd/system", name).read_text() for name in ("nginx.service", *self.debian_units)}
        super().__init__(NAMES, {"subnet@.service": _SUBNET, **units}, image=image)
        stack.enter_context(self)
        self.observer = Observer(stack, self, self.parts)

    def add_subnet(self) -> None:
        """Give each host its own addresses in the subnets of the floating addresses."""
        for number, name in enumerate(NAMES, 1):
            self.shell(name, f"systemctl enable --now subnet@{number}")

    def next_node(self, node: str) -> str:
        """Return the node that follows `node`, in a circle."""
        return self.members[(self.members.index(node) + 1) % len(self.members)]

    def time_restart(self) -> float:
        """Return the seconds that nginx needs to stop and start. Call it before the cluster manages nginx."""
        self.shell("hake", "systemctl start nginx")
        began = time.monotonic()
        self.shell("hake", "systemctl restart nginx")
        restart_s = time.monotonic() - began
        self.shell("hake", "systemctl stop nginx")
        return restart_s


class Totemd(WebServers):
    """A service of totemd with an IPv4 and an IPv6 address. `options` are for `totemctl service add`."""

    parts = ("nginx.service", IPV4, IPV6)
    move = "totemctl service move web {target}"
    drain, undrain = "totemctl node drain {node}", "totemctl node undrain {node}"

    def __init__(self, stack: ExitStack, options: str = "", *, witness: bool = False, image: Image = WORK_TREE) -> None:
        super().__init__(stack, image)
        self._options, self._witness = options, witness
        self.members = NAMES[:2] if witness else NAMES

    def install(self) -> None:
        """Create the cluster and the service."""
        for node in self.members:
            self.node(node).add_fuse()
        self.create_cluster(self.members, failure_timeout_s=1)
        if self._witness:
            self.add_witness("tope", via="hake")
        self.add_subnet()
        addresses = f"--address {IPV4}/24 --address {IPV6}/64"
        self.shell("hake", f"totemctl service add web --unit nginx.service {addresses} {self._options}")

    def wait_for_standby(self, node: str) -> None:
        """Wait until `node` could take over."""
        self.wait_for_runner(node, self.members, files_timeout_s=150)
        if self._witness:
            for each in self.members:
                self.wait_for_witness(each)


_KEEPALIVED = f"""\
vrrp_instance web {{
    interface eth0
    virtual_router_id 1
    priority %d
    nopreempt
    virtual_ipaddress {{
        {IPV4}/24
    }}
}}
"""


class Keepalived(WebServers):
    """VRRP with default timers. nginx runs on all hosts, and only the address moves."""

    parts = (IPV4,)
    debian_units = ("keepalived.service",)
    move = ""
    drain, undrain = "systemctl stop keepalived", "systemctl start keepalived"

    def install(self) -> None:
        """Configure and start keepalived and nginx."""
        self.add_subnet()
        for index, node in enumerate(NAMES):
            self.shell(node, "cat >/etc/keepalived/keepalived.conf", _KEEPALIVED % (110 - 10 * index))
            self.shell(node, "systemctl enable --now nginx keepalived")

    def wait_for_standby(self, node: str) -> None:
        """Wait until `node` could take over."""
        self.node(node).wait_active("keepalived")
        self.node(node).wait_active("nginx")


_CIB = f"""\
property stonith-watchdog-timeout={fencing.STONITH_WATCHDOG_TIMEOUT_S}s
rsc_defaults resource-stickiness=100
primitive address ocf:heartbeat:IPaddr2 params ip={IPV4} cidr_netmask=24 op monitor interval=10s
primitive nginx systemd:nginx op monitor interval=10s
group web address nginx
"""
_WITH_SBD = """\
[Service]
Environment={environment}
ProtectKernelTunables=yes
ExecStart=
ExecStart=:{command}
"""


class Pacemaker(WebServers):
    """pacemaker on corosync with default timers and diskless sbd, whose watchdog is a plain file."""

    cib = _CIB
    debian_units = ("corosync.service", "pacemaker.service", "dbus.service", "dbus.socket")
    move = "crm_resource -r web --move --node {target} && crm_resource --wait && crm_resource -r web --clear"
    drain, undrain = "crm_standby --node {node} -v on", "crm_standby --node {node} -v off"

    def install(self) -> None:
        """Create the cluster and the resources."""
        sbd.unpack()
        self.add_subnet()
        settings = RingSettings(transport="knet")
        members = [Member(number, settings.network.format(number)) for number in (1, 2, 3)]
        conf = corosync_conf(members, settings, "/var/lib/corosync", "/tmp/unused.log")
        for member, name in zip(members, NAMES, strict=True):
            conf = conf.replace(f"name: {member.name}", f"name: {name}")
        both = f"{shlex.join(sbd.watch_command(Path('/lab/out/watchdog')))}; exec pacemakerd"
        drop_in = _WITH_SBD.format(
            environment=" ".join(f"{key}={value}" for key, value in sbd.ENVIRONMENT.items()),
            command=shlex.join([*sbd.NO_REBOOT, "sh", "-ec", both]),
        )
        self.watchdogs = {host.name: sbd.Watchdog(host.out / "watchdog") for host in self.nodes}
        for node in NAMES:
            shutil.copytree(sbd.UNPACKED, self.node(node).out / "sbd")
            self.shell(node, "cp /lab/out/sbd/* /usr/sbin && cat >/etc/corosync/corosync.conf", conf)
            self.shell(node, "install -Dm644 /dev/stdin /etc/systemd/system/pacemaker.service.d/sbd.conf", drop_in)
            self.shell(node, "systemctl enable --now --no-block pacemaker")
        for node in NAMES:
            self.wait_for_standby(node)
        self.shell("hake", "crm --force configure load update -", self.cib)

    def wait_for_standby(self, node: str) -> None:
        """Wait until `node` could take over."""
        online = f"Online: [ {' '.join(NAMES)} ]"
        self.wait("all nodes are online", lambda: online in self.shell(node, "crm_mon -1", check=False))
        time.sleep(fencing.SETTLE_S)


_SLEEPER = "[Service]\nExecStart=sleep infinity\n"
_SLEEPERS = {node: f"192.0.2.{number}" for number, node in enumerate(NAMES, 101)}
"""The floating address of the service that each host runs."""
_SLEEPER_CIB = """\
primitive address-{node} ocf:heartbeat:IPaddr2 params ip={ip} cidr_netmask=24 op monitor interval=10s
primitive unit-{node} systemd:on-{node} op monitor interval=10s
group on-{node} address-{node} unit-{node}
location prefer-{node} on-{node} 1000: {node}
"""


def _write_sleepers(cluster: WebServers) -> None:
    for node, unit in product(NAMES, NAMES):
        cluster.shell(node, f"install -Dm644 /dev/stdin /etc/systemd/system/on-{unit}.service", _SLEEPER)


def _wait_for_sleepers(cluster: WebServers) -> None:
    def runs(node: str) -> bool:
        command = f"systemctl -q is-active on-{node} && ip -brief address"
        return f"{_SLEEPERS[node]}/" in cluster.shell(node, command, check=False)

    cluster.wait("each host runs its service", lambda: all(map(runs, NAMES)))


class IdleTotemd(WebServers):
    """totemd with default settings. Each host runs one service: a sleeping process with an address."""

    costly_units = ("totemd", "totemd-files", "totemd-files-mount", "totemd-services")

    def install(self) -> None:
        """Create the cluster and the services, and wait until they run."""
        for node in NAMES:
            self.node(node).add_fuse()
        self.create_cluster(NAMES, failure_timeout_s=None)
        self.add_subnet()
        _write_sleepers(self)
        for node, ip in _SLEEPERS.items():
            options = f"--unit on-{node}.service --address {ip}/24 --prefer {node}"
            self.shell("hake", f"totemctl service add on-{node} {options}")
        _wait_for_sleepers(self)


class IdlePacemaker(Pacemaker):
    """The services of `IdleTotemd` under pacemaker. sbd runs in pacemaker's unit."""

    costly_units = ("corosync", "pacemaker")
    cib = f"property stonith-watchdog-timeout={fencing.STONITH_WATCHDOG_TIMEOUT_S}s\n" + "".join(
        _SLEEPER_CIB.format(node=node, ip=ip) for node, ip in _SLEEPERS.items()
    )

    def install(self) -> None:
        """Create the cluster and the resources, and wait until they run."""
        _write_sleepers(self)
        super().install()
        _wait_for_sleepers(self)


Product = Totemd | Keepalived | Pacemaker
