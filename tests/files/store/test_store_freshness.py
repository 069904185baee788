"""A node that may be outdated answers reads with an error, on real daemons and stores."""

import json
import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import msgpack
import pytest
import trio

from totemd.client import Election, NotCurrent, Refused, blocking, open_files, open_files_async
from totemd.client._files import files_at
from totemd.client.api_tokens import authenticate, token_create
from totemd.client.records import as_map
from totemd.client.requests import Request
from totemd.ipc.native.frames import encode_frame
from totemd.testing import Cluster
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime]

READS = {
    "get": lambda files, **how: files.get("/a", **how),
    "stat": lambda files, **how: files.stat("/a", **how),
    "list": lambda files, **how: files.list("/", **how)[0],
    "read_tree": lambda files, **how: files.read_tree("/", **how),
}
OTHER_READS = {
    "locks": lambda files, **how: files.locks(**how),
    "old_versions": lambda files, **how: files.old_versions("/a", **how),
    "old_at": lambda files, **how: files.old_at("/", 0, **how),
    "copy": lambda files, **how: list(files.copy(**how)),
    "watch": lambda files, **how: files.watch("/", **how).close(),
    "cache": lambda files, **how: files.cache("/", **how).close(),
}


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3) as cluster:
        yield cluster


def put(node, data):
    """Write /a as soon as the node can."""

    def attempt():
        with open_files(node.files_socket) as files:
            try:
                return files.put("/a", data)
            except Refused:
                return 0

    wait_for("the write succeeds", attempt, 30)


def totemctl(node, *words):
    command = [Path(sys.executable).with_name("totemctl"), *map(str, words)]
    return subprocess.run(command, env=os.environ | node.environment, capture_output=True, text=True, timeout=60)


@contextmanager
def cut_off(cluster):
    """Yield the third node, once it has missed a write."""
    *majority, alone = cluster.nodes
    put(majority[0], b"old")
    with open_files(alone.files_socket) as files:
        # This waits until the node knows that the write is committed.
        assert files.get("/a").data == b"old"
    cluster.partition(majority, [alone])
    try:
        put(majority[0], b"new")
        yield alone
    finally:
        cluster.heal()
        cluster.wait()


def test_python_reads_fail_without_quorum_unless_they_accept_stale_data(cluster):
    async def read_async(path):
        async with open_files_async(path) as files:
            with pytest.raises(NotCurrent):
                await files.get("/a")
            for opening in (files.watch, files.cache):
                with pytest.raises(NotCurrent):
                    async with opening("/"):
                        pass
            async with files.cache("/", stale=True) as cache:
                assert cache.snapshot().stale
            return await files.get("/a", stale=True)

    with cut_off(cluster) as alone, open_files(alone.files_socket) as files:
        for read in (READS | OTHER_READS).values():
            with pytest.raises(NotCurrent, match="stale=True") as caught:
                read(files)
            assert caught.value.code == "no_quorum"
        assert {read(files, stale=True).stale for read in READS.values()} == {"no_quorum"}
        for read in OTHER_READS.values():
            read(files, stale=True)
        assert trio.run(read_async, alone.files_socket).data == b"old"
        with files_at(alone.files_socket, "mount") as own:
            assert own.get("/a").data == b"old"
    with open_files(alone.files_socket) as files:
        assert files.get("/a").data == b"new"
        assert {read(files, stale=True).stale for read in READS.values()} == {""}


def test_a_read_without_the_argument_is_checked_unless_the_hello_opts_out(cluster):
    def ask(node, hello, do, **arguments):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(30)
            connection.connect(str(node.files_socket))
            connection.sendall(encode_frame({"hello": {"protocol": 1, **hello}}))
            connection.sendall(encode_frame({"id": 1, "do": do, "with": arguments}))
            with connection.makefile("rb") as stream:
                _, reply = (msgpack.unpackb(stream.read(int.from_bytes(stream.read(4)))) for _ in range(2))
        return reply["error"]["code"] if "error" in reply else "ok"

    with cut_off(cluster) as alone:
        assert ask(cluster.nodes[0], {}, "files_get", path="/a") == "ok"
        for hello in ({}, {"client": "python"}, {"check_reads": 0}, {"client": "guest", "check_reads": True}):
            assert ask(alone, hello, "files_get", path="/a") == "no_quorum"
            assert ask(alone, hello, "lock_list") == "no_quorum"
            assert ask(alone, hello, "files_get", path="/a", stale=True) == "ok"
            assert ask(alone, hello, "files_watch", path="/") == "ok"
        for hello in ({"check_reads": False}, {"client": "contender", "role": "runner"}, {"client": "guest"}):
            assert ask(alone, hello, "files_get", path="/a") == "ok"


