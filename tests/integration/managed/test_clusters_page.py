"""Run the procedures of docs/clusters.md, command by command, against daemons on loopback, without root.

A host is a directory with a loopback address and a `bin` that comes first in PATH. Its `totemctl` is the real one,
pointed at the host's files; `systemctl`, `poweroff` and `boot` control its daemon. Each command runs in
a shell, and its output must match the page. Read-only commands are retried until it does, because detecting a power
loss takes time.
"""

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from totemd_lab.console import SWITCH_ON, Step, steps
from totemd_lab.network.reservations import reserve_network, reserve_port
from totemd_lab.places import SLOWNESS

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

PAGE = Path(__file__).parents[3] / "docs" / "clusters.md"
HOSTS = ("hake", "ling", "tope", "pike")
"""In the order of their addresses, 192.0.2.1 and so on."""
PATIENCE_S = 20.0 * SLOWNESS
LOOKS = re.compile(r"totemctl cluster (status|nodes|config (show|history)|link$)|ls |grep ")

TOTEMCTL = """\
#!/bin/sh
cd {home}
case "$1 $2" in
"cluster create") set -- "$@" --address {address} --node-name {name} --mcast-port {port} --token-ms 300 {files} ;;
"cluster join") set -- "$@" --address {address} --node-name {name} --start {home}/bin/boot {files} ;;
"cluster separate")
    set -- "$@" --config {home}/etc/corosync.conf --state-dir {home}/state
    # What it proposes names them; on a machine of its own nobody has to.
    {python} -m totemd.cli.ctl "$@" | sed 's/ --config .* --yes/ --yes/'
    exit ;;
"cluster mcast-addr") set -- "$@" --config {home}/none ;;
esac
exec {python} -m totemd.cli.ctl "$@"
"""
BOOT = """\
#!/bin/sh
cd {home}
setsid {python} -m totemd.cli.daemon {daemon} </dev/null >>log 2>&1 &
echo $! >pid
"""
POWEROFF = """\
#!/bin/sh
pid=$(cat {home}/pid)
kill -{signal} $pid
# Ended, though nobody may have asked for its exit status yet.
while grep -qs "^State:[[:space:]]*[^Z[:space:]]" /proc/$pid/status; do sleep 0.05; done
rm {home}/pid
"""
SYSTEMCTL = """\
#!/bin/sh
case "$1 $2" in
"enable --now" | start*) {home}/bin/boot ;;
stop*) {home}/bin/halt ;;
*) exit 1 ;;
esac
"""


