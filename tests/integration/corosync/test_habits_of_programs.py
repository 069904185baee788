"""libcpg clients that read slowly or only send.

A client that keeps reading gets every message, and a sender is told when the daemon is gone.
"""

import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import LabMaker, NamespaceNode
from totemd_lab.places import Process, run
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.corosync, pytest.mark.forked]

PATIENCE_S = 60.0

OWN_DIRECTORIES = """
cd /run
mkdir lab lab/etc lab/work lab/node lab/tmp lab/tmp-work
chmod 1777 lab/tmp
mount -t overlay lab -o lowerdir=/etc,upperdir=/run/lab/etc,workdir=/run/lab/work /etc
mkdir -p /etc/libqb
touch /etc/libqb/force-filesystem-sockets
mount --bind "$1" /run/lab/node
mount -t overlay lab -o lowerdir=/tmp,upperdir=/run/lab/tmp,workdir=/run/lab/tmp-work /tmp
mount --bind /run/lab/node "$1"
"""
"""Overlays /etc and /tmp in the node's mount namespace. The node's own directory stays shared."""


def lone_node(make_lab: LabMaker, rest: str = "") -> NamespaceNode:
    lab = make_lab("T", RingSettings(token_ms=800, token_coefficient_ms=0))
    node = lab.node(1)
    node.conf.write_text(node.conf.read_text() + rest)
    lab.start()
    lab.wait_formed()
    return node


@contextmanager
def programs(
    node: NamespaceNode, directory: Path, count: int, *arguments: object
) -> Iterator[list[tuple[Process, Path]]]:
    """Run `count` clients on the node, and capture the output of each."""
    argv = [sys.executable, str(Path(__file__).parents[2] / "lab" / "probes" / "cpg_habits.py"), *map(str, arguments)]
    outputs = [directory / f"{number}" for number in range(count)]
    started = [(Process(node.place, argv, output), output) for output in outputs]
    try:
        yield started
    finally:
        for process, _ in started:
            process.close()


@pytest.mark.parametrize(
    ("members", "arguments"), [(1, ("threads", 1500)), (3, ("between", 40, 3)), (1, ("pause", 60))], ids=str
)
def test_a_client_that_keeps_reading_gets_everything(
    make_lab: LabMaker, tmp_path: Path, members: int, arguments: tuple[object, ...]
) -> None:
    node = lone_node(make_lab)
    with programs(node, tmp_path, members, *arguments) as started:
        for process, output in started:
            assert process.wait(PATIENCE_S) == 0, f"{output.read_text()}\n{node.log_text()}"
    assert "disconnected" not in node.log_text()


@pytest.mark.parametrize("kind", ["shm", "socket"])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_sender_is_told_that_the_daemon_is_gone(
    make_lab: LabMaker, tmp_path: Path, kind: str, number: signal.Signals
) -> None:
    node = lone_node(make_lab, f"system {{\n  qb_ipc_type: {kind}\n}}\n")
    with programs(node, tmp_path, 1, "send") as ((process, output),):
        assert wait_until(lambda: "sending" in output.read_text(), PATIENCE_S)
        if number == signal.SIGTERM:
            node.stop()
        else:
            # The killed daemon cannot notify its clients; the restarted one does.
            node.kill()
            node.start()
        assert process.wait(PATIENCE_S) == 0
        assert output.read_text().splitlines()[-1] == "told 2"


def test_sockets_in_the_file_system(make_lab: LabMaker) -> None:
    """If the administrator forces file system sockets, the libraries try no other kind."""
    lab = make_lab("T", RingSettings(token_ms=800, token_coefficient_ms=0))
    node = lab.node(1)
    run(node.place, ["sh", "-ec", OWN_DIRECTORIES, "sh", str(node.directory)])
    lab.start()
    lab.wait_formed()
    assert "totem.cluster_name" in run(node.place, ["corosync-cmapctl"]).stdout
    node.stop()
    assert run(node.place, ["find", "/run", "-xdev", "-type", "s"]).stdout == ""
