"""What each role gets of a unit's journal, and of the lines that are saved at a failure."""

import pytest
from web_cluster import service_runners, web_cluster

from service_site import LEAKED
from totemd.ha.logs import log_path
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

MASKED = ["***", "***", "***", "***-----END PRIVATE KEY-----"]
JOURNAL = "/nodes/1/log?unit=app.service"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with web_cluster(tmp_path_factory.mktemp("logs"), "hake") as cluster, service_runners(cluster) as (host,):
        host.faults.update({"crashes", "leaks"})
        host.journal += [f"line {number}" for number in range(1200)]
        host.journal += LEAKED
        cluster.api("PUT", "/services/app?wait_s=0", {"units": ["app.service"]})
        wait_for("the failure is saved", lambda: saved(cluster, "admin"), 30)
        yield cluster


def saved(cluster, role):
    return [line for node in cluster.api("GET", "/services/app", role=role).body["nodes"] for line in node["log"]]


def test_only_an_admin_reads_the_journal_unmasked(cluster):
    assert cluster.api("GET", f"{JOURNAL}&lines=4").body["lines"] == list(LEAKED)
    for count in range(1, 5):
        assert cluster.api("GET", f"{JOURNAL}&lines={count}", role="oncall").body["lines"] == MASKED[-count:]


def test_the_saved_lines_have_no_secrets_even_in_their_file(cluster):
    assert saved(cluster, "oncall")[-4:] == MASKED
    file = cluster.api("GET", f"/files{log_path('app', 1)}", role="oncall").body
    assert file.decode().splitlines()[-4:] == MASKED


@pytest.mark.parametrize("role", ["viewer", "operator"])
def test_lesser_roles_get_no_lines(cluster, role):
    cluster.api("GET", JOURNAL, role=role, status=403)
    cluster.api("GET", f"/files{log_path('app', 1)}", role=role, status=403)
    assert saved(cluster, role) == []


def test_the_number_of_lines_is_bounded(cluster):
    assert len(cluster.api("GET", JOURNAL).body["lines"]) == 10
    assert len(cluster.api("GET", f"{JOURNAL}&lines=1000").body["lines"]) == 1000
    for count in (0, 1001):
        cluster.api("GET", f"{JOURNAL}&lines={count}", status=400)
