"""totemd's units in docs/containers.md, typed on booted hosts with systemd-nspawn and podman; then faults."""

import re
from contextlib import ExitStack
from dataclasses import replace

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, ROOT, WORK_TREE, others
from totemd_lab.booted.supervisors import install_podman
from totemd_lab.console import steps
from totemd_lab.failover.debian import DebianServers
from totemd_lab.judges.holders import Programs
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.debian13]

URLS = {"web": "http://192.0.2.10:8080/", "app": "http://192.0.2.11:8081/"}
UNITS = {"web": "ha-nspawn@web.service", "app": "ha-podman@app.service"}
SERVERS = {"web": r"^\S+ \S+ /bin/httpd -f -p 8080 ", "app": r"^\S+ \S+ /bin/httpd -f -p 80 "}
ROOT_FS = "--directory=/var/lib/machines/web"

EXAMPLES = "mkdir -p /usr/share/totemd/examples && cp -r /lab/source/examples/containers /usr/share/totemd/examples"


class Containers(DebianServers):
    def __init__(self, stack):
        super().__init__(stack, WORK_TREE, ["networkd"] * 3)
        for number, node in enumerate(NAMES, 1):
            subnet = f"[Network]\nAddress=192.0.2.{number}/24\n"
            self.node(node).write("/etc/systemd/network/eth0.network.d/subnet.conf", subnet)
            self.shell(node, f"ip address add 192.0.2.{number}/24 dev eth0")
            install_podman(self.node(node))
            self.shell(node, EXAMPLES)
        self.shell("hake", "totemctl files wait")
        self.judge, self.first_judged = Programs(stack, SERVERS), 0

    def hosts_of(self, service):
        return [host for host, _ in self.judge.now(service)]

    def doubled(self):
        return self.judge.doubled(self.first_judged)

    def ctl(self, command, *, node="hake", check=True):
        return self.shell(node, f"totemctl {command}", check=check)

    def define(self, file, *lines):
        self.shell("hake", f"totemctl files put /guests/{file}", "\n".join(lines))

    def gather(self, node):
        for service in URLS:
            before = set(self.hosts_of(service)) - {node}
            self.ctl(f"service move {service} {node}")
            assert all(self.node(old).property(UNITS[service], "Result") == "success" for old in before)
            assert self.hosts_of(service) == [node]

    def wait_until_served(self, *, client, not_by=""):
        """Wait until each container has one copy, and `client` gets that copy's page."""

        def is_served(service):
            page = self.shell(client, f"curl -s -m 1 {URLS[service]}", check=False)
            hosts = self.hosts_of(service)
            return len(hosts) == 1 and hosts != [not_by] and page == f"hello from {hosts[0]}\n"

        self.wait("the containers answer", lambda: all(map(is_served, URLS)), 90)
        assert not self.doubled()

    def leftovers(self, node):
        links = "ls /run/netns 2>/dev/null; ip -o link show type veth | grep -v eth0@"
        return self.shell(node, f"podman ps --all --external --quiet; {links}", check=False)


@pytest.fixture(scope="module")
def typed(request):
    """The cluster after the page's last command."""
    require(request.node)
    with ExitStack() as stack:
        cluster = Containers(stack)
        pages = []
        for step in steps(ROOT / "docs/containers.md", "With totemd's units"):
            # The hosts have no mirror, and already have the packages.
            outputs = cluster.type([replace(step, command=step.command.replace("apt install", "dpkg --status"))])
            pages += re.findall(r"hello from (\w+)", "".join(outputs))
        assert pages == ["hake", "ling", "hake", "tope"]
        yield cluster


@pytest.fixture
def cluster(typed):
    yield typed
    assert not typed.doubled()


def test_the_page_leaves_one_copy_of_each_container_and_no_open_warning(cluster):
    assert (cluster.hosts_of("web"), cluster.hosts_of("app")) == (["ling"], ["tope"])
    assert cluster.leftovers("hake") == ""
    for service in URLS:
        assert "To accept a warning" not in cluster.ctl(f"service status {service}")


def test_a_standby_does_not_start_a_container_by_hand(cluster):
    cluster.gather("ling")
    cluster.shell("hake", f"systemctl start {' '.join(UNITS.values())}")
    assert {cluster.node("hake").property(unit, "ActiveState") for unit in UNITS.values()} == {"inactive"}
    cluster.define("idle.nspawn", ROOT_FS, "/bin/sleep 100")
    assert cluster.node("hake").systemctl("start", "ha-nspawn@idle")[0]
    cluster.wait("the log says why", lambda: "only the cluster starts this unit" in cluster.node("hake").journal())


