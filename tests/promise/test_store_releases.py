"""FIL-38: the store works beside the previous release. Beside an older one nothing is lost, and it says what to do."""

import sys
import threading
from contextlib import contextmanager, suppress
from itertools import count

import pytest

from managed import check_equal
from totemd.cli.files.reading import status_text
from totemd.client import Refused, open_files
from totemd.client.errors import TotemdClientError
from totemd.client.files import lock_acquire
from totemd.releases import CURRENT, PREVIOUS
from totemd_lab.loopback import Witness, managed_cluster, retry_until, wait_writable

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

NEW = sys.executable
ADVICE = f"is older than {PREVIOUS}"


def switch(store, python):
    store.stop()
    store.python = python
    store.start()


def wait_stopped(*stores):
    retry_until(
        "the stores are stopped", lambda: all((one.status() or {}).get("reason") == "upgrade" for one in stores)
    )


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


def take_lock(store, name):
    """Return the fencing token, and leave the lock held. Raise Refused if it is not to be had."""
    with open_files(store.socket) as files:
        return files.call(lock_acquire(name, 600_000))


def test_stores_roll_from_the_previous_release_and_back(previous_release, tmp_path_factory):
    with managed_cluster(tmp_path_factory.mktemp("roll"), 3, token_ms=3000) as cluster:
        for store in cluster.stores:
            store.python = previous_release.python
        stores = cluster.start_stores()
        with writing(stores):
            for python in (NEW, previous_release.python):
                for store in stores:
                    switch(store, python)
                    wait_writable(stores)
                    with open_files(store.socket) as files:
                        version = files.put("/large", bytes(2**20))
                        assert files.get("/large", consistent=True).version == version
                    upgraded = [one for one in stores if one.python == NEW]
                    oldest = CURRENT if upgraded == stores else PREVIOUS
                    assert all(one.status()["release"] == str(oldest) for one in upgraded)
        assert not any(ADVICE in store.log.read_text() for store in stores)


@pytest.mark.parametrize("release", ["second_release", "third_release", "fourth_release", "fifth_release"])
def test_skipping_a_release_loses_nothing(release, previous_release, request, tmp_path_factory):
    old = request.getfixturevalue(release).python
    with managed_cluster(tmp_path_factory.mktemp("skip"), 3, token_ms=3000) as cluster:
        for store in cluster.stores:
            store.python = old
        first, second, third = stores = cluster.start_stores()
        tokens = [take_lock(first, "old")]
        with writing(stores):
            switch(third, NEW)
            wait_stopped(*stores)
            for store in stores:
                with pytest.raises(Refused, match=ADVICE if store is third else "upgrade"):
                    take_lock(store, "new")
            assert ADVICE in third.log.read_text()

            switch(second, previous_release.python)
            wait_writable([second, third])
            wait_stopped(first)
            tokens.append(take_lock(second, "previous"))

            switch(second, NEW)
            wait_writable([second, third])
            tokens.append(take_lock(second, "new"))

            switch(first, old)
            wait_stopped(first)
            wait_writable([second, third])
            tokens.append(take_lock(third, "after a return"))
            status = third.status()
            assert [copy["here"] for copy in status["copies"]] == [False, True, True]
            assert f"on {status['copies'][0]['name']} {ADVICE}" in status_text(status)
            with pytest.raises(Refused, match="upgrade"):
                take_lock(first, "new")

            switch(first, NEW)
            wait_writable(stores)
        assert third.status()["outdated"] == []
        assert tokens == sorted(set(tokens))
        with open_files(first.socket) as files:
            assert set(tokens) <= {lock.token for lock in files.locks()}


def test_a_store_that_writes_with_the_witness_goes_on_when_an_outdated_one_returns(fifth_release, tmp_path_factory):
    directory = tmp_path_factory.mktemp("pair")
    with managed_cluster(directory, 2, token_ms=3000) as cluster, Witness(directory) as witness:
        witness.enrol(*(node.socket for node in cluster.nodes))
        returning, survivor = stores = cluster.start_stores()
        retry_until("the files are covered", lambda: all(one.status()["witness"] == "ready" for one in stores))
        with writing(stores):
            returning.stop()
            retry_until("the survivor has the vote", lambda: survivor.status()["witness"] == "alone")
            returning.python = fifth_release.python
            returning.start()
            wait_stopped(returning)
            assert take_lock(survivor, "alone")
            switch(returning, NEW)
            retry_until("the files are covered again", lambda: survivor.status()["witness"] == "ready")


def test_a_store_waits_for_its_outdated_daemon_to_be_restarted(fifth_release, tmp_path_factory):
    with managed_cluster(tmp_path_factory.mktemp("daemon"), 1) as cluster:
        (node,), (store,) = cluster.nodes, cluster.stores
        switch(node, fifth_release.python)
        store.start()
        retry_until("the store says why", lambda: "restart totemd to finish the upgrade" in store.log.read_text())
        retry_until(
            "so does its status", lambda: "restart it after an upgrade" in (store.status() or {"text": ""})["text"]
        )
        switch(node, NEW)
        wait_writable([store])