def test_leader_raises_without_quorum(cluster):
    first, _, last = (Election("/boss", socket=one.socket, files_socket=one.files_socket) for one in cluster.nodes)
    with first.campaign("first"):
        wait_for("the leader is known", last.leader, 10)
        with cut_off(cluster):
            with pytest.raises(NotCurrent):
                last.leader()
            leader = last.leader(stale=True)
            assert (leader.value, leader.stale) == ("first", "no_quorum")


def test_commands_fail_without_quorum_and_keep_a_newer_backup(cluster, tmp_path):
    with cut_off(cluster) as alone:
        refused = totemctl(alone, "files", "get", "/a")
        assert (refused.returncode, refused.stdout, "--stale" in refused.stderr) == (2, "", True)
        old = totemctl(alone, "files", "get", "--stale", "/a")
        assert (old.returncode, old.stdout, "may be outdated" in old.stderr) == (0, "old", True)
        for words in (
            ["files", "ls"],
            ["files", "locks"],
            ["files", "old", "/a"],
            ["files", "du"],
            ["service", "export"],
        ):
            assert totemctl(alone, *words).returncode == 2, words
        assert totemctl(alone, "service", "list").stdout
        for area in ("files", "cluster"):
            archive = tmp_path / area
            assert totemctl(cluster.nodes[0], area, "backup", archive).returncode == 0
            newer = archive.read_bytes()
            refused = totemctl(alone, area, "backup", archive)
            assert (refused.returncode, "--stale" in refused.stderr) == (2, True)
            assert "refusing to replace" in totemctl(alone, area, "backup", "--stale", archive).stderr
            assert archive.read_bytes() == newer
            saved = totemctl(alone, area, "backup", "--stale", "--json", tmp_path / f"old-{area}")
            assert json.loads(saved.stdout)["current"] is False


def test_a_token_gets_no_files_without_quorum(cluster):
    with blocking.connect(cluster.nodes[2].socket) as daemon:
        secret = daemon.call(token_create("deploy", "admin"))
        login = daemon.call(token_create("login", "admin", 600, session=True))
    with cut_off(cluster) as alone:
        with files_at(alone.files_socket, "api") as files:
            files.call(authenticate(secret))
            for read in (*READS.values(), OTHER_READS["old_versions"], OTHER_READS["copy"]):
                for stale in (False, True):
                    with pytest.raises(Refused, match="may have been revoked"):
                        read(files, stale=stale)
            with pytest.raises(Refused, match="may have been revoked"):
                files.log()
            assert not files.status()["writable"]
        with blocking.connect(alone.socket) as daemon:
            daemon.call(authenticate(secret))
            with pytest.raises(Refused, match="no quorum"):
                daemon.call(Request("token_export", {}, as_map))
        with open_files(alone.files_socket) as files:
            files.call(authenticate(login))
            assert files.get("/a", stale=True).data == b"old"


def test_a_read_fails_while_the_daemon_is_frozen(cluster):
    first, _, last = cluster.nodes
    put(first, b"old")
    with open_files(last.files_socket) as files:
        assert files.get("/a").data == b"old"
        last.daemon.pause()
        try:
            put(first, b"new")
            with pytest.raises(NotCurrent, match="does not answer"):
                files.get("/a")
            assert files.get("/a", stale=True).stale == "unconfirmed"
        finally:
            last.daemon.resume()
            cluster.wait()
        assert files.get("/a").data == b"new"


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_a_frozen_store_does_not_answer_before_it_has_read_its_backlog(cluster, is_cut_off):
    *majority, last = cluster.nodes
    put(majority[0], b"old")
    with open_files(last.files_socket, timeout_s=60) as files, ThreadPoolExecutor() as pool:
        assert files.get("/a").data == b"old"
        last.store.pause()
        try:
            if is_cut_off:
                cluster.partition(majority, [last])
            # More than the store reads at once.
            for _ in range(12):
                put(majority[0], bytes(900_000))
            put(majority[0], b"new")
            read = pool.submit(files.get, "/a")
            time.sleep(0.2)
        finally:
            last.store.resume()
        try:
            assert isinstance(read.exception(), NotCurrent) or (not is_cut_off and read.result().data == b"new")
        finally:
            cluster.heal()
            cluster.wait()


def test_reads_in_the_majority_go_on_while_a_node_fails(cluster):
    first, second, last = cluster.nodes
    put(first, b"old")
    ends_at = time.monotonic() + 5

    def write():
        while time.monotonic() < ends_at:
            put(second, b"new")

    with open_files(first.files_socket) as files, ThreadPoolExecutor() as pool:
        writing = pool.submit(write)
        last.pause()
        try:
            while time.monotonic() < ends_at:
                assert files.get("/a").data in (b"old", b"new")
            writing.result()
        finally:
            last.resume()
            cluster.wait()
