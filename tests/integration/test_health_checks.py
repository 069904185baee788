"""`totemctl health` and `totemctl why` on real daemons and stores that hang or stop."""

import json

import pytest

from totemd.cli import ctl
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


def test_hung_stores_stopped_stores_and_lost_quorum(make_loopback, monkeypatch, capsys):
    lab = make_loopback(3)
    lab.start()
    lab.wait_formed()

    def run(*words):
        status = ctl.main(["--socket", str(lab.nodes[0].socket), *words, "--json"])
        return status, json.loads(capsys.readouterr().out)

    def expect(statuses, **expected):
        def matches():
            status, report = run("health", "--timeout", "1")
            return status in statuses and expected.items() <= {(c["id"], c["result"]) for c in report["checks"]}

        assert wait_until(matches, 30), run("health")

    def names_replica(*words):
        status, report = run(*words)
        found = {(each["id"], each["subject"]) for each in report["health"]["checks"]}
        return status == 0 and ("files_replicas", "node:3") in found

    local, *others = lab.start_stores()
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(local.socket))
    # An overloaded test host causes warnings.
    expect((0, 1), ring_progress="passed", files_writable="passed", files_replicas="passed", files_disk="passed")
    others[1].pause()
    try:
        # These commands send no test write, and no write is pending.
        assert wait_until(lambda: names_replica("status") and names_replica("cluster", "status"), 30)
        assert wait_until(lambda: names_replica("top", "--once"), 30)
    finally:
        others[1].resume()
    expect((0, 1), files_replicas="passed")
    for hung, check in ((others, "files_writable"), ([local], "files_store")):
        try:
            for store in hung:
                store.pause()
            expect((2,), **{check: "failed"})
        finally:
            for store in hung:
                store.resume()
    for store in others:
        store.stop()
    expect((2,), quorum="passed", files_writable="failed", files_replicas="failed")
    assert wait_until(lambda: run("why")[1]["cause"] == "files_writable", 30)
    local.stop()
    expect((2,), files_store="failed", files_writable="unknown")
    monkeypatch.delenv("TOTEMD_FILES_SOCKET")
    lab.nodes[2].stop()
    expect((1,), members="failed", quorum_margin="failed", files_store="not_applicable")
    lab.nodes[1].stop()
    expect((2,), quorum="failed")
    lab.nodes[0].stop()
    expect((2,), daemon="failed", quorum="unknown")
