"""A client on a relative socket path stays with its cluster when the program changes its working directory."""

import os
from pathlib import Path

import anyio
import pytest

from totemd.client import AsyncElection, blocking, open_client, open_files, open_files_async
from totemd.testing import Cluster

pytestmark = [pytest.mark.slow, pytest.mark.realtime]


@pytest.fixture(scope="module")
def nodes():
    with Cluster(1) as own, Cluster(1) as other:
        yield own.nodes[0], other.nodes[0]


@pytest.fixture(params=["another cluster", "nothing"])
def leave(request, nodes, tmp_path, monkeypatch):
    """Enter a directory with the first node's sockets, and return a function that changes to another directory."""
    for name, node in zip(("own", "another cluster"), nodes, strict=True):
        (tmp_path / name).mkdir()
        (tmp_path / name / "d").symlink_to(node.socket)
        (tmp_path / name / "f").symlink_to(node.files_socket)
    (tmp_path / "nothing").mkdir()
    monkeypatch.chdir(tmp_path / "own")
    return lambda: os.chdir(tmp_path / request.param)


def locks(node):
    with open_files(node.files_socket) as files:
        return [lock.name for lock in files.locks()]


def test_a_blocking_lock(nodes, leave):
    with open_files("f") as files:
        leave()
        with files.lock("a"):
            assert [*map(locks, nodes)] == [["a"], []]


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_an_async_lock(nodes, leave, backend):
    async def main():
        async with open_files_async(Path("f")) as files:
            leave()
            async with files.lock("a"):
                assert [*map(locks, nodes)] == [["a"], []]

    anyio.run(main, backend=backend)


def test_an_election(nodes, leave, tmp_path):
    async def main():
        election = AsyncElection(f"/{tmp_path.name}", socket="d", files_socket="f")
        leave()
        with anyio.fail_after(60):
            async with election.campaign():
                pass

    anyio.run(main)
    with open_files(nodes[0].files_socket) as files:
        assert files.get(f"/{tmp_path.name}").data


def test_reconnecting(nodes, leave):
    async def main():
        async with open_client("d", reconnect=True) as awaited:
            with blocking.connect("d", reconnect=True) as client, client.track() as events:
                before = client.welcome.incarnation
                leave()
                nodes[0].daemon.stop()
                nodes[0].daemon.start()
                with anyio.fail_after(60):
                    while before in (client.welcome.incarnation, awaited.welcome.incarnation):
                        events.next_event(0.05)
                        await anyio.sleep(0.05)
                with blocking.connect(nodes[0].socket) as fresh:
                    assert client.welcome.incarnation == awaited.welcome.incarnation == fresh.welcome.incarnation

    anyio.run(main)
    # The other tests need the store, which reconnects too.
    with open_files(nodes[0].files_socket) as files, files.lock("ready", wait_s=60):
        pass


def test_a_directory_whose_path_is_too_long_for_a_socket(nodes, tmp_path, monkeypatch):
    (tmp_path / ("x" * 200)).mkdir()
    monkeypatch.chdir(tmp_path / ("x" * 200))
    Path("f").symlink_to(nodes[0].files_socket)
    with open_files("f") as files:
        Path.cwd().rename(tmp_path / ("y" * 200))
        with files.lock("a"):
            assert locks(nodes[0]) == ["a"]
