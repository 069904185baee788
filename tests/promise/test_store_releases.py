"""FIL-38: the store works beside the previous release."""

import sys
import threading
from contextlib import contextmanager, suppress
from itertools import count

import pytest

from managed import check_equal, cluster_with_files
from totemd.client import open_files
from totemd.client.errors import TotemdClientError
from totemd.releases import CURRENT, PREVIOUS
from totemd_lab.loopback import wait_writable

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

NEW = sys.executable


def switch(store, python):
    store.stop()
    store.python = python
    store.start()


@contextmanager
def writing(stores):
    """Write through all stores meanwhile, and check at the end that every acknowledged write has survived."""
    acknowledged, is_done = {}, threading.Event()

    def write(index):
        numbers = count()
        while not is_done.wait(0.05):
            path = f"/{index}.{next(numbers)}"
            with suppress(TotemdClientError), open_files(stores[index].socket, timeout_s=2) as files:
                acknowledged[path] = files.put(path, b"x")

    threads = [threading.Thread(target=write, args=(index,)) for index in range(len(stores))]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        is_done.set()
        for thread in threads:
            thread.join()
    check_equal(stores)
    assert len(set(acknowledged.values())) == len(acknowledged) > 0
    with open_files(stores[0].socket) as files:
        assert {path: files.stat(path).version for path in acknowledged} == acknowledged


def test_stores_roll_from_the_previous_release_and_back(previous_release, tmp_path_factory):
    # The daemons keep the previous release, so that the cluster version is not committed.
    with cluster_with_files(tmp_path_factory.mktemp("roll"), previous_release, "hake", "ling", "pike") as cluster:
        stores = cluster.stores
        with writing(stores):
            for python in (NEW, previous_release.python):
                for store in stores:
                    switch(store, python)
                    wait_writable(stores)
                    with open_files(store.socket) as files:
                        version = files.put("/large", bytes(2**20))
                        assert files.get("/large", consistent=True).version == version
                        assert files.stat("/large").version == files.stat("/large", stale=True).version == version
                    upgraded = [one for one in stores if one.python == NEW]
                    oldest = CURRENT if upgraded == stores else PREVIOUS
                    assert all(one.status()["release"] == str(oldest) for one in upgraded)
