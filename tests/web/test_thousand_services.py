"""Commands and the API on real daemons and stores with 1000 services. Few run, because the runners share a thread."""

import pytest
from web_cluster import service_runners, web_cluster

from service_site import Site
from totemd.admin.nodes import power
from totemd.client import open_files
from totemd.documents import encode
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.paths import DEFINITIONS
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.root]


def test_no_result_is_too_large_and_no_output_too_long(tmp_path, monkeypatch):
    # These hosts stay in the ring when they are told to power off.
    monkeypatch.setattr(power, "LEAVE_S", 0.1)
    with web_cluster(tmp_path, "hake", "ling", "tope") as cluster, service_runners(cluster) as hosts:
        site = Site(hosts)
        site.ctl("service add first --unit first.service")
        steps = []
        for n in range(998):
            definition = Definition(Resources((f"s{n}.service",)), started=n < 30)
            steps.append({"do": "put", "path": f"{DEFINITIONS}/s{n:03}", "data": encode(definition)})
        with open_files(cluster.stores[0].socket) as files:
            for start in range(0, len(steps), 250):
                files.change(steps[start : start + 250])
        wait_for("all have started", lambda: all(site.active(f"s{n:03}") for n in range(30)), 60)
        assert "last is running" in site.ctl("service add last --unit last.service --timeout 60").out
        drained = site.ctl("node drain ling --timeout 90")
        assert len((drained.out + drained.err).splitlines()) < 30
        assert site.ctl("service list").out.count("\n") > 1000
        site.ctl(f"stats --textfile {tmp_path}/metrics")
        assert (tmp_path / "metrics").read_text().count("\ntotemd_service_running{") == 1000
        assert "formed a ring" in site.ctl("history --limit 1000").out
        assert "1000 services" in site.ctl(f"cluster backup {tmp_path}/backup").out
        assert len(cluster.api("GET", "/services").body["services"]) == 1000
        for key, request, count in (("a", "POST /services/last/restart", 1), ("b", "PUT /maintenance?wait_s=0", 1000)):
            result = cluster.api(*request.split(), Idempotency_Key=key).body
            assert len(result["overview"]["services"]) == count
            assert cluster.api("GET", f"/tasks/{key}").body == result
        site.ctl("service maintenance off --timeout 60")
        shutdown = site.ctl("cluster shutdown --yes")
        assert len(shutdown.err.splitlines()) < 30