def test_containers_outlast_a_restart_of_the_shared_files(cluster):
    cluster.gather("ling")
    before = [*map(cluster.judge.now, URLS)]
    cluster.shell("ling", "systemctl restart totemd-files-mount totemd-files && totemctl files wait")
    cluster.wait_until_served(client="hake")
    assert [*map(cluster.judge.now, URLS)] == before


def test_drain(cluster):
    cluster.gather("ling")
    cluster.ctl("node drain ling")
    cluster.wait_until_served(client="hake", not_by="ling")
    assert cluster.leftovers("ling") == ""
    cluster.ctl("node undrain ling")


@pytest.mark.parametrize("fault", ["cut_off", "powered_off"])
def test_the_owner_fails_and_later_runs_the_containers_again(cluster, fault):
    cluster.gather("ling")
    with getattr(faults, fault)(cluster, cluster.node("ling")):
        cluster.wait_until_served(client="hake", not_by="ling")
        if fault == "cut_off":
            cluster.wait("nothing is left", lambda: cluster.leftovers("ling") == "")
    cluster.wait_for_runner("ling")
    cluster.gather("ling")
    cluster.wait_until_served(client="hake")


def test_containers_are_killed_while_systemd_hangs(cluster):
    cluster.gather("tope")
    with faults.init_frozen(cluster.node("tope")), faults.cut_off(cluster, cluster.node("tope")):
        cluster.wait_until_served(client="hake", not_by="tope")
    cluster.wait_for_runner("tope")
    cluster.wait("nothing is left", lambda: cluster.leftovers("tope") == "")
    cluster.gather("tope")
    cluster.wait_until_served(client="hake")


def test_a_restart_behind_the_units_back_leaves_no_container_outside_it(cluster):
    cluster.gather("hake")
    before = cluster.node("hake").property(UNITS["app"], "InvocationID")
    scope = "systemd-run --wait --quiet --property=KillMode=none"
    cluster.shell("hake", f"{scope} podman restart ha-app", check=False)
    cluster.wait("the unit restarts", lambda: cluster.node("hake").property(UNITS["app"], "InvocationID") != before)
    cluster.wait_until_served(client="ling")
    cluster.ctl("service stop app")
    assert cluster.hosts_of("app") == []
    cluster.ctl("service start app")


TRAP = (
    """/bin/sh -c 'trap "" HUP; trap "sleep 1; echo down >>/out/log; exit" TERM; echo up >>/out/log; sleep 99 & wait'"""
)
GUEST_UNITS = {
    "default.target": "[Unit]\nWants=log.service\n",
    "log.service": "[Unit]\nDefaultDependencies=no\nConflicts=halt.target\nBefore=halt.target\n[Service]\n"
    "Type=oneshot\nRemainAfterExit=yes\nExecStart=sh -c 'echo up >>/out/log'\n"
    "ExecStop=sh -c 'sleep 1; echo down >>/out/log'\n",
    "halt.target": "[Unit]\nDefaultDependencies=no\nWants=exit.service\n",
    "exit.service": "[Unit]\nDefaultDependencies=no\nAfter=log.service\nSuccessAction=exit-force\n"
    "[Service]\nType=oneshot\nExecStart=true\n",
}
BOOTED = ["--directory=/", "--volatile=yes", "--boot", "--private-network", "--bind-ro=/srv/units:/etc/systemd/system"]


@pytest.mark.parametrize(
    ("name", "kind", "lines"),
    [
        ("program", "nspawn", [ROOT_FS, "--read-only", "--bind=/srv/out:/out", TRAP]),
        ("second", "nspawn", [ROOT_FS, "--as-pid2", "--bind=/srv/out:/out", TRAP]),
        ("system", "nspawn", [*BOOTED, "--bind=/srv/out:/out"]),
        ("image", "podman", ["--network=host", "--volume=/srv/out:/out", f"localhost/app {TRAP}"]),
    ],
)
def test_a_move_shuts_the_container_down_cleanly(cluster, name, kind, lines):
    for node in NAMES:
        cluster.node(node).write("/srv/out/log", "")
        cluster.shell(
            node, "mkdir -p /srv/guest && cp -a /var/lib/machines/web/. /srv/guest && mkdir -p /srv/guest/out"
        )
        for unit, text in GUEST_UNITS.items():
            cluster.node(node).write(f"/srv/units/{unit}", text)
    cluster.define(f"{name}.{kind}", *("--directory=/srv/guest" if line == ROOT_FS else line for line in lines))
    cluster.ctl(f"service add {name} --unit ha-{kind}@{name}.service --prefer hake")
    cluster.wait("it is up", lambda: cluster.node("hake").path("/srv/out/log").read_text() == "up\n")
    cluster.ctl(f"service move {name} ling")
    assert cluster.node("hake").path("/srv/out/log").read_text() == "up\ndown\n"
    cluster.wait("it is up again", lambda: cluster.node("ling").path("/srv/out/log").read_text() == "up\n")
    cluster.ctl(f"service remove {name}")


