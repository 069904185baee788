"""Incidents from public reports about corosync, Proxmox, pacemaker and keepalived. Each is repaired after its block."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager

from totemd_lab.disasters.site import DisasterSite, address_of
from totemd_lab.places import Bridge

Incident = AbstractContextManager[None]
AS_NOBODY = "setpriv --reuid=65534 --regid=65534 --clear-groups"


@contextmanager
def _typed(site: DisasterSite, names: list[str], fault: str, repair: str) -> Iterator[None]:
    for name in names:
        site.shell(name, f"set -e; {fault}")
    yield
    for name in names:
        site.shell(name, f"set -e; {repair}")


def _with_drop_in(site: DisasterSite, names: list[str], unit: str, text: str, then: str) -> Incident:
    path, then = f"/etc/systemd/system/{unit}.service.d/incident.conf", f"systemctl daemon-reload; {then}"
    return _typed(site, names, f"printf '{text}\\n' | install -Dm644 /dev/stdin {path}; {then}", f"rm {path}; {then}")


def _with_options(site: DisasterSite, name: str, unit: str, options: str) -> Incident:
    restart = f"systemctl reset-failed; systemctl restart --no-block {unit}"
    return _with_drop_in(site, [name], unit, f'[Service]\nEnvironment="OPTIONS={options}"', restart)


@contextmanager
def swapped_interfaces(site: DisasterSite) -> Iterator[None]:
    """https://github.com/corosync/corosync/issues/750"""
    second = {name: f"198.18.1.{name[1:]}" for name in site.members}

    def assign(*addresses: str) -> str:
        adds = (f"ip address add {address}/24 dev eth{index}" for index, address in enumerate(addresses))
        return "ip -4 address flush eth0; ip -4 address flush eth1; " + "; ".join(adds)

    with closing(Bridge("eth1")) as switch:
        for name, address in second.items():
            switch.attach(site.node(name), f"{address}/24")
        site.shell("n1", "totemctl cluster link add " + " ".join(map("=".join, second.items())))
        with _typed(site, ["n2"], assign(second["n2"], address_of(2)), assign(address_of(2), second["n2"])):
            yield
        site.wait_for_member("n2", site.members)
        site.shell("n1", "totemctl cluster link remove 1")


@contextmanager
def recreated_interface(site: DisasterSite) -> Iterator[None]:
    """https://github.com/acassen/keepalived/issues/1847"""
    node = site.node(site.owners()[0])
    mac = node.must("ip", "-brief", "link", "show", "eth0").split()[2]
    node.must("ip", "link", "delete", "eth0")
    node.port = site.bridge.attach(node, f"{node.address}/24", mac)
    yield


@contextmanager
def restarted_network(site: DisasterSite) -> Iterator[None]:
    """https://github.com/acassen/keepalived/issues/2564"""
    for name in sorted(site.members, key=site.owners().count)[-2:]:
        site.shell(name, "ip link set eth0 down; ip address flush eth0; sleep 2")
        site.shell(name, f"ip address add {site.node(name).address}/24 dev eth0; ip link set eth0 up; sleep 3")
    yield


@contextmanager
def ignored_arp(site: DisasterSite) -> Iterator[None]:
    """https://github.com/acassen/keepalived/issues/2282"""
    setting = "sysctl net.ipv4.conf.eth0.arp_ignore"
    with _typed(site, ["n2"], f"{setting}=8", f"{setting}=0"):
        for name in site.members:
            site.shell(name, "ip neighbour flush all")
        yield


def unwritable_log(site: DisasterSite) -> Incident:
    """https://github.com/corosync/corosync/issues/145"""
    path, restart = "/var/log/totemd/cluster.log", "systemctl restart --no-block totemd"
    for setting in (f"logfile {path}", "to_logfile yes"):
        site.shell("n1", f"totemctl cluster config set logging.{setting}")
    return _typed(site, ["n2"], f"touch {path}; chmod 0 {path}; {restart}", f"rm {path}; {restart}")


def unwritable_shared_memory(site: DisasterSite) -> Incident:
    """https://github.com/quantum/esos/issues/72"""
    return _typed(site, ["n2"], "chmod 755 /dev/shm", "chmod 1777 /dev/shm")


def refused_monitor(site: DisasterSite) -> Incident:
    """https://github.com/corosync/corosync/issues/637"""
    poll = f"for _ in $(seq 60); do {AS_NOBODY} corosync-quorumtool; sleep 5; done"
    return _typed(site, ["n2"], f"systemd-run --unit monitor sh -c '{poll}'", "systemctl stop monitor")


def mismatched_key(site: DisasterSite) -> Incident:
    """https://cr0x.net/fr/proxmox-certificat-ssl-restauration-rapide"""
    create = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=n2 -days 90"
    for name in ("old", "new"):
        site.shell("n2", f"cd /etc; {create} -keyout {name}.key -out {name}.crt && chmod 644 {name}.key")
    site.shell("n2", "systemctl enable totemd-web")
    return _with_options(site, "n2", "totemd-web", "--certificate /etc/new.crt --key /etc/old.key")


def moved_witness_port(site: DisasterSite) -> Incident:
    """https://github.com/ClusterLabs/crmsh/issues/2092"""
    return _with_options(site, site.witness, "totemd-witness", "--port 5402")


@contextmanager
def failed_dependency(site: DisasterSite) -> Iterator[None]:
    """Red Hat's High Availability Add-On Reference, 9.7: a dependency that the cluster does not manage."""
    for name in site.members:
        site.node(name).write("/etc/systemd/system/vault.service", "[Service]\nType=oneshot\nExecStart=false\n")
    with _with_drop_in(site, site.members, "app", "[Unit]\nRequires=vault.service\nAfter=vault.service", "true"):
        print(site.shell("n1", "totemctl service restart app --no-wait"))
        yield
    site.shell("n1", "totemctl service start app", check=False)
