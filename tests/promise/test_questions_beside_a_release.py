"""This release and the previous one ask and answer each other. corosync is not asked ([SRV-14])."""

import time

import pytest
from by_hand import check_logs, ring_settings, run_by, wait_quorate
from runners import released_site

from totemd.client import blocking
from totemd.diagnosis.health.host_reports import current_hosts
from totemd.services.host_reports import REUSE_S
from totemd_lab.namespaces import NamespaceCluster
from totemd_lab.released import PRESENT
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def fresh_reports(client):
    return [each.nodeid for each in current_hosts(client, 20) if each.host and each.age_s < REUSE_S]


def check(site, command):
    names = [node.name for node in site.cluster.nodes]
    logs = site.ask(command, *(f"node log {name} a.service" for name in names))
    assert [log["lines"][0][:19] for log in logs] == [f"a.service on node {nodeid}" for nodeid in (1, 2, 3)]
    # It is refused unless the allowed node answers.
    site.ask(command, *(f"service add web --unit a --allow {name} --dry-run" for name in names))
    for node in site.cluster.nodes:
        with blocking.connect(node.socket) as client:
            assert client.config_validate(client.config_show().text).accepted
            time.sleep(REUSE_S)
            assert wait_until(lambda: fresh_reports(client) == [1, 2, 3], 10)


def test_every_question_is_answered_throughout_an_upgrade(previous_release, tmp_path_factory):
    with released_site(tmp_path_factory.mktemp("q"), previous_release) as site:
        for index in (1, 0, 2):
            site.restart(index, PRESENT)
            check(site, previous_release)
            check(site, PRESENT)
        site.kill_runner(1)
        site.start_runners(previous_release, [1])
        check(site, PRESENT)


@pytest.mark.root
@pytest.mark.corosync
def test_reload_results_and_host_reports_beside_corosync(previous_release, tmp_path_factory):
    directory = tmp_path_factory.mktemp("r")
    with NamespaceCluster(directory, "TTTC", ring_settings("open", directory)) as lab:
        run_by(lab.node(3), previous_release)
        lab.start()
        wait_quorate(lab, lab.nodes)
        for asker in (1, 3):
            with blocking.connect(lab.node(asker).socket) as client:
                found = client.reload()
                assert (found.refused, found.silent) == ((), (4,))
                assert wait_until(lambda: fresh_reports(client) == [1, 2, 3], 10)
        check_logs(lab)
        for asker, broken in ((3, [2]), (1, [2, 3])):
            lab.node(broken[-1]).conf.write_text("totem {")
            with blocking.connect(lab.node(asker).socket) as client:
                assert list(dict(client.reload().refused)) == broken
