"""Test the image from `make image` as a three-container cluster: `make image-test` (needs root and buildah).

Each container has its own network namespace on a shared bridge, and runs as the image's user under buildah's chroot
isolation. The test checks that they form a cluster, pass the health check, deliver a message, serve the web UI, keep
quorum when one is killed, and let it rejoin. One runs under a uid that the image does not define. Everything is cleaned
up afterwards.
"""

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from totemd import __version__
from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.constraints import assert_locked
from totemd_lab.page import LOOK
from totemd_lab.places import Bridge, LabError, Namespace, Process
from totemd_lab.waiting import wait_until

ROOT = Path(__file__).parents[2]
SETTINGS = RingSettings(mcast_address=None, token_ms=1000, token_coefficient_ms=0)
"""Unencrypted multicast, with the address derived from the cluster name."""
STATE = "/var/lib/totemd"
OTHER_USER = "54321"
PATIENCE_S = 30.0


def buildah(*arguments: str) -> str:
    """Run buildah and return its output."""
    result = subprocess.run(["buildah", *arguments], capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise LabError(f"buildah {' '.join(arguments)}: {result.stderr.strip()}")
    return result.stdout.strip()


class Container:
    """A container whose network namespace is attached to the bridge."""

    def __init__(self, image: str, member: Member, bridge: Bridge, directory: Path, user: str | None) -> None:
        """Run processes as `user`, or as the image's default user if None."""
        self.member = member
        self._user = user
        self._access = "ro"
        self._place = Namespace(mounts=())
        bridge.attach(self._place, f"{member.address}/24")
        self._configuration = directory / f"{member.name}.d"
        self._configuration.mkdir()
        self._log = directory / f"{member.name}.log"
        self.name = buildah("from", image)
        self.process: Process | None = None
        self.image = json.loads(buildah("inspect", self.name))["Docker"]["config"]

    def configure(self, text: str) -> None:
        """Write the container's read-only corosync.conf."""
        (self._configuration / "corosync.conf").write_text(text)

    def manage(self) -> None:
        """Give the container a writable configuration directory."""
        user = self._user or str(self.image["User"])
        os.chown(self._configuration, *map(int, user.split(":")))
        self._access = "rw"

    def _run(self, argv: Sequence[str]) -> list[str]:
        mounts = ["--volume", f"{self._configuration}:/etc/corosync:{self._access}"]
        who = [] if self._user is None else ["--user", self._user]
        return ["buildah", "run", "--isolation", "chroot", "--network", "host", *mounts, *who, self.name, "--", *argv]

    def start(self) -> None:
        """Run the image's entry point."""
        self.process = Process(self._place, self._run(self.image["Entrypoint"]), self._log)

    @contextmanager
    def serving_page(self) -> Iterator[None]:
        """Run the web UI next to the daemon."""
        with closing(Process(self._place, self._run(["totemctl", "web", "serve"]), self._log)) as process:
            try:
                yield
            finally:
                os.kill(self._pid(process, "totemctl"), signal.SIGTERM)
                process.wait(15)

    def do(self, *argv: str) -> tuple[int, str]:
        """Run a command in the container; return its exit status and output."""
        command = self._place.command(self._run(argv))
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
        return result.returncode, result.stdout + result.stderr

    def healthy(self) -> bool:
        """Run the image's health check."""
        kind, command = self.image["Healthcheck"]["Test"]
        assert kind == "CMD-SHELL"
        return self.do("sh", "-c", command)[0] == 0

    def members(self) -> list[int]:
        """Return the ring members that this node sees; empty if it is unresponsive or has no quorum."""
        status, text = self.do("totemctl", "status", "--json")
        return sorted(member["nodeid"] for member in json.loads(text)["members"]) if status == 0 else []

    def daemon_pid(self) -> int:
        """Return the daemon's pid on the host."""
        assert self.process is not None
        return self._pid(self.process, "totemd")

    def _pid(self, process: Process, program: str) -> int:
        """Find `program` among the descendants of `process`; killing only `process` would leave it running."""
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            words = path.read_bytes().split(b"\0") if path.exists() else []
            # Not buildah's own process, which waits for it under the same name.
            ours = words[1:2] == [f"/opt/totemd/bin/{program}".encode()] and not words[0].startswith(b"buildah")
            if ours and _descends(int(path.parent.name), process.pid):
                return int(path.parent.name)
        raise LabError(f"{program} does not run on {self.member.name}:\n{self._log.read_text()}")

    def user(self) -> str:
        """Return the daemon's uid."""
        found = re.search(r"^Uid:\t(\d+)", Path(f"/proc/{self.daemon_pid()}/status").read_text(), re.MULTILINE)
        assert found is not None
        return found[1]

    def log(self) -> str:
        """Return the container's output."""
        return self._log.read_text()

    def close(self) -> None:
        """Stop and remove the container."""
        if self.process is not None:
            if self.process.running():
                os.kill(self.daemon_pid(), signal.SIGTERM)
                self.process.wait(15)
            self.process.close()
        buildah("rm", self.name)
        self._place.close()


def _descends(pid: int, ancestor: int) -> bool:
    while pid > 1 and pid != ancestor:
        try:
            status = Path(f"/proc/{pid}/status").read_text()
        except OSError:
            return False
        found = re.search(r"^PPid:\s+(\d+)$", status, re.MULTILINE)
        pid = int(found[1]) if found else 0
    return pid == ancestor


def expect(containers: Sequence[Container], members: list[int]) -> None:
    """Wait until they all see these members, with quorum."""
    began = time.monotonic()
    if not wait_until(lambda: all(one.members() == members for one in containers), PATIENCE_S):
        logs = "\n".join(f"{one.member.name}:\n{one.log()}" for one in containers)
        raise LabError(f"no ring of {members}:\n{logs}")
    names = ", ".join(one.member.name for one in containers)
    print(f"ok: {names} see members {members}, quorate ({time.monotonic() - began:.1f} s)", flush=True)


def make_containers(image: str, directory: Path, opened: ExitStack) -> list[Container]:
    """Create three containers on one bridge, the third with a uid that the image does not define."""
    bridge = opened.enter_context(closing(Bridge()))
    members = [Member(nodeid, SETTINGS.network.format(nodeid)) for nodeid in (1, 2, 3)]
    users = (None, None, f"{OTHER_USER}:0")
    return [
        opened.enter_context(closing(Container(image, member, bridge, directory, user)))
        for member, user in zip(members, users, strict=True)
    ]


def do(container: Container, *argv: str) -> str:
    """Run a command that must succeed, and return its output."""
    status, text = container.do(*argv)
    if status != 0:
        raise LabError(f"{container.member.name}: {' '.join(argv)}: status {status}: {text}\n{container.log()}")
    return text


def look_at_page(container: Container) -> None:
    """Check that the web UI starts, accepts a login and shows the ring."""
    with container.serving_page():
        assert wait_until(lambda: container.do("totemctl", "web", "login")[0] == 0, PATIENCE_S), container.log()
        link = json.loads(do(container, "totemctl", "web", "login", "--json"))["link"]
        text = do(container, "/opt/totemd/bin/python", "-c", LOOK, link)
    assert "3 of 3 nodes are in the ring" in text, text
    print(f"ok: {container.member.name} serves the web UI, which shows the ring", flush=True)


def play_given_configuration(containers: Sequence[Container]) -> None:
    """Test a cluster with an externally supplied, read-only configuration."""
    members = [one.member for one in containers]
    first, second, third = containers
    for one in containers:
        one.configure(corosync_conf(members, SETTINGS, STATE, ""))
        one.start()
    expect(containers, [1, 2, 3])
    assert all(one.healthy() for one in containers)
    found = [one.user() for one in containers]
    assert found == [first.image["User"].partition(":")[0]] * 2 + [OTHER_USER]
    print(f"ok: all three are healthy by the image's own check; their users are {found}", flush=True)
    do(second, "totemctl", "cpg", "send", "chat", "hello")
    print("ok: a message from n2 was delivered in agreed order", flush=True)
    look_at_page(first)
    look_at_page(third)
    os.kill(third.daemon_pid(), signal.SIGKILL)
    assert third.process is not None
    third.process.wait(10)
    expect([first, second], [1, 2])
    assert "; crashed: 3" in first.log(), first.log()
    print("ok: n3's last will was received", flush=True)
    assert not third.healthy()
    print("ok: n3 is not healthy", flush=True)
    os.kill(second.daemon_pid(), signal.SIGTERM)
    assert second.process is not None
    ended = second.process.wait(10)
    assert ended == 0, f"status {ended}:\n{second.log()}"
    print("ok: SIGTERM ends n2 with status 0", flush=True)
    assert wait_until(lambda: first.do("totemctl", "status")[0] == 2, PATIENCE_S)
    assert first.healthy()
    print("ok: n1 has no quorum and stays healthy: restarting it would not help", flush=True)
    second.start()
    third.start()
    expect(containers, [1, 2, 3])


def play_tickets(containers: Sequence[Container]) -> None:
    """Test an encrypted, managed cluster that is built from scratch with tickets."""
    first, *others = containers
    for one in containers:
        one.manage()
    do(first, "totemctl", "cluster", "create", "sea", "--node-name", first.member.name, "--token-ms", "1000")
    first.start()
    expect([first], [1])
    for count, one in enumerate(others, 2):
        ticket = do(first, "totemctl", "cluster", "invite").split()[0]
        do(one, "totemctl", "cluster", "join", ticket, "--node-name", one.member.name, "--no-start")
        one.start()
        expect(containers[:count], list(range(1, count + 1)))
    assert_locked(do(first, "sh", "-c", "ls /opt/totemd/lib/*/site-packages"))
    do(first, "totemctl", "cluster", "rotate-key")
    expect(containers, [1, 2, 3])
    print("ok: two have joined by tickets, and all three have a new key", flush=True)


def main() -> int:
    """Run both scenarios and return the exit status."""
    image = os.environ.get("IMAGE") or f"totemd:{__version__}"
    size_bytes = json.loads(buildah("images", "--json", image))[0]["size"]
    print(f"image {image}: {size_bytes}", flush=True)
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="totemd-image-") as name:
        Path(name).chmod(0o755)
        for title, play in (("given configuration", play_given_configuration), ("tickets", play_tickets)):
            print(f"{title}:", flush=True)
            with ExitStack() as opened:
                directory = Path(name) / play.__name__
                directory.mkdir()
                play(make_containers(image, directory, opened))
    print(f"ok: everything, in {time.monotonic() - began:.0f} s", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
