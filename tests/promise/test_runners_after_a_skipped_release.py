"""Beside a node that is too old, a service keeps one owner, and the status says what to do ([OWN-27])."""

import pytest
from runners import released_site

from managed import start_all, stop_all
from totemd.ha.core.placing.eligibility import TOO_OLD
from totemd_lab.loopback import settled
from totemd_lab.released import FIFTH_RELEASE, PRESENT, RELEASES
from totemd_lab.waiting import wait_for

pytestmark = [
    pytest.mark.slow,
    pytest.mark.realtime,
    pytest.mark.long,
    pytest.mark.forked,
    pytest.mark.parametrize("release_with_services", RELEASES[2:-1], indirect=True, ids=lambda commit: commit[:7]),
]


@pytest.fixture
def site(release_with_services, tmp_path_factory):
    """A released cluster, in which tope runs the service web."""
    with released_site(tmp_path_factory.mktemp("s"), release_with_services) as site:
        site.ask(release_with_services, "service add web --unit nginx --prefer tope,hake --grace 15")
        yield site


def status(site):
    return site.ask(PRESENT, "service list")[0]["services"][0]


def wait_until_only_tope_is_too_old(site):
    wait_for("tope is too old", lambda: [node["problem"] for node in status(site)["nodes"]] == ["", "", TOO_OLD], 60)


def refusal(site, line):
    (ended,) = site.run(PRESENT, line)
    assert ended.status == 1, ended
    return ended.out + ended.errors


def test_an_old_owner_is_left_behind_then_cut_off_and_returns(site, release_with_services):
    site.restart(0, PRESENT, writable=[])
    site.restart(1, PRESENT, writable=[0, 1])
    wait_until_only_tope_is_too_old(site)
    assert site.starts("web") == ["tope"]
    assert TOO_OLD in status(site)["reason"]
    if release_with_services.commit != FIFTH_RELEASE:
        assert "too old to be asked" in refusal(site, "node log tope a.service")
    (why,) = site.run(PRESENT, "why")
    assert "an upgrade has skipped a release" in why.out
    assert "install this node's version" in why.out

    # Its runner lives on, and has to stop the service by itself.
    site.cluster.nodes[2].kill()
    wait_for("the takeover", lambda: site.starts("web") == ["tope", "hake"], 90)
    assert "on tope (absent" in refusal(site, "service add app --unit app --memory 1M --force")

    site.cluster.nodes[2].start()
    settled(site.cluster.nodes)
    wait_for("its runner is back", lambda: site.connected() == 3, 60)
    wait_until_only_tope_is_too_old(site)
    assert TOO_OLD in refusal(site, "service move web tope")

    site.restart(2, PRESENT)
    site.ask(PRESENT, "service move web tope", "service add app --unit app --memory 1M")
    assert site.starts("web") == ["tope", "hake", "tope"]


def test_an_old_runner_that_can_still_write_hands_its_service_over(site, release_with_services):
    site.close()
    stop_all(site.cluster)
    start_all(site.cluster, PRESENT)
    site.start_runners(release_with_services, [2])
    wait_for("it starts the service again", lambda: site.starts("web") == ["tope", "tope"], 90)
    site.start_runners(PRESENT, [0, 1])
    wait_until_only_tope_is_too_old(site)
    (removal,) = site.run(release_with_services, "files rm /totemd-services/owners/web")
    assert removal.status == 1
    site.ask(PRESENT, "node drain tope")
    assert site.starts("web") == ["tope", "tope", "hake"]
