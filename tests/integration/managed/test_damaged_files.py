"""Each file of a node is damaged in turn. The node recovers by itself, or by the commands that `totemctl why` prints.

The test stands in for systemctl, and gives `join` the options that a host on loopback needs.
"""

import json
import os
import random
import shlex
import subprocess
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial

import pytest

from store_process import stores
from totemd.client import TotemdClientError, open_files
from totemd_lab import fork_server, waiting
from totemd_lab.disasters.advice import steps_in
from totemd_lab.machines import COMMAND_TIMEOUT_S, Machines, cluster_of, settled, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

NAMES = ("n1", "n2", "n3")
DAMAGE = {
    "empty": lambda data: b"",
    "truncated": lambda data: data[: len(data) // 2],
    "zeroed": lambda data: bytes(len(data)),
    "garbage": lambda data: random.Random(len(data)).randbytes(len(data) or 100),
}


class Cluster:
    """Three nodes with stores. n3 is the one whose files are damaged."""

    def __init__(self, stack, directory):
        self.hosts = cluster_of(stack.enter_context(closing(Machines(directory))), *NAMES)
        self.stores = stack.enter_context(stores([host.socket for host in self.hosts], directory))
        self.host, self.store = self.hosts[-1], self.stores[-1]
        self.store_state = directory / "f3" / "state"
        self.written = 0
        self.assert_healthy()

    def ctl(self, name, *words):
        host, store = self.hosts[NAMES.index(name)], self.stores[NAMES.index(name)]
        command = [host.python, "-m", "totemd.cli.ctl", "--socket", str(host.socket), *words]
        environment = {**os.environ, "TOTEMD_FILES_SOCKET": str(store.socket)}
        done = fork_server.run(command, timeout_s=COMMAND_TIMEOUT_S, environment=environment)
        assert "Traceback" not in done.stderr, done.stderr
        return done.returncode, done.stdout + done.stderr

    def is_healthy(self, name):
        # These daemons have no real-time priority, so they rightly warn when the machine is busy.
        checks = json.loads(self.ctl(name, "health", "--json")[1])["checks"]
        return all(each["result"] in ("passed", "not_applicable") or "of CPU" in each["evidence"] for each in checks)

    def files(self):
        found = [self.host.config, self.host.key]
        for directory in (self.host.state, self.host.state / "changes", self.store_state):
            found += sorted(path for path in directory.iterdir() if path.is_file() and "damaged" not in path.name)
        return found

    def systemctl(self, verb, unit):
        if unit == "totemd":
            self.host.stop()
            if verb != "stop":
                self.host.start()
                wait_until(lambda: self.host.status() or not self.host.running, 20, "the daemon answers or exits")
        else:
            self.store.close()
            if verb != "stop":
                self.store.start()
                wait_until(self._has_store_started, 20, "the store answers or exits")

    def _has_store_started(self):
        with suppress(TotemdClientError):
            return self.store.status()
        return self.store.process.poll() is not None

    @contextmanager
    def stopped(self, path):
        unit = "totemd-files" if path.is_relative_to(self.store_state) else "totemd"
        self.systemctl("stop", unit)
        yield
        self.systemctl("start", unit)

    def repair(self, path):
        """Follow the advice of `why` if `health` fails on n3 for more than a moment."""
        refused = not self.host.running or self.store.process.poll() is not None
        output = ""

        def is_decided():
            nonlocal output
            if not refused and self.is_healthy("n3"):
                output = ""
                return True
            output = self.ctl("n3", "why", "--config", str(self.host.config), "--state-dir", str(self.host.state))[1]
            faults = "different key", "cannot write", "cannot store", "may not write"
            return refused or any(fault in output for fault in faults)

        wait_until(is_decided, 20, f"n3 is healthy or knows why not\n{self.host.log_tail()}")
        print(f"{path}: {output or 'healed'}")
        if refused:
            self._assert_all_agree(path, output)
        ticket = ""
        for name, line in steps_in(output, "n3", NAMES, {}):
            for command in line.split(" && "):
                ticket = self._type(name, command, ticket)

    def _assert_all_agree(self, path, output):
        assert str(path.with_name(path.name.partition("-")[0])) in output.splitlines()[0]
        assert "keygen" not in output
        expected = steps_in(output, "n3", NAMES, {})
        log = self.store_state.with_name("log") if self.host.running else self.host.log
        assert steps_in(log.read_text().splitlines()[-1], "n3", NAMES, {}) == expected
        assert set(expected) <= set(steps_in(self.ctl("n3", "health")[1], "n3", NAMES, {}))
        doctor = self.ctl("n3", "cluster", "doctor", "--seconds", "1", "--node", "n3", *self.host.files)[1]
        assert all(command in doctor for _, command in expected), doctor

    def _type(self, name, command, ticket):
        program, *words = shlex.split(command)
        if program == "systemctl":
            assert name == "n3"
            self.systemctl(*words)
        elif words[:2] == ["cluster", "join"]:
            self.host.join(ticket, *words[2:])
        elif program == "totemctl":
            status, output = self.ctl(name, *words)
            assert status == 0, output
            return next((word for word in output.split() if word.startswith("totemd1-")), "")
        else:
            subprocess.run(command, shell=True, check=True)
        return ""

    def assert_healthy(self, otherwise=lambda: None):
        settled(self.hosts)
        for name in reversed(NAMES):
            assert waiting.wait_until(lambda name=name: self.is_healthy(name) or otherwise(), 20), self.ctl(
                name, "health"
            )
        with open_files(self.store.socket) as files:
            assert sum(entry.kind == "file" for entry in files.list("/", consistent=True)) == self.written
            files.put(f"/{self.written}", b"kept")
        self.written += 1


@pytest.fixture
def cluster(tmp_path_factory):
    with ExitStack() as stack:
        yield Cluster(stack, tmp_path_factory.mktemp("d"))


@pytest.mark.parametrize("damage", ["missing", *DAMAGE])
def test_any_file_can_be_damaged(cluster, damage):
    paths = cluster.files()
    assert {"identity", "ringid_3", "committed", "state", "files.sqlite"} <= {path.name for path in paths}
    for path in paths:
        with cluster.stopped(path):
            data = path.read_bytes() if path.exists() else b""
            if damage == "missing":
                path.unlink(missing_ok=True)
            else:
                path.write_bytes(DAMAGE[damage](data))
        cluster.repair(path)
        cluster.assert_healthy()


@pytest.mark.root
def test_any_file_or_directory_can_be_unwritable(cluster):
    directories = [cluster.host.state, cluster.host.state / "changes", cluster.store_state]
    try:
        for path in (*directories, *cluster.files()):
            with cluster.stopped(path):
                if path.exists():
                    subprocess.run(["chattr", "+i", path], check=True)
            cluster.repair(path)
            # The fault shows only at the first write to that file, which may come late.
            cluster.assert_healthy(otherwise=partial(cluster.repair, path))
            subprocess.run(["chattr", "-f", "-i", path], check=False)
    finally:
        subprocess.run(["chattr", "-Rf", "-i", cluster.host.directory, cluster.store_state], check=False)
