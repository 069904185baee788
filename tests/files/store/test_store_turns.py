"""A client that floods the store is named, holds up nobody, and can still learn what became of its writes."""

import os
import socket
import time

import pytest

from lonely_files import LonelyFiles
from totemd.client import open_files
from totemd.files.core import pending
from totemd.files.store import server, store
from totemd.ipc.native.frames import FrameDecoder, encode_frame
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime]


def test_a_flood_that_waits_for_its_turn(tmp_path, monkeypatch):
    with LonelyFiles(tmp_path) as lonely, open_files(lonely.socket) as files:
        with monkeypatch.context() as stuck:
            stuck.setattr(pending, "WINDOW_BYTES", 0)
            with socket.socket(socket.AF_UNIX) as flooder:
                flooder.settimeout(30)
                flooder.connect(str(lonely.socket))
                flooder.sendall(encode_frame({"hello": {"protocol": 1}}))
                decoder = FrameDecoder(server.BOUNDS)
                decoder.append(flooder.recv(4096))
                name = f"{decoder.take()['hello']['session']}.4.{time.time_ns() // 10**6}"
                for ident in range(1, 5):
                    given = {"steps": [{"do": "put", "path": f"/{ident}", "data": bytes(2**20)}], "timeout_s": 100}
                    flooder.sendall(encode_frame({"id": ident, "do": "files_change", "with": given}))
                wait_for("the flood is noticed", lonely.store.flood)
                assert lonely.store.flood().pid == os.getpid()
                files.put("/small", b"x")
                assert files.outcome(name).state == "unknown"
            wait_for("the writes are dropped", lambda: files.outcome(name).state == "not_done")
        files.put("/large", bytes(2**20))
        assert {one.path for one in files.list("/")} - {"/private"} == {"/small", "/large"}


@pytest.mark.parametrize(("memory_mib", "limit_mib"), [(64, 4), (512, 16), (65536, 64)])
def test_the_buffers_follow_the_memory(tmp_path, monkeypatch, memory_mib, limit_mib):
    monkeypatch.setattr(store, "memory_bytes", lambda: memory_mib * 2**20)
    with LonelyFiles(tmp_path) as lonely:
        replica = lonely.store.replica
        assert replica.pending.bytes_max == replica.transfers.buffered_bytes_max == limit_mib * 2**20
