"""`totemctl cluster shutdown` when it does not get as far as a poweroff (OWN-21). These hosts have no systemd."""

import pytest

from totemd.admin.errors import CommandError
from totemd.admin.nodes import power
from totemd.admin.session import Session
from totemd.releases import ClusterVersion, Part, ProgramVersion
from totemd_lab.loopback import retry_until

pytestmark = [pytest.mark.realtime, pytest.mark.long, pytest.mark.slow]

SHUTDOWN = "cluster shutdown --yes"


@pytest.fixture(autouse=True)
def web(site):
    site.changes("service add web --unit nginx.service --prefer hake")
    yield
    assert not any(host.task and host.task.done() for host in site.hosts), "a host has powered off"


def session_of(host, progress):
    return Session(str(host.node.socket), str(host.store.socket), token=None, progress=progress)


def test_a_refusal_stops_nothing(site, monkeypatch):
    assert "add --yes" in site.ctl("cluster shutdown", 1).err
    for scope in ("", " web"):
        site.changes(f"service maintenance on{scope}")
        assert f"maintenance off{scope}`" in site.ctl(SHUTDOWN, 1).err
        site.changes(f"service maintenance off{scope}")
    monkeypatch.setattr(power, "ANSWER_S", 1.0)
    site.ling.halt()
    assert "not running on ling" in site.ctl(SHUTDOWN, 1).err
    site.ling.boot()
    old = ProgramVersion(site.ling.node.nodeid, "ling", Part.RUNNER, "0.5.0", is_present=True)
    monkeypatch.setattr("totemd.ha.forecast.cluster.version_in", lambda ring: ClusterVersion.of([old]))
    assert "too old" in site.ctl(SHUTDOWN, 1).err
    assert site.hake.workloads["web"].stops == 0


def test_the_wait_is_explained_and_an_interruption_undoes_it(site):
    def progress(text):
        if text == "service web is stopped":
            site.wait_for("starts again after the shutdown")
            assert "`totemctl cluster shutdown` was run on" in site.services()["web"]["reason"]
            assert "already running" in site.ctl(SHUTDOWN, 1).err
            assert site.active() == []
            raise KeyboardInterrupt

    with session_of(site.ling, progress) as session, pytest.raises(KeyboardInterrupt):
        power.shut_down_cluster(session)
    assert "services start again" in session.warnings[0]
    retry_until("the service runs", lambda: site.services()["web"]["state"] == "running")


def test_the_conditions_are_checked_again_before_the_poweroff(site):
    def progress(text):
        if text == "waiting for totemd-services on all nodes":
            site.changes("service maintenance on")

    with session_of(site.ling, progress) as session, pytest.raises(CommandError, match="in maintenance"):
        power.shut_down_cluster(session)


def test_a_timeout_undoes_it(site, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(site.hake.workloads["web"], "update", lambda: None)
        assert "on hake have not stopped within 2 s" in site.ctl(f"{SHUTDOWN} --timeout 2", 1).err
    retry_until("the service runs", lambda: site.services()["web"]["state"] == "running")
