"""Debian's Samba and PostgreSQL with their data on the shared disk, and their own clients on another host."""

import shutil
import subprocess
import tempfile
from abc import ABC, abstractmethod
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

from totemd_lab.booted import ROOT, BootedCluster, BootedNode
from totemd_lab.booted.shared_disk import DEVICE
from totemd_lab.failover.debian import IPV4
from totemd_lab.places import Machine, Namespace, run

DATA = "/srv/data"
ADDRESS = IPV4.format(40)


class Server(ABC):
    """A server that is installed on all hosts, and runs on none."""

    name: str
    """Also the set of tests/lab/fetch-debs."""
    unit: str
    """The unit that the user names."""
    worker: str
    user = ""
    """The worker's user, unless that is root."""
    stop_command = ""
    """The worker's ExecStop=."""
    is_clean = "true"
    """A shell command that succeeds if the stopped server's data needs no recovery."""
    _client_packages: str
    """The packages that are unpacked outside the hosts, for the client."""

    def __init__(self, stack: ExitStack, cluster: BootedCluster) -> None:
        run(Machine(), [str(ROOT / "tests/lab/fetch-debs"), self.name], timeout_s=200)
        self._files = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-client-")))
        for pattern in self._client_packages.split():
            for package in (ROOT / "build/debs" / self.name).glob(pattern):
                run(Machine(), ["dpkg-deb", "--extract", str(package), str(self._files)])
        self._libraries = ":".join(f"{path}:{path}/samba" for path in self._files.glob("usr/lib/*-linux-*"))
        self._client = stack.enter_context(closing(Namespace(mounts=())))
        cluster.bridge.attach(self._client, f"{IPV4.format(99)}/24")
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._install, cluster.nodes))

    def _run_client(self, *argv: str, text_in: str = "") -> subprocess.CompletedProcess[str]:
        prefix = ["timeout", "--signal=KILL", "3", "env", f"LD_LIBRARY_PATH={self._libraries}"]
        return run(self._client, [*prefix, *argv], text_in=text_in, check=False)

    @abstractmethod
    def _install(self, node: BootedNode) -> None: ...

    @abstractmethod
    def write(self, key: str) -> subprocess.CompletedProcess[str]:
        """Store a key through the floating address. Status 0 is the acknowledgement."""

    @abstractmethod
    def stored(self, owner: BootedNode) -> list[str]:
        """Return the keys that the running server has."""


_SMB_CONF = f"""\
[global]
server role = standalone server
map to guest = bad user
load printers = no
[data]
path = {DATA}
read only = no
guest ok = yes
force user = root
# smbclient asks for no flush.
sync always = yes
"""


class Samba(Server):
    name, unit, worker = "samba", "smbd.service", "smbd.service"
    _client_packages = "lib* samba* smbclient_*"

    def _install(self, node: BootedNode) -> None:
        # Several times as fast as dpkg, whose scripts add nothing that smbd needs.
        copy = 'tar -c -C "$0" etc lib usr var | tar -x --keep-directory-symlink -C "$1"'
        run(Machine(), ["sh", "-ec", copy, str(self._files), str(node.path("/"))])
        node.write("/etc/samba/smb.conf", _SMB_CONF)
        node.must("mkdir", "-p", "/run/samba")

    def write(self, key: str) -> subprocess.CompletedProcess[str]:
        directories = ("lock directory", "state directory", "cache directory", "private dir")
        options = ["--configfile=/dev/null", "--no-pass", *(f"--option={name}={self._files}" for name in directories)]
        argv = [f"{self._files}/usr/bin/smbclient", *options, f"//{ADDRESS}/data", "-c", f"put - {key}.key"]
        return self._run_client(*argv, text_in=key)

    def stored(self, owner: BootedNode) -> list[str]:
        return [file.stem for file in owner.path(DATA).glob("*.key") if file.read_bytes() == file.stem.encode()]


_CREATE_DATABASE = f"""\
mount --mkdir {DEVICE} {DATA}
pg_createcluster $0 main -d {DATA}/db -p 5432 --locale C -o 'listen_addresses=*' -o ssl=off -o max_wal_size=64MB
echo 'host all all samenet trust' >>/etc/postgresql/$0/main/pg_hba.conf
echo 'create table keys (key text)' |
    runuser -u postgres -- /usr/lib/postgresql/$0/bin/postgres --single -D /etc/postgresql/$0/main postgres
umount {DATA}
tar -cf /lab/out/etc.tar /etc/postgresql
"""


class PostgreSQL(Server):
    name, unit = "postgresql", "postgresql.service"
    user = "postgres"
    stop_command = "pg_ctlcluster --skip-systemctl-redirect -m fast %i stop"
    _client_packages = "libpq5_* postgresql-client-[0-9]*"

    def __init__(self, stack: ExitStack, cluster: BootedCluster) -> None:
        super().__init__(stack, cluster)
        (version,) = (path.name for path in self._files.glob("usr/lib/postgresql/*"))
        self.worker, self._programs = f"postgresql@{version}-main.service", f"/usr/lib/postgresql/{version}/bin"
        self.is_clean = f"LC_ALL=C {self._programs}/pg_controldata {DATA}/db | grep -q 'state: *shut down$'"
        first, *rest = cluster.nodes
        first.must("sh", "-ec", _CREATE_DATABASE, version)
        for node in rest:
            shutil.copy(first.out / "etc.tar", node.out)
            node.must("tar", "-C", "/", "-xf", "/lab/out/etc.tar")

    def _install(self, node: BootedNode) -> None:
        node.must(*node.script("install /dev/fd/0 /usr/sbin/policy-rc.d", "#!/bin/sh\nexit 101\n"))
        node.install(self.name, upgrade=False)
        # The hosts inherit an installed package without its units.
        node.install(self.name, "postgresql-(client-)?common")
        node.must("sh", "-c", "rm -rf /etc/postgresql/*")

    def write(self, key: str) -> subprocess.CompletedProcess[str]:
        psql = f"{self._files}{self._programs}/psql"
        return self._run_client(psql, "-X", "-h", ADDRESS, "-U", "postgres", "-c", f"insert into keys values ('{key}')")

    def stored(self, owner: BootedNode) -> list[str]:
        return owner.must(f"{self._programs}/psql", "-XAt", "-h", ADDRESS, "-U", "postgres", "-c", "table keys").split()


SERVERS: dict[str, type[Samba | PostgreSQL]] = {"samba": Samba, "postgresql": PostgreSQL}