class Machines:
    """The hosts used in docs/clusters.md."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.network = reserve_network()
        self.further_network = reserve_network()
        self.port = reserve_port()
        self.ticket = "none"
        self.waiting: list[subprocess.Popen[bytes]] = []

    def home(self, name: str) -> Path:
        home = self.directory / name
        if not home.exists():
            for part in ("etc", "run", "state", "bin"):
                (home / part).mkdir(parents=True)
            self._write_programs(home, name)
        return home

    def _write_programs(self, home: Path, name: str) -> None:
        files = f"--config {home}/etc/corosync.conf --state-dir {home}/state --keyfile {home}/etc/authkey"
        words = {
            "home": str(home),
            "name": name,
            "address": f"{self.network}.{HOSTS.index(name) + 1}",
            "port": str(self.port),
            "python": sys.executable,
            "files": files,
            "daemon": f"{files} --run-dir {home}/run --node {self.network}.{HOSTS.index(name) + 1}",
        }
        programs = {
            "totemctl": TOTEMCTL,
            "boot": BOOT,
            "systemctl": SYSTEMCTL,
            "poweroff": POWEROFF.replace("{signal}", "KILL"),
            "halt": POWEROFF.replace("{signal}", "TERM"),
        }
        for program, text in programs.items():
            (home / "bin" / program).write_text(text.format(**words))
            (home / "bin" / program).chmod(0o755)

    def run(self, step: Step) -> tuple[int, str]:
        """Return a step's exit status and output, translated to the page's addresses and paths.

        A command that ends in & keeps running in the background.
        """
        home = self.home(step.host)
        command = "boot" if step.command == SWITCH_ON else step.command
        command = command.replace("/etc/corosync/", f"{home}/etc/")
        command = command.replace("198.51.100.", f"{self.further_network}.")
        environment = {
            **os.environ,
            "PATH": f"{home}/bin:{os.environ['PATH']}",
            "TOTEMD_SOCKET": f"{home}/run/totemd.sock",
        }
        if command.endswith("&"):
            self.waiting.append(subprocess.Popen(["sh", "-c", f"exec {command[:-1]}"], cwd=home, env=environment))
            return 0, ""
        # Supply the ticket, as a user would paste it at the prompt.
        done = subprocess.run(
            ["sh", "-c", command],
            input=self.ticket,
            capture_output=True,
            text=True,
            timeout=60 * SLOWNESS,
            cwd=home,
            env=environment,
        )
        if found := re.search(r"^totemd1-\S+", done.stdout, re.M):
            self.ticket = found[0]
        text = done.stdout.replace(f"{home}/etc/", "/etc/corosync/")
        for network, shown in ((self.network, "192.0.2"), (self.further_network, "198.51.100")):
            text = re.sub(re.escape(network) + r"\.(\d)( *)", partial(_as_shown, shown), text)
        return done.returncode, text + (f"stderr: {done.stderr}" if done.stderr else "")

    def end(self) -> None:
        for waiting in self.waiting:
            waiting.kill()
            waiting.wait()
        for pid in self.directory.glob("*/pid"):
            with suppress(ProcessLookupError, ValueError):
                os.kill(int(pid.read_text()), signal.SIGKILL)

    def logs(self) -> str:
        return "\n".join(
            f"--- {log.parent.name}\n" + "".join(log.read_text().splitlines(keepends=True)[-15:])
            for log in sorted(self.directory.glob("*/log"))
        )


def _as_shown(network: str, found: re.Match[str]) -> str:
    """Substitute the page's address, and adjust the column padding to its length."""
    address, blanks = f"{network}.{found[1]}", found[2]
    return address + (blanks if len(blanks) < 2 else " " * (len(found[0]) - len(address)))


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    machines = Machines(tmp_path)
    try:
        yield machines
    finally:
        machines.end()


def test_the_page_has_procedures() -> None:
    commands = " ".join(step.command for step in steps(PAGE))
    for word in (
        "create",
        "invite",
        "join",
        "status",
        "nodes",
        "leave",
        "expected",
        "separate",
        "wait-quorum",
    ):
        assert f"totemctl cluster {word}" in commands
    assert "totemctl node remove" in commands


@pytest.mark.slow
def test_the_procedures_work(machines: Machines) -> None:
    for step in steps(PAGE):
        deadline = time.monotonic() + PATIENCE_S
        while True:
            status, output = machines.run(step)
            if status == step.status and step.pattern.match(output):
                break
            where = f"{PAGE.name}:{step.line}: {step.host}# {step.command}\nexit status {status}\n{output}"
            assert LOOKS.search(step.command), f"{where}\n{machines.logs()}"
            assert time.monotonic() < deadline, f"{where}\n{machines.logs()}"
            time.sleep(0.2)
    assert_members_agree(machines, "hake", "ling")


def assert_members_agree(machines: Machines, *names: str) -> None:
    """R03: `status` and `nodes` are byte-identical on all members, except for the time and the local node."""
    for command in ("totemctl status", "totemctl nodes", "totemctl cluster status --compat", "totemctl cluster nodes"):
        texts = set()
        for name in names:
            status, text = machines.run(Step(0, name, command))
            assert status == 0
            texts.add(re.sub(r"(?m)^(Date|Node ID): .*\n| \(local\)", "", text))
        assert len(texts) == 1, texts