def test_a_killed_container_with_an_open_connection_loses_its_link(cluster):
    """The unsent data keeps the dead container's network namespace alive."""
    name, host = "a_long-name-for-a-link", cluster.node("hake")
    cluster.shell("hake", "ip link add br9 type bridge && ip address add 198.51.100.1/24 dev br9 && ip link set br9 up")
    cluster.shell("hake", "cp -a /var/lib/machines/web /srv/bridged")
    cluster.shell("hake", "systemd-run --unit=sink busybox nc -ll -p 9 -e sleep 1000")
    script = "ip address add 198.51.100.9/24 dev host0; ip link set host0 up; nc 198.51.100.1 9 </dev/zero"
    cluster.define(
        f"{name}.nspawn", "--directory=/srv/bridged", "--network-bridge=br9", "--as-pid2", f"/bin/sh -c '{script}'"
    )
    cluster.ctl(f"service add bridged --unit ha-nspawn@{name}.service --allow hake")
    cluster.wait("it is connected", lambda: "198.51.100.9" in cluster.shell("hake", "ss -Htn"))
    cluster.ctl("service maintenance on bridged")
    host.systemctl("kill", "--signal=KILL", f"ha-nspawn@{name}")
    cluster.wait("the link is gone", lambda: not cluster.shell("hake", "ip -o link show master br9"), 10)
    cluster.ctl("service maintenance off bridged")
    cluster.wait("it has a new link", lambda: cluster.shell("hake", "ip -o link show master br9"))
    cluster.ctl("service remove bridged")
    cluster.shell("hake", "systemctl stop sink; ip link delete br9")


def test_faulty_definitions_are_explained_and_the_advice_works(cluster):
    def add(kind):
        return cluster.ctl(f"service add bad --unit ha-{kind}@bad.service --allow hake", check=False)

    def follow(output):
        cluster.shell("hake", re.search(r"run: (totemctl [^);]*)", output)[1].replace("FILE", "/dev/stdin"), "--pod=x")

    output = add("podman")
    assert "nothing was changed" in output
    follow(output)
    assert "line 1: this use of --pod is not allowed" in add("podman")
    for path, change in (("/guests/bad.podman", "666"), ("/guests/bad.podman", "--owner nobody"), ("/guests", "775")):
        cluster.ctl(f"files chmod {change} {path}")
        output = add("podman")
        assert f"other users can change {path} " in output
        follow(output)
    cluster.ctl("files ln web.nspawn /guests/bad.nspawn")
    assert "must be a file, not a link" in add("nspawn")
    cluster.ctl("files rm /guests/bad.nspawn")
    for kind, lines, message in (
        ("podman", ["localhost/typo"], "image not known"),
        ("podman", ["--volme=/a:/b", "localhost/app"], "unknown flag: --volme"),
        ("nspawn", [ROOT_FS, "--bnd=/a", "--boot"], "unrecognized option '--bnd=/a'"),
        ("nspawn", ["--directory=/typo", "--boot"], "/typo"),
    ):
        cluster.define(f"bad.{kind}", *lines)
        assert message in add(kind)
        cluster.ctl("service remove bad")


def test_the_loss_of_a_running_containers_definition_is_a_warning(cluster):
    cluster.ctl("files mv /guests/web.nspawn /guests/web.old")
    cluster.wait("it is shown", lambda: "[missing:/guests/web.nspawn]" in cluster.ctl("service status web"))
    cluster.ctl("files mv /guests/web.old /guests/web.nspawn")
    cluster.wait("it is gone", lambda: "missing:" not in cluster.ctl("service status web"))


def test_the_judge_sees_a_second_copy(typed):
    assert not typed.doubled()
    (owner,) = typed.hosts_of("web")
    typed.shell(others(owner)[0], "systemd-run --unit=second chroot /var/lib/machines/web /bin/httpd -f -p 8080")
    typed.wait("the judge objects", lambda: typed.doubled() == {"web"})
    typed.shell(others(owner)[0], "systemctl stop second")
    typed.wait("the judge has seen the end", lambda: not typed.judge.doubled(-1))
    typed.first_judged = len(typed.judge.samples()) - 1
