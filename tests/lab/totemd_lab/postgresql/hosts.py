"""Two booted servers and a witness with the Debian packages of totemd, Patroni and PostgreSQL, and their clients."""

import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

from totemd_lab.booted import NAMES, ROOT, BootedCluster, Image
from totemd_lab.console import Step, steps
from totemd_lab.judges.holders import simultaneous
from totemd_lab.judges.writes import lost_writes, read_reports
from totemd_lab.places import Machine, run
from totemd_lab.witnessed.hosts import NODES, WITNESS, other

PAGE = ROOT / "docs/postgresql.md"
PORT = 5432
FLOATING = "192.0.2.10"
FAILURE_TIMEOUT_S = 3

# Packages need the vendor's unit directory, which must first lose what belongs to the real host.
_PREPARE = f"""\
if [ ! -e /etc/lab-prepared ]; then
    rm -rf /lib/systemd/system/* /lib/systemd/system-generators/* /usr/sbin/policy-rc.d
    rm -rf /usr/local/lib/systemd /usr/local/sbin/totem* /etc/tmpfiles.d/*
    echo "127.0.0.1 localhost {" ".join(NAMES)}" >/etc/hosts
    : >/etc/resolv.conf
    touch /etc/lab-prepared
fi
rm /lab/bin/totem*
mkdir -p /run/lock
ln -s /proc/self/fd /dev/fd
ip address add 192.0.2.$NODEID/24 dev eth0
SYSTEMD_UNIT_PATH=/run/systemd/transient:/etc/systemd/system:/run/systemd/system:/run/systemd/generator
SYSTEMD_UNIT_PATH=$SYSTEMD_UNIT_PATH:/lab/units:/lib/systemd/system
SYSTEMD_GENERATOR_PATH=/lib/systemd/system-generators
systemd-tmpfiles --create --prefix=/run || true
"""
# The hosts inherit what the real host has installed, and need a first installation.
_INSTALL = """\
cd /lab/out/patroni
cp totemd-patroni_*.deb /
for file in *.deb; do
    dpkg-deb --field "$file"
    printf 'Filename: ./%s\\nSize: %s\\nSHA256: %.64s\\n\\n' "$file" "$(stat -c %s "$file")" "$(sha256sum "$file")"
done >Packages
rm -rf /etc/apt/sources.list.d/* /etc/apt/apt.conf.d/* /var/lib/apt/lists/*
echo 'deb [trusted=yes] file:/lab/out/patroni ./' >/etc/apt/sources.list
echo 'APT::Get::Assume-Yes "true";' >/etc/apt/apt.conf
apt-get update -qq
dpkg-query -Wf '${Package}\\n' | grep -Ex 'postgresql(-common)?|patroni|etcd-server|python3-msgpack' |
    xargs -r apt-get purge
apt-get install totemd
"""
_UNATTENDED = "set -e; export DEBIAN_FRONTEND=noninteractive; "
_CLIENT = """\
[Service]
ExecStart=/usr/bin/python3 -BP /lab/source/tests/lab/totemd_lab/postgresql/client.py {host} %i
[Install]
WantedBy=multi-user.target
"""


def build_packages(stack: ExitStack) -> Path:
    """Run `make deb` without compiling, and return a directory with the packages, which `stack` removes."""
    directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-debs-"))
    run(Machine(), ["env", "COMPILE=0", f"OUTPUT={directory}", str(ROOT / "packaging/deb/build")], timeout_s=600)
    return Path(directory)


