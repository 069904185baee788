"""`totemctl service` and the other commands that deal with services, on real daemons and stores."""

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import datetime
from pathlib import Path

import pytest

from service_site import running_site
from totemd.client import blocking, open_files
from totemd.client.errors import Refused
from totemd.ha.admin.defining import Proposal
from totemd.ha.admin.operations import Admin
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, POLICY, ROOT
from totemd.ha.status import STATES
from totemd_lab.loopback import retry_until

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.long]

# The long grace period keeps a busy test machine from stopping the service.
ADD = "service add web --unit nginx --address 192.0.2.10/24 --prefer hake,ling --grace 60"


@pytest.mark.gate
@pytest.mark.slow
def test_each_command_has_taken_effect_when_it_returns_and_is_idempotent(site):
    assert "No services" in site.ctl("service status").out
    for line, nodes in [
        (ADD, ["hake"]),
        ("service move web tope", ["tope"]),
        ("service stop web", []),
        (f"{ADD} --unit second --replace", []),
        ("service start web", ["hake"]),
        ("node drain hake", ["ling"]),
        ("node undrain hake", ["ling"]),
        ("service set web --check-failures 5", ["ling"]),
        ("service maintenance on web", ["ling"]),
        ("service maintenance off web", ["ling"]),
        ("service maintenance on", ["ling"]),
        ("service maintenance off", ["ling"]),
        (f"{ADD} --replace", ["ling"]),
        ("service add web --unit nginx --allow 3 --grace 60 --replace", ["tope"]),
        ("service remove web", []),
    ]:
        for changed in (True, False):
            assert (site.changes(line), site.active()) == (changed, nodes), line
    assert not site.services()


def test_add_and_status_name_each_nodes_problem(site):
    site.hake.faults.add("missing")
    site.ling.faults.add("lingers")
    added = site.ctl(ADD)
    assert "web is running on ling: the service went to the first available node" in added.out
    assert "hake cannot run web: the unit is not installed" in added.err
    assert "on ling: the unit leaves processes behind" in added.err
    assert "to hake: the unit is not installed" in site.ctl("service move web hake", 1).err
    site.tope.halt()
    site.wait_for("totemd-services is not running")
    assert "no automatic takeover because no other node can run the service" in site.ctl(ADD).err
    for line in ("node drain ling", "service move web", "cluster leave"):
        assert "no other node can run web (hake: the unit" in site.ctl(line, 1, on=site.ling).err
    shown = site.ctl("service status web").out
    assert f"Fencing token:  {site.ling.workloads['web'].token}\n" in shown
    assert "On tope:        unavailable: totemd-services is not running" in shown
    site.tope.boot()
    assert site.changes("service move web tope")


@pytest.mark.slow
def test_mistakes_are_explained_and_change_nothing(site):
    site.changes(ADD)
    before = site.services()
    for line, status, text in [
        ("add db", 64, "--unit or --address"),
        ("add db --unit a --interface eth0", 64, "needs --address"),
        ("add ../policy --unit a", 1, "invalid name"),
        ("add db --unit a;b", 1, "invalid unit"),
        ("add db --unit totemd", 1, "every node"),
        ("add db --unit nginx.service", 1, "belongs to service web"),
        ("add db --address 192.0.2.10/25", 1, "belongs to service web"),
        ("add db --address 192.0.2.11", 1, "prefix length"),
        ("add db --unit a --check ftp://x", 1, "invalid check"),
        ("add db --unit a --grace 0", 1, "invalid grace period"),
        ("add db --unit a --watchdog 2", 1, "invalid watchdog timeout"),
        ("add db --unit a --prefer hake,cod", 1, "'cod' is not a node"),
        ("add db --unit a --prefer hake --allow ling", 1, "change --prefer, or add hake to --allow"),
        ("add db --unit a --failback", 1, "needs --prefer"),
        ("add db --unit php8.2-fpm", 1, "did you mean php8.2-fpm.service?"),
        ("add db --unit postgresql@9.6-main", 1, "did you mean postgresql@9.6-main.service?"),
        ("add db --unit postgresql@", 1, "name an instance"),
        ("add db --unit /srv", 1, "systemd-escape"),
        ("add db --unit a --shared a", 1, "cannot be both"),
        ("add db --unit a --shared a/b", 1, "invalid shared unit"),
        ("set web", 64, "at least one setting"),
        ("set web --check tcp://a:1 --clear check", 64, "both given and cleared"),
        ("set web --clear unit --clear address", 1, "needs 1 to 64"),
        ("set web --check-interval 0", 1, "invalid check interval 0 s: expected 0.1 to 3600 s"),
        ("set web --check-timeout 2h", 1, "invalid check timeout"),
        ("set web --startup-time 0", 1, "invalid startup time"),
        ("set web --stop-limit 0", 1, "invalid stop limit"),
        *((f"set web --check-command '{text}'", 1, "invalid check command") for text in (" ", "a\nb", "x" * 1001)),
        ("acknowledge web nothing", 1, "has no warning 'nothing'"),
        *((f"{verb} db", 1, "no service") for verb in ("set --failback", "restart", "acknowledge", "maintenance on")),
        ("add web --unit a", 1, "--replace"),
        *((f"{verb} \x1b", 1, "known services: web") for verb in ("status", "start", "stop", "move", "takeover")),
    ]:
        assert text in site.ctl(f"service {line}", status).err
    assert not site.changes("service takeover web --yes")
    assert not site.changes("service remove ../policy")
    assert site.services() == before


