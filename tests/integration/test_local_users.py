"""Access control of the installed service for local users: those in `uidgid` or `readers`, and all others.

The table of permissions is in protocol/, chapter "Sealed datagrams".
"""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from totemd_lab.booted import HOST_PYTHON, NETWORK, BootedCluster, BootedNode
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.corosync]

ADDRESS = NETWORK.format(1)
PATIENCE_S = 40.0
LISTED, OTHER, READER = 64321, 64322, 64323
UIDGID = f"uidgid {{\n    uid: {LISTED}\n}}\nreaders {{\n    uid: {READER}\n}}\n"
SECRETS = ("/etc/corosync/authkey", "/var/lib/totemd/identity", "/var/lib/totemd/changes/committed")
KEEP_RUN_DIR = {"totemd.service.d/lab.conf": "[Service]\nRuntimeDirectoryPreserve=yes\nRestartSec=200ms\n"}


@contextmanager
def booted(*, is_managed: bool) -> Iterator[BootedNode]:
    """Boot a single-node host, with a managed, encrypted cluster or a hand-written configuration."""
    with BootedCluster() as cluster:
        name, count = ("ling", 0) if is_managed else ("hake", 1)
        machine = cluster.boot(1, count, KEEP_RUN_DIR, ["totemd.service"], UIDGID, name=name)
        if is_managed:
            machine.must("totemctl", "cluster", "create", "sea", "--node-name", "hake", "--transport", "udpu")
            machine.must("sh", "-c", f"echo '{UIDGID}' >>/etc/corosync/corosync.conf")
            machine.systemctl("restart", "totemd.service")
        wait_quorate(machine)
        yield machine


@pytest.fixture(scope="module")
def managed() -> Iterator[BootedNode]:
    with booted(is_managed=True) as machine:
        yield machine


@pytest.fixture(scope="module")
def by_hand() -> Iterator[BootedNode]:
    with booted(is_managed=False) as machine:
        yield machine


def wait_quorate(machine: BootedNode) -> None:
    assert wait_until(lambda: machine.run("corosync-quorumtool", "-s")[0] == 0, PATIENCE_S), machine.journal()


def user(uid: int, gid: int = 0) -> list[str]:
    return ["setpriv", f"--reuid={uid}", f"--regid={gid or uid}", "--clear-groups"]


def refused(machine: BootedNode, uid: int, *argv: str) -> str:
    """Run a command that must fail, and return its output."""
    status, text = machine.run(*user(uid), *argv, timeout_s=60)
    assert status != 0, f"{argv}: {text}"
    return text


@contextmanager
def going_on(machine: BootedNode, *argv: str) -> Iterator[None]:
    """Run a command in the background until the context ends. It must print a line once it is ready."""
    process = subprocess.Popen(
        machine.command(["sh", "-c", 'echo $$; exec "$0" "$@"', *argv]),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={"PATH": "/lab/bin:/usr/sbin:/usr/bin:/bin"},
    )
    assert process.stdout is not None
    pid = process.stdout.readline().decode().strip()
    try:
        assert process.stdout.readline()
        yield
    finally:
        machine.run("kill", "-KILL", pid)
        process.stdout.close()
        process.wait()


def test_a_listed_user_uses_and_can_disturb_the_ring(managed: BootedNode, by_hand: BootedNode) -> None:
    for machine in (managed, by_hand):
        for words in (
            ["totemctl", "status"],
            ["totemctl", "cpg", "send", "chat", "hello"],
            ["totemctl", "cmap", "set", "my.key", "1"],
            ["totemctl", "cmap", "set", "totem.token", "1500"],
            ["corosync-cmapctl", "-s", "logging.debug", "str", "on"],
            ["totemctl", "reload"],
        ):
            machine.must(*user(LISTED), *words)
        machine.must(*user(LISTED), "totemctl", "node", "shutdown")
        stopped = ("inactive", "failed")
        assert wait_until(lambda: machine.property("totemd.service", "ActiveState") in stopped, PATIENCE_S)  # noqa: B023
        machine.systemctl("start", "totemd.service")
        wait_quorate(machine)


def test_a_listed_user_cannot_make_persistent_changes(managed: BootedNode, by_hand: BootedNode) -> None:
    for machine in (managed, by_hand):
        for words in (
            ["expected", "1"],
            ["node", "votes", "1", "1"],
            ["cluster", "expected", "1", "--yes"],
            ["cmap", "set", "quorum.expected_votes", "1"],
            ["cmap", "set", "quorum.cancel_wait_for_all", "1"],
            ["cmap", "set", "logging.logfile", "/var/lib/totemd/identity"],
            ["cmap", "set", "quorum.device.heuristics.exec_x", "/tmp/x"],
            ["cmap", "set", f"uidgid.uid.{OTHER}", "1"],
        ):
            assert "only root and the daemon's own user" in refused(machine, LISTED, "totemctl", *words), words
        for key in ("logging.logfile", "quorum.device.heuristics.exec_x", f"uidgid.uid.{OTHER}"):
            assert "CS_ERR_ACCESS" in refused(machine, LISTED, "corosync-cmapctl", "-s", key, "str", "/x")
    for words in ("cluster invite", "cluster rotate-key", "node renew-session", "cluster leave"):
        refused(managed, LISTED, "totemctl", *words.split())
    wait_quorate(managed)


