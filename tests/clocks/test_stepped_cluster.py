"""Real daemons, stores, alerts and a web service, whose clocks are wrong for a while ([IRR-3])."""

import json
import os
import time
from contextlib import ExitStack

import pytest

from totemd.client import open_files
from totemd.ha.runner.guests.qemu.lifecycle import member_clocks
from totemd.services.questions.clocks import time_between
from totemd_lab.loopback import LoopbackCluster
from totemd_lab.loopback.programs import Program
from totemd_lab.slew import DAY_S, KINDS, NODES, SettableClock, WrongClocks, build_slew
from totemd_lab.waiting import wait_for
from web_service import web_service

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

SEEDS = json.loads(os.environ.get("TOTEMD_CLOCK_SEEDS", f"[0, 3, 5, {KINDS - 1}]"))


@pytest.mark.parametrize("seed", SEEDS)
def test_a_minute_after_the_correction_nothing_is_amiss(tmp_path, monkeypatch, seed):
    wrong = WrongClocks.draw(seed)
    library = build_slew(tmp_path)
    clocks = {nodeid: SettableClock(library, tmp_path / f"clock{nodeid}") for nodeid in NODES}

    def set_clocks(errors_s):
        for nodeid, clock in clocks.items():
            clock.set_error(errors_s.get(nodeid, 0))

    with LoopbackCluster(tmp_path) as cluster, ExitStack() as running:
        began = time.time()
        cluster.provision(len(NODES), token_ms=5000)
        first = cluster.node(1)
        for node in cluster.nodes:
            node.environment = node.store.environment = clocks[node.nodeid].environment
        cluster.start()
        cluster.start_stores()
        with first.client() as client, open_files(first.store.socket) as files:
            tokens = {name: client.token_create(name, "viewer", 40 * DAY_S) for name in ("kept", "revoked")}
            client.token_revoke("revoked")
            versions = [files.put("/a", data) for data in (b"1", b"2")]

        set_clocks(wrong.at_boot)
        for node in map(cluster.node, wrong.at_boot):
            node.store.stop()
            node.stop()
            node.start()
            node.store.start()
            cluster.wait_quorate()
        (tmp_path / "handlers").mkdir(mode=0o755)
        options = ["--here", f"--directory={tmp_path}/handlers", f"--state-dir={tmp_path}", f"--socket={first.socket}"]
        log = tmp_path / "alerts.log"
        alerts = Program("alerts", ["totemd.cli.ctl", "alerts", "follow", *options], log)
        alerts.environment = {**first.environment, "TOTEMD_FILES_SOCKET": str(first.store.socket)}
        alerts.start()
        running.callback(alerts.kill)
        web = running.enter_context(web_service(tmp_path, first.socket, first.store.socket, more=first.environment))
        wait_for("the alert monitor has looked", (tmp_path / "alerts.json").exists, 30)

        set_clocks(wrong.errors_s)
        with first.client() as client, open_files(first.store.socket) as files:
            tokens["meanwhile"] = client.token_create("meanwhile", "viewer", 3600)
            files.put("/a", b"3")
        is_expired = wrong.errors_s[1] > 40 * DAY_S
        assert web.ask("GET", "/api/v1/status", tokens["kept"]).status == (401 if is_expired else 200)
        time.sleep(6)
        first.store.stop()
        first.stop()
        first.start()
        first.store.start()
        cluster.wait_quorate()
        monkeypatch.setenv("TOTEMD_SOCKET", str(first.socket))
        readings = member_clocks()
        set_clocks({})
        time.sleep(60)
        assert 60 <= time_between(readings, member_clocks()) < 120

        assert web.ask("GET", "/api/v1/status", tokens["kept"]).status == 200
        assert web.ask("GET", "/api/v1/status", tokens["meanwhile"]).status == 200
        assert web.ask("GET", "/api/v1/status", tokens["revoked"]).status == 401
        metrics = first.ctl("stats", "--prometheus").stdout.splitlines()
        left_s = [float(line.split()[-1]) for line in metrics if line.startswith("totemd_api_token_expiry_seconds")]
        assert {round(seconds / DAY_S, 1) for seconds in left_s} == {40}
        assert 'totemd_check_failed{check="clock_skew",severity="warning"} 0.0' in metrics
        for node in cluster.nodes:
            with node.client() as client, open_files(node.store.socket) as files:
                assert [old.version for old in files.old_versions("/a")] == versions[::-1]
                assert all(event.time < time.time() for event in client.history())
                assert began < client.history(kinds=["token_action"])[-1].time
        cluster.node(3).kill()

        def is_alerted():
            return any("firing" in line and cluster.node(3).name in line for line in log.read_text().splitlines())

        wait_for(f"the crash is alerted: see {log}", is_alerted, 20)