@pytest.mark.parametrize(("ring", "given"), [("192.0.2.1", "192.0.2.1/24"), ("2001:db8::1", "2001:DB8:0::1/64")])
def test_a_ring_address_is_refused(site, monkeypatch, ring, given):
    real = blocking.BlockingClient.nodes
    monkeypatch.setattr(blocking.BlockingClient, "nodes", lambda me: [replace(real(me)[0], address=ring)])
    assert "is a ring address of hake" in site.ctl(f"service add web --address {given}", 1).err


def test_a_watchdog_timeout_must_outlast_the_stops_of_other_services(site):
    site.ctl("service add a --unit a --stop-timeout 5 --watchdog 10 --no-wait")
    assert "--watchdog timeout of service b (5 s)" in site.ctl("service add b --unit b --watchdog 5", 1).err
    assert (
        "--watchdog timeout of service a (10 s)"
        in site.ctl("service add b --unit b --stop-timeout 9.5 --watchdog 20", 1).err
    )
    assert site.changes("service add b --unit b --stop-timeout 9 --watchdog 10 --no-wait")


def test_add_and_status_say_when_quorum_can_overlap(site, monkeypatch):
    real = blocking.BlockingClient.status
    monkeypatch.setattr(blocking.BlockingClient, "status", lambda me: replace(real(me), quorum_overlap="of two_node"))
    assert "no automatic takeover because of two_node" in site.ctl(ADD).err
    site.hake.halt()
    site.wait_for("no automatic takeover because of two_node; if hake is powered off")


@pytest.mark.slow
def test_a_service_that_fails_everywhere_is_reported_and_start_retries_it(site):
    for host in site.hosts:
        host.faults.add("crashes")
    error = site.ctl(ADD, 1).err
    assert "hake, ling, tope: the service failed repeatedly" in error
    assert "Log of the last failure on hake:\n  journal line 40" in error
    assert "web has failed" in site.ctl("service status", 3).out
    assert "resets the failure counts" in site.ctl("service move web ling", 1).err
    site.ling.faults.clear()
    assert site.changes("service start web")
    assert site.active() == ["ling"]


@pytest.mark.slow
def test_a_move_that_ends_elsewhere_fails(site):
    site.changes(ADD)
    site.tope.faults.add("crashes")
    assert "not on tope: the service failed repeatedly" in site.ctl("service move web tope", 1).err
    assert "running on ling" in site.ctl("service move web").out


def test_a_request_stands_after_a_timeout(site):
    site.hake.faults.add("slow")
    assert "request was submitted" in site.ctl(f"{ADD} --no-wait").out
    site.wait_for('"starting"')
    assert "the nodes will keep trying: web is starting on hake" in site.ctl("service start web --timeout 0", 1).err
    site.hake.faults.clear()
    site.wait_for('"running"')


def test_a_blocked_service_moves_only_after_its_owner_is_gone_and_that_is_confirmed(site):
    site.changes(ADD)
    site.hake.faults.add("hangs")
    for line in ("move web ling", "remove web", "add web --unit a --replace", "takeover web --yes"):
        assert "did not stop on hake" in site.ctl(f"service {line}", 1).err
    site.hake.halt()
    site.wait_for("the last attempt to stop the service")
    assert "add --yes" in site.ctl("service takeover web", 1).err
    assert not site.active()
    assert [site.changes("service takeover web --yes") for _ in range(2)] == [True, False]
    assert site.active() == ["ling"]


@pytest.mark.slow
def test_a_renamed_service_waits_for_the_takeover_of_its_former_name(site):
    site.changes(ADD)
    site.hake.faults.add("hangs")
    site.ctl("service move web ling", 1)
    site.hake.halt()
    site.wait_for("the last attempt to stop the service")
    site.ctl("files mv /totemd-services/definitions/web /totemd-services/definitions/shop")
    site.wait_for("totemctl service takeover web`")
    site.ctl("service takeover web", 1)
    assert not site.active()
    assert site.changes("service takeover web --yes")
    site.wait_for("totemctl service acknowledge shop no-guard:1`")
    assert site.changes("service acknowledge shop no-guard:1")
    site.wait_for('"running"')


