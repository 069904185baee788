"""Each file of a node is damaged in turn. The node recovers by itself, or by the commands that `totemctl why` prints.

The test stands in for systemctl, and gives `join` the options that a host on loopback needs.
"""

import json
import os
import random
import shlex
import subprocess
from contextlib import contextmanager, suppress
from functools import partial
from unittest.mock import patch

import pytest

from totemd.client import TotemdClientError, open_files
from totemd_lab.disasters.advice import steps_in
from totemd_lab.loopback import settled
from totemd_lab.waiting import wait_for, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

NAMES = ("n1", "n2", "n3")
DAMAGE = {
    "empty": lambda data: b"",
    "truncated": lambda data: data[: len(data) // 2],
    "zeroed": lambda data: bytes(len(data)),
    "garbage": lambda data: random.Random(len(data)).randbytes(len(data) or 100),
}


class DamagedNode:
    """Three nodes with stores. n3 is the one whose files are damaged."""

    def __init__(self, lab):
        self.lab = lab
        self.host = lab.form(*NAMES)[-1]
        self.store = lab.start_stores()[-1]
        self.written = 0
        self.assert_healthy()

    def ctl(self, name, *words):
        host = self.lab.node(name)
        with patch.dict(os.environ, TOTEMD_FILES_SOCKET=str(host.store.socket)):
            done = host.ctl(*words, check=None)
        assert "Traceback" not in done.stderr, done.stderr
        return done.returncode, done.stdout + done.stderr

    def is_healthy(self, name):
        # These daemons have no real-time priority, so they rightly warn when the machine is busy.
        checks = json.loads(self.ctl(name, "health", "--json")[1])["checks"]
        return all(each["result"] in ("passed", "not_applicable") or "of CPU" in each["evidence"] for each in checks)

    def files(self):
        found = [self.host.config, self.host.key]
        for directory in (self.host.state, self.host.state / "changes", self.store.state):
            found += sorted(path for path in directory.iterdir() if path.is_file() and "damaged" not in path.name)
        return found

    def systemctl(self, verb, unit):
        if unit == "totemd":
            self.host.stop()
            if verb != "stop":
                self.host.start()
                wait_for("the daemon answers or exits", lambda: self.host.status() or not self.host.running(), 20)
        else:
            self.store.stop()
            if verb != "stop":
                self.store.start()
                wait_for("the store answers or exits", self._has_store_started, 20)

    def _has_store_started(self):
        with suppress(TotemdClientError):
            return self.store.status()
        return not self.store.running

    @contextmanager
    def stopped(self, path):
        unit = "totemd-files" if path.is_relative_to(self.store.state) else "totemd"
        self.systemctl("stop", unit)
        yield
        self.systemctl("start", unit)

    def repair(self, path):
        """Follow the advice of `why` if `health` fails on n3 for more than a moment."""
        refused = not self.host.running() or not self.store.running
        output = ""

        def is_decided():
            nonlocal output
            if not refused and self.is_healthy("n3"):
                output = ""
                return True
            output = self.ctl("n3", "why", "--config", str(self.host.config), "--state-dir", str(self.host.state))[1]
            faults = "different key", "cannot write", "cannot store", "may not write"
            return refused or any(fault in output for fault in faults)

        wait_for(f"n3 is healthy or knows why not\n{self.host.log_tail()}", is_decided, 20)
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
        log = self.store.log if self.host.running() else self.host.log
        assert steps_in(log.read_text().splitlines()[-1], "n3", NAMES, {}) == expected
        assert set(expected) <= set(steps_in(self.ctl("n3", "health")[1], "n3", NAMES, {}))
        doctor = self.ctl("n3", "doctor", "--seconds", "1", "--node", "n3", *self.host.files)[1]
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
        settled(self.lab.nodes)
        for name in reversed(NAMES):
            assert wait_until(lambda name=name: self.is_healthy(name) or otherwise(), 20), self.ctl(name, "health")
        with open_files(self.store.socket) as files:
            assert sum(entry.kind == "file" for entry in files.list("/", consistent=True)) == self.written
            files.put(f"/{self.written}", b"kept")
        self.written += 1


@pytest.fixture
def damaged(lab):
    return DamagedNode(lab)


@pytest.mark.parametrize("damage", ["missing", *DAMAGE])
def test_any_file_can_be_damaged(damaged, damage):
    paths = damaged.files()
    assert {"identity", "ringid_3", "committed", "state", "files.sqlite"} <= {path.name for path in paths}
    for path in paths:
        with damaged.stopped(path):
            data = path.read_bytes() if path.exists() else b""
            if damage == "missing":
                path.unlink(missing_ok=True)
            else:
                path.write_bytes(DAMAGE[damage](data))
        damaged.repair(path)
        damaged.assert_healthy()


@pytest.mark.root
def test_any_file_or_directory_can_be_unwritable(damaged):
    directories = [damaged.host.state, damaged.host.state / "changes", damaged.store.state]
    try:
        for path in (*directories, *damaged.files()):
            with damaged.stopped(path):
                if path.exists():
                    subprocess.run(["chattr", "+i", path], check=True)
            damaged.repair(path)
            # The fault shows only at the first write to that file, which may come late.
            damaged.assert_healthy(otherwise=partial(damaged.repair, path))
            subprocess.run(["chattr", "-f", "-i", path], check=False)
    finally:
        subprocess.run(["chattr", "-Rf", "-i", damaged.host.directory], check=False)