def test_libraries_may_change_votes_where_corosync_allows_it(managed: BootedNode, by_hand: BootedNode) -> None:
    assert "CS_ERR_ACCESS" in refused(managed, LISTED, "corosync-quorumtool", "-e", "1")
    assert "CS_ERR_ACCESS" in refused(managed, LISTED, "corosync-cmapctl", "-s", "quorum.expected_votes", "u32", "1")
    by_hand.must(*user(LISTED), "corosync-quorumtool", "-e", "1")
    by_hand.must(*user(LISTED), "corosync-cmapctl", "-s", "quorum.expected_votes", "u32", "1")


def test_a_reader_has_read_only_access(managed: BootedNode) -> None:
    for words in (
        ["totemctl", "status"],
        ["totemctl", "nodes", "--all"],
        ["totemctl", "stats"],
        ["totemctl", "cluster", "status"],
        ["totemctl", "cluster", "wait-quorum", "--timeout", "10"],
        ["corosync-quorumtool", "-s"],
        ["corosync-cfgtool", "-s"],
        ["corosync-cmapctl", "totem."],
        ["corosync-cmapctl", "-m", "stats"],
    ):
        managed.must(*user(READER), *words)
    for words in (["cpg", "send", "chat", "x"], ["cmap", "set", "my.key", "1"], ["reload"], ["node", "shutdown"]):
        assert f"uid {READER} has read-only access" in refused(managed, READER, "totemctl", *words)
    for words in (["corosync-cmapctl", "-s", "my.key", "u8", "1"], ["corosync-cfgtool", "-R"], ["corosync-cpgtool"]):
        refused(managed, READER, *words)
    assert "Could not shutdown" in managed.must(*user(READER), "corosync-cfgtool", "-H")
    wait_quorate(managed)


@pytest.mark.parametrize("uid", [LISTED, OTHER, READER])
def test_keys_are_read_by_no_other_user(managed: BootedNode, uid: int) -> None:
    pid = managed.property("totemd.service", "MainPID")
    for path in (*SECRETS, f"/proc/{pid}/mem", f"/proc/{pid}/environ"):
        managed.must("test", "-e", path)
        assert "Permission denied" in refused(managed, uid, "head", "-c", "1", path)
    # The daemon is not dumpable: its own user's other processes cannot read the keys, and no core file has them.
    assert managed.run("stat", "--format=%U", f"/proc/{pid}/mem")[1] == "root\n"
    # The configuration is public.
    assert "public_key" in managed.must(*user(uid), "cat", "/etc/corosync/corosync.conf")


def test_client_shared_memory_is_private(managed: BootedNode) -> None:
    """Even other users in the client's group have no access."""
    with going_on(managed, *user(LISTED), "stdbuf", "-oL", "corosync-cmapctl", "-T", "my."):
        ((directory,),) = [managed.must("sh", "-c", "echo /dev/shm/qb-*").split()]
        managed.must(*user(LISTED), "ls", directory)
        for stranger in (user(OTHER), user(OTHER, LISTED)):
            assert "Permission denied" in managed.run(*stranger, "ls", directory)[1]
            assert "Permission denied" in managed.run(*stranger, "touch", f"{directory}/x")[1]


def test_any_other_user_is_turned_away(managed: BootedNode) -> None:
    assert f"uid {OTHER} (gid {OTHER}) may not use this socket" in refused(managed, OTHER, "totemctl", "status")
    for words in (
        ["corosync-quorumtool", "-s"],
        ["corosync-cmapctl"],
        ["corosync-cfgtool", "-s"],
        ["corosync-cpgtool"],
    ):
        refused(managed, OTHER, *words)


def test_no_lock_of_another_user_keeps_the_daemon_down(managed: BootedNode) -> None:
    managed.systemctl("stop", "totemd.service")
    managed.must("test", "-d", "/run/totemd")
    with going_on(managed, *user(OTHER), "flock", "--nonblock", "/run/totemd", "sh", "-c", "echo locked; sleep 60"):
        managed.systemctl("start", "totemd.service")
        wait_quorate(managed)
    assert managed.property("totemd.service", "NRestarts") == "0"


def test_another_user_can_take_the_port_of_a_daemon_that_is_down(managed: BootedNode) -> None:
    """Same as corosync. The log names the port, and the daemon starts once that user's process has exited."""
    managed.systemctl("stop", "totemd.service")
    take = f"s = socket.socket(2, 2); s.bind(('{ADDRESS}', 5405)); print(1, flush=True); time.sleep(60)"
    with going_on(managed, *user(OTHER), HOST_PYTHON, "-c", f"import socket, time; {take}"):
        managed.systemctl("start", "--no-block", "totemd.service")
        why = f"cannot open the ring's sockets on {ADDRESS} port 5405"
        assert wait_until(lambda: why in managed.journal(), PATIENCE_S), managed.journal()
    wait_quorate(managed)
