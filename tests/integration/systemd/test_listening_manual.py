"""The commands and settings of docs/listening.md, on booted hosts with Debian's servers and podman."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from test_service_packages import install

from totemd_lab import faults
from totemd_lab.booted import ROOT, WORK_TREE, supervisors
from totemd_lab.console import steps
from totemd_lab.failover.debian import DebianServers
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900)]

PAGE = ROOT / "docs/listening.md"
IP, IP6, OWN_IP = "192.0.2.10", "2001:db8::10", "192.0.2.1"
ROWS = re.findall(r"^\| (.*) \| (.*) \| `(.*)` \| `(.*)` \|$", PAGE.read_text(), re.M)
FILES = {program: file.strip("`") for program, file, _, _ in ROWS}
LINES = {program: lines for program, _, *lines in ROWS}
"""By program, the line for all addresses and that for the floating address."""
UNITS = {
    "echo@.service": "[Service]\nExecStart=printenv REMOTE_ADDR\nStandardOutput=socket\n",
    "udp.service": "[Service]\nExecStart=sh /srv/udp\n",
}
SOCKET = "cat >/etc/systemd/system/echo.socket; systemctl daemon-reload"
DEFINITION = "totemctl files mkdir -p /guests; totemctl files put /guests/app.podman"
# By program: its unit, its port, and a command with its input that sets a line. A later line overrides an earlier one.
PROGRAMS = {
    "nginx": ("nginx.service", 80, f"cat >{FILES['nginx']}", "server {{ {} return 200; }}"),
    "Redis": ("redis-server.service", 6379, f"cat >>{FILES['Redis']}", "{}"),
    "PostgreSQL": ("postgresql.service", 5432, f"tee -a {FILES['PostgreSQL']}", "{}"),
    "MariaDB": ("mariadb.service", 3306, f"cat >>{FILES['MariaDB']}", "[mysqld]\n{}"),
    "a socket unit": ("echo.socket", 8080, SOCKET, "[Socket]\nAccept=yes\n{}"),
    "a container": ("ha-podman@app.service", 8081, DEFINITION, f"--init\n{{}}\n{supervisors.IMAGE} /bin/httpd -f"),
}
UDP_SERVER = """\
exec python3 -c 'from socket import *
server = socket(type=SOCK_DGRAM)
server.bind(("{}", 7000))
while True: server.sendto(*server.recvfrom(99))'
"""
DNS_QUERY = r"\0\1\1\0\0\1\0\0\0\0\0\0\11localhost\0\0\1\0\1"


class Site(DebianServers):
    def __init__(self, stack):
        super().__init__(stack, WORK_TREE, ["networkd"] * 3)
        with ThreadPoolExecutor() as threads:
            list(threads.map(self.equip, self.nodes))
        self.install_units(UNITS | {"nginx.service": Path("/lib/systemd/system/nginx.service").read_text()})
        self.shell("hake", "totemctl files wait")

    def equip(self, host):
        addresses = f"[Network]\nAddress=192.0.2.{host.nodeid}/24\n"
        host.write("/etc/systemd/network/eth0.network.d/subnet.conf", addresses)
        self.shell(host.name, f"ip address add 192.0.2.{host.nodeid}/24 dev eth0")
        if host.name != "hake":
            host.install("servers", only="redis|libjemalloc|liblzf")
            return
        install(self, "hake")
        self.shell("hake", "systemctl disable --now postgresql mariadb haproxy dnsmasq")
        supervisors.install_podman(host)
        supervisors.import_image(host, "podman")

    def configure(self, program, line):
        """Set a line on hake, and return the program's unit and port."""
        unit, port, command, text = PROGRAMS[program]
        self.shell("hake", command, text.format(line) + "\n")
        return unit, port

    @contextmanager
    def service(self, unit, options="", *, check=True):
        """Run a unit on hake with the floating address. Yield the output of `service add`."""
        try:
            command = f"totemctl service add it --unit {unit} --address {IP}/24 --allow hake {options}"
            yield self.shell("hake", command, check=check)
        finally:
            self.shell("hake", "totemctl service remove it", check=False)

    def accepts(self, ip, port):
        return self.node("tope").run("timeout", "3", "bash", "-c", f": </dev/tcp/{ip}/{port}")[0] == 0

    def replies(self, port, request):
        """Return whether a connected UDP socket gets a reply."""
        script = f"exec 3<>/dev/udp/{IP}/{port}; printf '{request}' >&3; head -c 1 <&3 >/dev/null"
        return self.node("tope").run("timeout", "2", "bash", "-c", script)[0] == 0

    def health(self):
        checks = json.loads(self.shell("tope", "totemctl health --json", check=False))["checks"]
        return [one for one in checks if one["id"] == "services" and one["result"] != "passed"]


