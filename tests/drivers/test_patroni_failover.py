"""Real Patronis with PostgreSQL on loopback. Each failover is also run on Patroni's driver for etcd."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from contextlib import ExitStack, closing, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import psutil
import psycopg2
import pytest

from totemd.client import open_files
from totemd.testing import Cluster
from totemd_lab.network.reservations import reserve_port
from totemd_lab.waiting import wait_until

ROOT = Path(__file__).parents[2]
USER = "nobody"
RETRY_S = 9
TTL_S = 20

pytestmark = [pytest.mark.root, pytest.mark.realtime, pytest.mark.long, pytest.mark.timeout(400)]


class Server:
    """A Patroni with its PostgreSQL, neither of which runs as root."""

    def __init__(self, stack, python, binaries, config):
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-pg-")))
        shutil.chown(self.home, USER)
        self.data, self.port, self.api = self.home / "data", reserve_port(), f"127.0.0.1:{reserve_port()}"
        self.command = [*python, "-m", "patroni", "config.yml"]
        self.environment = {"HOME": str(self.home), "PATH": os.defpath}
        timing = {"ttl": TTL_S, "loop_wait": 1, "retry_timeout": RETRY_S}
        config["bootstrap"] = {"dcs": timing | {"synchronous_mode": True}, "initdb": ["no-sync"]}
        config["restapi"] = {"listen": self.api, "connect_address": self.api}
        config["watchdog"] = {"mode": "off"}
        config["postgresql"] = {
            "listen": f"127.0.0.1:{self.port}",
            "connect_address": f"127.0.0.1:{self.port}",
            "bin_dir": str(binaries),
            "data_dir": str(self.data),
            "basebackup": ["no-sync", {"checkpoint": "fast"}],
            "parameters": {"unix_socket_directories": str(self.home), "fsync": "off"},
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            "pg_hba": ["host all,replication all 127.0.0.1/32 trust"],
        }
        (self.home / "config.yml").write_text(json.dumps(config))
        self.start()
        stack.callback(self.crash)

    def start(self):
        self.patroni = subprocess.Popen(self.command, env=self.environment, cwd=self.home, user=USER)

    def kill_patroni(self):
        self.patroni.kill()
        self.patroni.wait()

    def crash(self):
        self.kill_patroni()
        with suppress(FileNotFoundError, psutil.NoSuchProcess):
            postmaster = psutil.Process(int((self.data / "postmaster.pid").read_text().split()[0]))
            postmaster.send_signal(signal.SIGQUIT)
            assert wait_until(lambda: postmaster.status() == psutil.STATUS_ZOMBIE, 30)

    def ask(self, query):
        """Return the first value of the result, or None if the server is down."""
        address = f"host=127.0.0.1 port={self.port} user=postgres"
        with suppress(psycopg2.OperationalError), closing(psycopg2.connect(address)) as link:
            link.autocommit = True
            cursor = link.cursor()
            cursor.execute(query)
            return cursor.fetchone()[0]
        return None

    def has_role(self, role):
        with suppress(OSError), closing(HTTPConnection(self.api, timeout=5)) as link:
            link.request("GET", f"/{role}")
            return link.getresponse().status == 200
        return False


@pytest.fixture
def cluster():
    with Cluster(2, witness=True, failure_timeout_s=3) as running:
        for node in running.nodes:
            for directory in node.files_socket.parents[:3]:
                directory.chmod(0o711)
        with open_files(running.nodes[0].files_socket) as files:
            files.change([{"do": "directory", "path": "/service"}, {"do": "rights", "path": "/service", "owner": USER}])
        yield running


@pytest.fixture
def servers(request, debian, installed, version, store):
    """A primary with one committed row, and its synchronous standby."""
    if store == "etcd":
        sections = [request.getfixturevalue("etcd")] * 2
    else:
        sections = [{"totemd": {"socket": str(node.files_socket)}} for node in request.getfixturevalue("cluster").nodes]
    (binaries,) = debian.glob("usr/lib/postgresql/*/bin")
    for client in Path("/", binaries.relative_to(debian)).glob("*"):
        if not (binaries / client.name).exists():
            (binaries / client.name).symlink_to(client)
    scope, started = uuid.uuid4().hex, []
    with ExitStack() as stack:
        for name, role, section in zip(("db-a", "db-b"), ("primary", "synchronous"), sections, strict=True):
            started.append(Server(stack, installed[version], binaries, {"name": name, "scope": scope} | section))
            assert wait_until(partial(started[-1].has_role, role), 90, 0.5)
        assert started[0].ask("CREATE TABLE written AS SELECT 1; SELECT true")
        yield started


def lose_data(primary, store):
    primary.crash()
    shutil.rmtree(primary.data)
    primary.start()


def lose_control_file(primary, store):
    primary.crash()
    (primary.data / "global/pg_control").unlink()
    primary.start()


def crash_after_a_restart_of_patroni(primary, store):
    primary.kill_patroni()
    primary.start()
    settings = set()

    def is_back():
        answers = primary.has_role("liveness")
        settings.add(primary.ask("SHOW synchronous_standby_names"))
        return answers

    assert wait_until(is_back, 60, 0.1)
    primary.crash()
    # On etcd, Patroni 3.0.2 now confirms commits that the standby lacks.
    assert store == "etcd" or settings == {'"db-b"'}


@pytest.mark.parametrize("store", ["etcd", "totemd"])
@pytest.mark.parametrize("version", ["debian", "pypi"])
@pytest.mark.parametrize("fault", [lose_data, lose_control_file, crash_after_a_restart_of_patroni])
def test_the_standby_is_promoted(servers, store, fault):
    primary, standby = servers
    fault(primary, store)
    assert wait_until(lambda: standby.has_role("primary"), TTL_S + 5, 0.5)
    assert standby.ask("SELECT count(*) FROM written") == 1


@pytest.mark.parametrize(("version", "store"), [("debian", "totemd"), ("pypi", "totemd")])
def test_a_snapshot_of_the_standby_does_not_demote_the_primary(cluster, servers):
    (primary, standby), node = servers, cluster.nodes[1]
    hook = (ROOT / "docs/snapshots.md").read_text().split("```sh\n")[1].split("```")[0]
    environment = os.environ | node.environment | {"PATH": f"{Path(sys.executable).parent}:{os.defpath}"}
    started_at = primary.ask("SELECT pg_postmaster_start_time()")
    subprocess.run(["sh", "-ec", hook, "hook", "freeze"], env=environment, check=True, timeout=60)
    standby.patroni.send_signal(signal.SIGSTOP)
    node.pause()
    time.sleep(25)
    assert primary.ask("SELECT pg_is_in_recovery()") is False
    node.resume()
    standby.patroni.send_signal(signal.SIGCONT)
    subprocess.run(["sh", "-c", hook, "hook", "thaw"], env=environment, check=True, timeout=60)
    cluster.wait()
    assert wait_until(lambda: standby.has_role("synchronous"), 60, 0.5)
    assert primary.ask("SELECT pg_postmaster_start_time()") == started_at
