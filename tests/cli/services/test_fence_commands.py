"""`totemctl fence` against real daemons and stores, with an agent whose device always fails to switch."""

import json

import pytest

from totemd.admin.replica_setup import forget_device
from totemd.admin.session import Session
from totemd.client import open_files
from totemd.client.api_tokens import authenticate
from totemd.client.errors import Refused
from totemd.files.reserved import FENCE_DEVICES, FENCE_SECRETS
from totemd.ha.core.ports import Power
from totemd.ha.fencing import agent
from totemd.ha.forecast import cluster
from totemd.host.clock import clock
from totemd.releases import ClusterVersion, Part, ProgramVersion
from totemd_lab.loopback import retry_until

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.root]

ADD = "service add web --unit disk.mount --prefer hake --grace 2 --stop-timeout 1"
AGENT = """\
#!/bin/sh
echo '<a><parameters><parameter name="password"/></parameters>
<actions><action name="off"/><action name="status"/><action name="reboot"/></actions></a>'
"""


@pytest.fixture(autouse=True)
def devices(site, tmp_path, monkeypatch):
    monkeypatch.setattr(agent, "_DIRECTORIES", str(tmp_path))
    (tmp_path / "fence_test").write_text(AGENT)
    (tmp_path / "fence_test").chmod(0o755)
    (tmp_path / "device").write_text("\ufefffence_test\r\npassword=hunter2\r\n")
    retry_until("all runners", lambda: not site.ctl(f"fence set hake {tmp_path}/device", None).err)
    assert "without a device: tope" in site.ctl(f"fence set ling {tmp_path}/device").out


def test_a_disk_fails_over_only_while_its_nodes_have_devices(site, tmp_path):
    assert "totemctl fence set" in site.ctl(ADD).err
    site.ctl(f"fence set tope {tmp_path}/device")
    assert "unfenced:" not in str(site.services()["web"]["nodes"])
    for node in ("tope", "ling", "hake"):
        assert f"no automatic takeover from {node}" in site.ctl(f"fence remove {node} --force").err
    site.hake.halt()
    site.wait_for("there is no automatic takeover")


def test_an_old_node_prevents_new_devices_only_while_its_runner_is_connected(site, tmp_path, monkeypatch):
    old = ProgramVersion(1, "hake", Part.RUNNER, "0.3", is_present=False)
    monkeypatch.setattr(cluster, "version_in", lambda ring: ClusterVersion.of([old]))
    set_device = f"fence set tope {tmp_path}/device"
    assert "hake" in site.ctl(set_device, 1).err
    site.hake.halt()
    retry_until("the device is accepted", lambda: not site.ctl(set_device, None).err)
    assert "upgrade it, or it is not fenced" in site.ctl(f"fence set hake {tmp_path}/device").err


def test_a_device_is_removed_only_if_no_service_relies_on_it(site):
    site.changes(f"{ADD} --allow hake,ling")
    assert "protects web" in site.ctl("fence remove ling", 1).err
    site.changes("service set web --allow hake")
    site.ctl("fence remove ling")
    assert "has no fence device" in site.ctl("fence test ling", 1).err


def test_the_advice_for_a_failing_device_works(site):
    site.changes(f"{ADD} --allow hake,ling")
    site.hake.faults.add("hangs")
    site.ctl("service move web ling --no-wait")
    site.wait_for("waits for the fencing of hake, which fails because no route")
    assert "broken on ling, tope: no route" in site.ctl("fence list").out
    site.hake.halt()
    site.wait_for("has disconnected")
    site.changes("service takeover web --yes")
    assert site.active() == ["ling"]


def test_an_admin_token_can_neither_read_nor_change_a_device(site):
    secret = f"{FENCE_SECRETS}/1"
    with open_files(site.tope.store.socket) as files:
        assert b"hunter2" in files.get(secret).data
        assert (files.stat(FENCE_SECRETS).mode, files.stat(secret).mode) == (0o700, 0o600)
        files.call(authenticate(json.loads(site.ctl("token create fence --role admin --json").out)["token"]))
        assert "hunter2" not in repr(files.read_tree("/").entries) + site.ctl("fence list --json").out
        for attempt in (
            lambda: files.get(secret),
            lambda: files.put(secret, b""),
            lambda: files.rename(FENCE_SECRETS, "/other"),
            lambda: files.remove(f"{FENCE_DEVICES}/1"),
        ):
            with pytest.raises(Refused, match="only root on a node"):
                attempt()


def test_a_password_in_the_process_list_gets_a_warning(site, tmp_path):
    assert not site.ctl("fence test ling").err
    (tmp_path / "fence_test").write_text(AGENT.replace("<parameters>", '<parameters><parameter name="snmp_version"/>'))
    for command in ("fence test ling", f"fence set ling {tmp_path}/device"):
        assert "fence_test shows the secret of password to all local users" in site.ctl(command).err


