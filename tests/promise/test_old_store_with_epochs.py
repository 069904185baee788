"""A released store can join a new cluster and open a new store's database, while fencing tokens keep rising."""

import sys
from contextlib import ExitStack

import pytest

from totemd.client import open_files
from totemd.wire.epochs import EXACT_MAX, is_narrow
from totemd_lab.loopback import managed_cluster, retry_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


@pytest.mark.parametrize("release", ["second_release", "third_release"])
def test_tokens_rise_beside_a_released_store(release, request, tmp_path_factory):
    """FIL-32, FIL-33."""
    old = request.getfixturevalue(release).python
    directory = tmp_path_factory.mktemp("epochs")
    with managed_cluster(directory, 3, token_ms=1000) as cluster, ExitStack() as stack:
        changing, *_ = replicas = cluster.start_stores()
        files, tokens = stack.enter_context(open_files(replicas[1].socket)), []

        def lock_everywhere(*, narrow):
            retry_until("all stores take part", lambda: all(store.is_writable() for store in replicas))
            for store in replicas:
                with open_files(store.socket) as client, client.lock("l") as lock:
                    tokens.append(lock.token)
                    client.put("/shared", b"%d" % lock.token)
            assert is_narrow(tokens[-1]) == narrow
            copies = files.verify()
            assert [(copy.digest, copy.problem) for copy in copies] == [(copies[0].digest, "")] * 3

        lock_everywhere(narrow=True)
        new = sys.executable
        for python, misses_writes in ((old, False), (new, False), (old, True), (old, True), (new, True)):
            changing.stop()
            if misses_writes:
                files.put("/shared", b"missed")
            changing.python = python
            changing.start()
            lock_everywhere(narrow=python == new)
            assert files.continue_above() > tokens[-1]
            lock_everywhere(narrow=python == new)
        assert tokens == sorted(set(tokens))
        assert tokens[-1] < EXACT_MAX
        assert not list(directory.glob("**/aside"))