class Database(BootedCluster):
    """A cluster of two nodes and a witness, on which the page can be typed. `stack` removes it."""

    def __init__(self, stack: ExitStack, packages: Path) -> None:
        units = {name: Path("/lib/systemd/system", name).read_text() for name in ("dbus.service", "dbus.socket")}
        units["multi-user.target.d/dbus.conf"] = "[Unit]\nWants=dbus.service\n"
        units["local@.service"] = _CLIENT.format(host="127.0.0.1")
        units["remote@.service"] = _CLIENT.format(host=FLOATING)
        super().__init__(NAMES, units, image=Image(prepare=_PREPARE))
        stack.enter_context(self)
        for host in self.nodes:
            host.add_fuse()
            host.provide("patroni")
            if host.name == NODES[0]:
                # The other server's Patroni then gets the msgpack of totemd's package, as plain Python.
                host.provide("python", only="python3-msgpack")
                shutil.copytree(host.out / "python", host.out / "patroni", dirs_exist_ok=True)
            shutil.copytree(packages, host.out / "patroni", dirs_exist_ok=True)
            self.slowly(host.name, _INSTALL)
        self.create_cluster(NODES, FAILURE_TIMEOUT_S)
        self.add_witness(WITNESS, via="hake")

    def slowly(self, name: str, script: str) -> str:
        """Like `shell`, for commands that can take minutes on a busy machine."""
        return self.shell(name, _UNATTENDED + script, timeout_s=300)

    def follow(self, *commands: Step) -> str:
        """Type commands of the page, and return the last output."""
        return self.type([replace(step, command=_UNATTENDED + step.command) for step in commands], Step.begins, 300)[-1]

    def start_database(self) -> None:
        """Type the page up to the list of members, and start a client on each server."""
        *starting, listing = steps(PAGE, "Start Patroni")
        self.follow(*steps(PAGE, "Install"), *starting)
        self.wait("the list is complete", lambda: "Sync Standby" in self.follow(listing), 120)
        password = self.shell("hake", "totemctl files get /private/patroni-password")
        for host in self.nodes:
            (host.out / "password").write_text(password)
        self.start_clients(PORT)

    def start_clients(self, port: int) -> None:
        """Create the clients' table in the database at `port`, and start one on each server."""
        self.sql(self.wait_for_standby(port), port, "CREATE TABLE written (name text)")
        for node in NODES:
            self.shell(node, f"systemctl enable --now local@{port}")

    def add_address(self) -> None:
        """Type the section on the floating address, and start a client of it on the witness."""
        self.follow(*steps(PAGE, "Add the address"))
        self.slowly(WITNESS, f"apt-get install python3-psycopg2; systemctl enable --now remote@{PORT}")

    def sql(self, node: str, port: int, statement: str) -> str:
        return self.shell(node, f"runuser -u postgres -- env --chdir=/ psql -p {port} -Atc '{statement}'")

    def has_role(self, node: str, role: str, port: int = PORT) -> bool:
        """Ask a server's Patroni whether it has a role, such as "primary"."""
        url = f"http://127.0.0.1:{8008 + port - PORT}/{role}"
        command = self.node(node).command(["curl", "-sf", "--noproxy", "*", "--max-time", "3", url])
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    def wait_for_standby(self, port: int = PORT) -> str:
        """Wait until the database at `port` has a primary and a synchronous standby. Return the primary."""
        primaries: list[str] = []

        def is_complete() -> bool:
            primaries[:] = [
                node
                for node in NODES
                if self.has_role(node, "primary", port)
                and self.has_role(other(node), "synchronous", port)
                and "sync" in self.sql(node, port, "SELECT sync_state FROM pg_stat_replication").split()
            ]
            time.sleep(0.5)
            return bool(primaries)

        self.wait("there is a synchronous standby", is_complete, 180)
        return primaries[0]

    def wait_for_ring(self) -> None:
        """Wait until either node could continue alone."""
        for node in NODES:
            self.node(node).wait_active("totemd.service")
        self.wait("both nodes are in the ring", lambda: min([self.readmit(other(one), one) for one in NODES]) == 2, 90)
        for node in NODES:
            self.wait_for_witness(node)

    def observed(self, name: str, kind: str, since: float = 0.0, port: int = PORT) -> list[list[Any]]:
        """Return the reports of a host's client after the time `since`."""
        return read_reports(self.node(name).out / f"{kind}-{port}", since)

    def wait_for_write(self, name: str, since: float, port: int = PORT) -> float:
        """Wait for a transaction of a host's client after the time `since`, and return the seconds until it."""
        self.wait(f"the client on {name} writes", lambda: self.observed(name, "write", since, port), 120)
        return float(self.observed(name, "write", since, port)[0][0] - since)

    def violations(self, port: int = PORT) -> Iterator[str]:
        """Yield each safety violation since the clients started."""
        primary = self.wait_for_standby(port)
        acknowledged = [row[1] for name in NAMES for row in self.observed(name, "write", port=port)]
        stored = self.sql(primary, port, "SELECT name FROM written").split()
        yield from lost_writes(primary, acknowledged, stored)
        for node in NODES:
            for period in simultaneous(*(self.observed(each, "role", port=port) for each in (node, other(node)))):
                yield f"{other(node)} was a primary while {node} was, {period}"