@pytest.fixture(scope="module")
def site(request):
    require(request.node)
    with ExitStack() as stack:
        yield Site(stack)


def test_health_objects_to_redis_as_shipped(site):
    (sentence,) = re.findall(r"```\n(nothing listens .*)\n", PAGE.read_text())
    with site.service("redis-server.service"):
        site.wait("health objects", lambda: sentence in json.dumps(site.health()))
        assert not site.accepts(IP, 6379)


def test_the_example_serves_after_a_move_and_a_power_cut(site):
    installation, *example = steps(PAGE, "Example")
    assert installation.command == "apt install redis-server"
    site.type(example)
    with faults.powered_off(site, site.node("ling")):
        site.wait("hake takes over", lambda: site.node("hake").property("redis-server", "ActiveState") == "active")
        site.type(example[-1:])
    site.wait_for_runner("ling")
    site.shell("hake", "totemctl service remove cache")


@pytest.mark.parametrize("program", PROGRAMS)
def test_both_lines_of_a_program(site, program):
    everywhere, floating = LINES[program]
    unit, port = site.configure(program, floating)
    with site.service(unit) as added:
        assert "unfenced:" not in added, "a packaged server needs no fencing"
        site.wait("the floating address answers", lambda: site.accepts(IP, port))
        assert not site.accepts(OWN_IP, port)
        site.configure(program, everywhere)
        site.shell("hake", "totemctl service restart it")
        site.wait("both answer", lambda: site.accepts(OWN_IP, port) and site.accepts(IP, port))


def test_ipv6(site):
    unit, port = site.configure("nginx", f"listen [{IP6}]:80; listen [::]:81;")
    with site.service(unit, f"--address {IP6}/64"):
        site.wait("it answers", lambda: site.accepts(IP6, port) and site.accepts(IP6, 81))
        assert not site.accepts(IP, 81)


def test_the_source_of_udp_replies(site):
    site.node("hake").write("/srv/udp", UDP_SERVER.format(IP))
    with site.service("udp.service"):
        site.wait("it replies", lambda: site.replies(7000, "x"))
        site.node("hake").write("/srv/udp", UDP_SERVER.format("0.0.0.0"))
        site.shell("hake", "totemctl service restart it")
        site.wait("it listens", lambda: "0.0.0.0:7000" in site.shell("hake", "ss -uln"))
        assert not site.replies(7000, "x")
    with site.service("dnsmasq.service"):
        assert "0.0.0.0:53" in site.shell("hake", "ss -uln")
        site.wait("dnsmasq replies", lambda: site.replies(53, DNS_QUERY))


def test_the_source_of_connections(site):
    site.shell("tope", SOCKET + "; systemctl start echo.socket", "[Socket]\nAccept=yes\nListenStream=0.0.0.0:8090\n")
    with site.service(site.configure("nginx", "listen 80;")[0]):
        ask = "curl -s {} telnet://192.0.2.3:8090".format
        assert site.shell("hake", ask("")).strip() == OWN_IP
        assert site.shell("hake", ask(f"--interface {IP}")).strip() == IP


def test_a_bind_before_the_address_must_be_allowed(site):
    unit, port = site.configure("a socket unit", LINES["a socket unit"][1] + "\nFreeBind=yes")
    with site.service(unit, "--address-last"):
        site.wait("the socket answers", lambda: site.accepts(IP, port))

    unit, port = site.configure("nginx", f"{LINES['nginx'][1]} listen [{IP6}]:80;")
    options = f"--address {IP6}/64 --address-last"
    assert "Cannot assign requested address" in site.shell("hake", "! nginx -t")
    with site.service(unit, options, check=False) as output:
        assert "Cannot assign requested address" in output
    site.type(steps(PAGE, "A program that starts without the address"))
    with site.service(unit, options):
        site.wait("nginx answers", lambda: site.accepts(IP, port) and site.accepts(IP6, port))
