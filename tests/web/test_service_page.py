"""A service's page shows the same conditions as its status."""

import json
import re

import pytest
from web_cluster import service_runners, web_cluster

from service_site import Site
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


def test_the_page_lists_each_node_s_conditions_until_they_end(tmp_path):
    with web_cluster(tmp_path, "hake", "ling", "tope") as cluster, service_runners(cluster) as hosts:
        login = cluster.web.ask("POST", "/login", "", cluster.tokens["viewer"], Origin=cluster.web.url)

        def on_page():
            page = cluster.web.ask("GET", "/view/services?name=web", login.body["session"])
            assert page.status == 200
            return re.findall(r'data-condition="([^"]*)" data-effect="([^"]*)"', page.body.decode())

        def in_status():
            nodes = cluster.api("GET", "/services/web").body["nodes"]
            return [(one["id"], one["effect"]) for node in nodes for one in node["conditions"]]

        Site(hosts).ctl("service add web --unit nginx --prefer hake")
        hosts[0].faults.add("lingers")
        hosts[1].faults.update(("lingers", "missing"))
        effects = ["warns", "bars", "warns"]
        wait_for("the status has them", lambda: [effect for _, effect in in_status()] == effects)
        wait_for("the page has them", lambda: on_page() == in_status())
        admin = cluster.web.ask("POST", "/login", "", cluster.tokens["admin"], Origin=cluster.web.url)
        page = cluster.web.ask("GET", "/view/services?name=web", admin.body["session"]).body.decode()
        buttons = map(json.loads, re.findall(r"data-action='([^']*)'>Accept<", page))
        assert [button["body"] for button in buttons] == [{"ids": ["kill-mode:nginx.service"]}] * 2
        for host in hosts:
            host.faults.clear()
        wait_for("they have ended", lambda: not on_page())