def test_a_removed_node_loses_its_device(site, monkeypatch):
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(site.tope.store.socket))
    assert agent.call_stored(2, "off", clock() + 30) == (Power.OFF, "")
    with Session(store_socket=str(site.tope.store.socket), token=None) as session:
        before = {entry.path for entry in session.store.list(FENCE_SECRETS)}
        for nodeid in (2, 3):
            forget_device(session, nodeid)
        assert session.warnings == []
        assert before - {entry.path for entry in session.store.list(FENCE_SECRETS)} == {f"{FENCE_SECRETS}/2"}
    assert agent.call_stored(2, "off", clock() + 30)[0] is Power.UNKNOWN


def test_a_node_gets_several_devices_in_one_command(site, tmp_path):
    (tmp_path / "second").write_text("fence_test\npassword=other")
    set_device = f"fence set ling {tmp_path}/device"
    assert "are the same" in site.ctl(f"{set_device} {tmp_path}/device", 1).err
    site.ctl(f"{set_device} {tmp_path}/second --timeout 9")
    assert "ling: fence_test and fence_test, timeout 9 s" in site.ctl("fence list").out
    assert site.ctl("fence test ling").out.count("ling is on") == 2
    (tmp_path / "fence_test").write_text(f"{AGENT}! grep -q other")
    assert "fence device 2 of ling fails" in site.ctl("fence test ling", 1).err
    (tmp_path / "second").write_text("fence_crosslink")
    assert "does not switch power" in site.ctl(f"{set_device} {tmp_path}/second --force", 1).err
    assert "replaces" in site.ctl(set_device).out


def test_a_service_says_whether_it_is_fenced(site):
    add = "service add web --unit ha-qemu@a.service --prefer"
    assert "by powering it off" in site.ctl(f"{add} hake --dry-run").out
    assert "not automatic, because ha-qemu@a.service is a guest" in site.ctl(f"{add} tope --dry-run").out
    assert "not automatic" in site.ctl(f"{add} hake --fencing none --dry-run").out
    assert "Failover: starts" in site.ctl(f"{add} tope --acknowledge unfenced:ha-qemu@a.service --dry-run").out

    add = "service add web --unit nginx.service --prefer tope --fencing power"
    assert "has no device" in site.ctl(add).err
    assert not site.changes(add)
    assert "protects web" in site.ctl("fence remove ling", 1).err
    site.changes("service set web --clear fencing")

    site.changes("service set web --unit disk.mount --clear prefer --allow hake,ling")
    assert "--fencing auto" in site.ctl("service set web --fencing none").err


def test_a_service_that_has_cost_a_host_says_so_and_its_advice_works(site):
    site.changes(f"{ADD} --watchdog 2")
    site.hake.faults.add("hangs")
    site.ctl("service move web ling --no-wait")
    site.wait_for("did not stop on hake")
    site.hake.halt()
    site.wait_for("no other host will be")
    assert site.changes(site.services()["web"]["reason"].split("`")[-2].removeprefix("totemctl "))
    assert "no other host" not in site.services()["web"]["reason"]
    assert site.active() == ["ling"]


def test_a_takeover_does_not_forget_that_the_service_has_run(site):
    site.changes("service add web --unit nginx.service --prefer hake")
    site.hake.faults.add("hangs")
    site.ctl("service move web ling --no-wait")
    site.wait_for("did not stop on hake")
    for host in (site.ling, site.tope):
        host.faults.update(("crashes", "hangs"))
    site.hake.halt()
    site.wait_for("has disconnected")
    site.ctl("service takeover web --yes --timeout 1", None)
    site.wait_for("did not stop on")
    assert "never run" not in site.services()["web"]["reason"]


def test_a_suspended_service_says_why_and_its_advice_works(site):
    site.hake.faults.update(("crashes", "hangs"))
    site.ctl(f"{ADD} --watchdog 2 --no-wait")
    site.wait_for("no host is fenced for it")
    site.hake.halt()
    site.wait_for("suspended, because hake was reset")
    service = site.services()["web"]
    assert (service["state"], site.active()) == ("failed", [])
    assert "suspended, because hake" in " ".join(site.ctl("health", None).out.split())
    assert site.changes(service["reason"].split("`")[-2].removeprefix("totemctl "))
    assert len(site.active()) == 1


def test_a_blocked_service_that_has_never_run_can_be_removed_as_advised(site):
    site.hake.faults.update(("crashes", "hangs"))
    site.ctl(f"{ADD} --watchdog 2 --no-wait")
    site.wait_for("no host is fenced for it")
    assert site.changes(site.services()["web"]["reason"].split("`")[1].removeprefix("totemctl "))
    assert site.services()["web"]["state"] == "blocked"
    site.hake.faults.remove("hangs")
    site.wait_for("stopped")
    assert site.changes("service remove web")
    assert not site.services()