@pytest.mark.slow
def test_maintenance_refuses_changes_and_leaves_a_lost_owner_to_the_administrator(site):
    site.changes(ADD)
    site.changes("service maintenance on")
    site.hake.halt()
    site.wait_for("maintenance mode prevents a failover")
    for line in ("stop web", "move web", "remove web", "add db --unit a", "takeover web --yes"):
        assert "maintenance is on" in site.ctl(f"service {line}", 1).err
    assert "web is lost" in site.ctl("service maintenance off --timeout 30").out
    assert "running on ling: hake was declared powered off" in site.ctl("service takeover web --yes").out


@pytest.mark.slow
def test_a_service_whose_owner_is_lost_can_be_removed(site):
    site.changes("service add web --unit a --allow hake --grace 2 --stop-timeout 0.5")
    site.hake.halt()
    site.wait_for("no other node can run the service (")
    assert "a.service may still be active on hake" in site.ctl("service add web --unit b --replace", 1).err
    assert site.changes("service remove web")


def test_of_concurrent_adds_with_one_unit_only_one_succeeds(site):
    def add(number):
        host = site.hosts[number % 3]
        with blocking.connect(host.node.socket) as daemon, open_files(host.store.socket) as files:
            try:
                return Admin(daemon, files).define(Proposal(f"s{number}", {"units": ("a.service",)})).changed
            except Refused as error:
                return error.code

    with ThreadPoolExecutor(6) as pool:
        assert sorted(map(str, pool.map(add, range(6)))) == ["True", *["invalid"] * 5]


def test_damaged_and_exposed_files_are_reported_and_can_be_repaired(site):
    site.changes(ADD)
    with open_files(site.tope.store.socket) as files:
        for path in (f"{DEFINITIONS}/web", f"{DEFINITIONS}/junk", POLICY):
            files.put(path, b"{")
        assert "web is invalid: invalid JSON" in site.ctl("service status web", 3).out
        assert "policy is invalid" in site.ctl("service remove junk", 1).err
        assert site.changes("service maintenance off")
        assert site.changes("service remove junk")
        assert "only a stopped service" in site.ctl("service remove web", 1).err
        assert site.changes(f"{ADD} --replace")
        files.set_rights(DEFINITIONS, mode=0o777)
        assert "users other than root" in site.ctl(f"{ADD} --replace", 1).err
    assert site.active() == ["hake"]


@pytest.mark.slow
@pytest.mark.parametrize("way", ["restore", "import", "put"])
def test_a_restore_brings_back_definitions_but_not_owners(site, tmp_path, way):
    site.changes(ADD)
    site.changes("service add db --unit db --grace 60")
    site.ctl(f"files backup {tmp_path}/all.tar")
    site.ctl(f"files get -r {ROOT} {tmp_path}/tree")
    # --at takes whole seconds.
    second = int(time.time()) + 1
    retry_until("the next second", lambda: time.time() > second)
    then = datetime.fromtimestamp(second).isoformat()
    site.changes("service remove db")
    site.changes("service move web ling")
    token = site.services()["web"]["token"]
    lines = {
        "restore": f"--at {then} /",
        "import": f"--replace {tmp_path}/all.tar",
        "put": f"-r {ROOT} {tmp_path}/tree",
    }
    site.ctl(f"files {way} {lines[way]}")
    assert (site.services()["web"]["token"], site.active()) == (token, ["ling"])
    retry_until("the restored service starts", lambda: site.active("db"))
    assert "could start a service on two nodes" in site.ctl(f"files restore --at {then} {OWNERS}/web", 1).err


@pytest.mark.slow
@pytest.mark.parametrize("line", ["cluster leave", "node remove hake --force"])
def test_services_move_before_their_node_is_removed_and_status_works_without_quorum(tmp_path_factory, line):
    with running_site(tmp_path_factory.mktemp("ha")) as site:
        for host in site.hosts:
            host.boot()
        site.changes(ADD)
        site.ctl(line, on=site.hake if "leave" in line else site.tope)
        assert site.active() == ["ling"]
        retry_until("the drain is forgotten", lambda: "Drained" not in site.ctl("service list").out)
        site.ling.node.kill()
        site.wait_for("this node has no quorum")
        assert "last known state is 'running' on ling" in site.ctl("service status web", 2).out
        site.ctl("service stop web", 2)


def test_the_manual_explains_every_state():
    page = (Path(__file__).parents[3] / "docs/service-reference.md").read_text().lower()
    assert [state for state, text in STATES.items() if f"| `{state}` | {text}. |" not in page] == []


def test_the_advice_of_a_refused_boot_works_before_any_node_has_reported_the_clash(site):
    site.ctl("service add vm --unit ha-qemu@vm.service --grace 60 --no-wait")
    for kind in ("shared-disk", "other-image", "not-live"):
        assert site.changes(f"service acknowledge vm {kind}:vm")
    assert "name the warnings" in site.ctl("service acknowledge vm", 1).err
    assert "has no warning" in site.ctl("service acknowledge vm duplicate-mac:other", 1).err
