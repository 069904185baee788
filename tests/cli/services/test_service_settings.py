"""Check, then act: `service add` and `set` ask the nodes first. Also warnings, restarts and failure logs."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from markers import slow
from totemd import __version__
from totemd.client import blocking, open_files
from totemd.documents import decode, encode
from totemd.ha.admin import inquiry
from totemd.ha.admin.defining import Proposal
from totemd.ha.admin.operations import Admin
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.paths import DEFINITIONS, LOGS
from totemd.ha.settings import DEFAULTS, settings_of, with_values
from totemd.limits import CLIENT_ENTRIES_BYTES_MAX
from totemd.wire.member_records import size_of
from totemd_lab.loopback import retry_until

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.long]

ADD = "service add web --unit nginx --prefer hake,ling --grace 60"
RECENT = {
    "shared db": {"shared": ("db.service",)},
    "check https://localhost/": {"check": "https://localhost/"},
    "check-command 'test -e /a'": {"check_command": "test -e /a"},
    "check-interval 5": {"check_interval_s": 5},
    "check-timeout 0.5": {"check_timeout_s": 0.5},
    "check-failures 7": {"check_failures": 7},
    "startup-time 10m": {"startup_s": 600},
    "restart-wait 0": {"restart_wait_s": 0},
    "stop-limit 9": {"stop_limit_s": 9},
}


def paths(site):
    with open_files(site.tope.store.socket) as files:
        return {entry.path for entry in files.list(whole=True)}


def stored(site):
    with open_files(site.tope.store.socket) as files:
        return decode(Definition, files.get(f"{DEFINITIONS}/web").data)


def failover_concerns(site):
    checks = json.loads(site.ctl("health --json", None).out)["checks"]
    return [str(one) for one in checks if one["id"] == "service_failover" and one["result"] != "passed"]


@pytest.mark.parametrize(
    ("fault", "allow", "refusal"),
    [
        ("missing", "hake", "no node can run the service (hake: the unit is not installed)"),
        *slow(
            ("missing", "hake,ling", ""),
            ("harms", "ling", "on hake: ssh would stop"),
            ("unsafe", "hake,ling", "on hake: the disk is another"),
            ("unsafe", "ling", ""),
            ("buggy", "hake", "could not be examined: a bug"),
        ),
    ],
)
def test_a_refusal_and_a_dry_run_change_nothing(site, fault, allow, refusal):
    site.hake.faults.add(fault)
    line, before = f"service add web --unit nginx --allow {allow} --no-wait", paths(site)
    assert refusal in site.ctl(f"{line} --dry-run", int(bool(refusal))).err
    assert site.changes(f"{line} --dry-run --force")
    if refusal:
        assert refusal in site.ctl(line, 1).err
    assert paths(site) == before
    assert site.changes(line + " --force" * bool(refusal))
    assert not site.changes(line)


def test_a_typo_does_not_stop_a_healthy_service(site):
    site.changes(ADD)
    before = stored(site)
    assert "Stops on hake: nginx.service, member-nginx" in site.ctl("service set web --unit b --dry-run").out
    assert "Stops" not in site.ctl("service set web --allow hake,ling --dry-run").out
    for host in site.hosts:
        host.faults.add("missing")
    for line in ("service set web --unit ngnix", "service add web --unit ngnix --replace"):
        assert "nothing was changed" in site.ctl(line, 1).err
    assert (stored(site), site.active(), site.hake.workloads["web"].stops) == (before, ["hake"], 0)


@pytest.mark.parametrize(("options", "kept", "stopped"), [("--prefer hake,tope", 2, 1), ("--allow hake,ling", 1, 2)])
def test_the_best_running_copy_is_adopted(site, options, kept, stopped):
    kept, stopped = site.hosts[kept], site.hosts[stopped]
    for host in (kept, stopped):
        host.faults.add("active")
    shown = site.ctl(f"service add web --unit nginx --grace 60 {options}").out
    assert f"Keeps running on {kept.node.name}, without a restart\nStops on {stopped.node.name}: nginx.service" in shown
    assert (site.active(), kept.workloads["web"].stops) == ([kept.node.name], 0)
    for text in (shown, site.ctl("service status web").out):
        assert "on hake, ling, tope: member-nginx.service (part of nginx.service)" in text
    assert "systemctl start nginx.service" in site.ctl("service remove web").out


def test_the_preview_lists_the_payloads_that_are_stopped(site):
    def effects(options):
        nodes = json.loads(site.ctl(f"service set web {options} --dry-run --json").out)["preview"]["nodes"]
        return [node["stopped_payloads"] for node in nodes]

    site.changes(ADD)
    site.hake.faults.add("payload")
    site.ling.faults.add("payload")
    assert effects("--payload docker:a") == [[], ["docker:a"], []]
    shown = site.ctl("service set web --payload docker:a").out
    assert "Stops on ling: docker:a\n" in shown
    assert (stored(site).payloads, site.active(), site.hake.workloads["web"].stops) == (("docker:a",), ["hake"], 0)
    assert effects("--unit b --payload docker:b")[0] == ["docker:a", "docker:b"]
    for options in ("--unit b --payload docker:a", "--unit b --payload a", "--address 192.0.2.1/24 --payload docker:b"):
        site.ctl(f"service add other {options} --force", 1)
    assert list(site.services()) == ["web"]


def test_a_change_says_which_payloads_stay_blocked(site):
    site.changes(f"{ADD} --payload docker:a --payload docker:b")
    for options, dropped in (("--payload docker:b", "docker:a:"), ("--clear payload", "docker:a, docker:b:")):
        warning = site.ctl(f"service set web {options} --dry-run").err
        assert f"web no longer names {dropped}" in warning
        assert "rm -f /etc/systemd/system/*.d/zz-totemd-hold.web.conf" in warning
    assert "no longer names" not in site.ctl("service set web --unit b --dry-run").err


@pytest.mark.slow
def test_a_full_store_still_takes_a_change(site):
    site.changes(ADD)
    with open_files(site.tope.store.socket) as files:
        status = files.status()
        files.set_limits(entries=status["entries"])
        try:
            assert site.changes("service set web --allow hake,ling,tope")
        finally:
            files.set_limits(entries=status["limits"]["entries"])


def test_a_runner_shows_its_version_and_works_even_if_the_record_is_full(site):
    def entries():
        return daemon.member_records()[0].entries

    site.changes(ADD)
    with blocking.connect(site.hake.node.socket) as daemon:
        assert entries()["services.version"] == __version__.encode()
        site.hake.halt()
        retry_until("its entries are gone", lambda: "services.version" not in entries())
        used = size_of({name: value for name, value in entries().items() if "." in name} | {"a.b": b""})
        daemon.member_entry_set("a.b", bytes(CLIENT_ENTRIES_BYTES_MAX - used))
        site.hake.boot()
        retry_until("the service runs again", lambda: site.active() == ["hake"])
        assert "services.version" not in entries()


def test_silent_nodes_are_named(site, monkeypatch):
    site.changes(ADD)
    site.ling.halt()
    site.wait_for("totemd-services is not running")
    site.tope.faults.add("mute")
    monkeypatch.setattr(inquiry, "ANSWER_S", 0.01)
    error = site.ctl("service add db --unit db --allow ling,tope", 1).err
    assert "ling: totemd-services is not running" in error
    assert "tope: its totemd-services did not answer in time" in error


def test_new_units_are_refused_while_a_node_is_absent_unless_its_risk_is_accepted_each_time(site):
    """OWN-45."""
    site.changes(ADD)
    site.ling.halt()
    site.wait_for("totemd-services is not running")
    before = stored(site)
    more = "service set web --unit nginx --unit more --no-wait"
    for line in ("service add db --unit db --allow hake", f"{more} --force", f"{more} --acknowledge no-guard:3"):
        assert "add --acknowledge no-guard:2" in site.ctl(line, 1).err
    assert "add --acknowledge no-guard:2" in site.ctl("service rename web www", 1).err
    assert "the id of a warning" in site.ctl(f"{more} --acknowledge ling", 1).err
    assert stored(site) == before
    assert site.changes("service set web --allow hake,ling")
    assert site.changes(f"{more} --acknowledge no-guard:2")
    assert stored(site).acknowledged == ("no-guard:2",)
    site.ctl("service set web --unit other", 1)


@pytest.mark.slow
def test_new_units_in_a_file_leave_a_service_running_until_each_absent_node_is_accepted(site, tmp_path):
    """OWN-45."""
    site.changes(ADD)
    site.ling.halt()
    site.tope.halt()
    edited = tmp_path / "web"
    edited.write_bytes(encode(with_values(stored(site), {"units": ("nginx.service", "more.service")})))
    site.ctl(f"files put {DEFINITIONS}/web {edited}")
    retry_until("it waits", lambda: "keeps its former units" in site.ctl("service status web", None).out)
    site.ctl("service acknowledge web no-guard:2")
    assert "`totemctl service acknowledge web no-guard:3`" in site.ctl("service restart web", 1).err
    assert "keeps its former units" in site.ctl("service status web", None).out
    site.ctl("service acknowledge web no-guard:3")
    retry_until("it has restarted", lambda: "former" not in site.ctl("service status web", None).out)
    site.ctl("service restart web")


def test_a_name_that_signals_cannot_tell_from_another_is_refused(site):
    site.changes("service add plumless --unit a --grace 60")
    assert "same checksum as service plumless" in site.ctl("service add buckeroo --unit b --force", 1).err


@pytest.mark.slow
def test_each_setting_is_set_and_cleared_alone(site):
    site.changes(ADD)
    options = RECENT | {"allow 1,2": {"allow": (1, 2)}, "failback": {"failback": True}}
    options["address 192.0.2.10/24"] = {"addresses": ("192.0.2.10/24",)}
    expected = settings_of(stored(site))
    for option, change in options.items():
        site.changes(f"service set web --{option} --no-wait")
        expected |= change
        assert settings_of(stored(site)) == expected
    for option, change in options.items():
        site.changes(f"service set web --clear {option.split()[0]} --no-wait")
        expected |= {key: DEFAULTS[key] for key in change}
        assert settings_of(stored(site)) == expected


def test_restart_has_happened_when_it_returns_and_a_new_check_needs_none(site):
    site.changes(ADD)
    workload = site.hake.workloads["web"]
    for count in (1, 2):
        site.changes("service restart web")
        assert (workload.stops, site.active()) == (count, ["hake"])
    site.changes(f"{ADD} --replace --check tcp://localhost:80")
    assert workload.stops == 2
    site.changes("service stop web")
    assert "service start web" in site.ctl("service restart web", 1).err


@pytest.mark.slow
def test_maintenance_of_one_service_leaves_the_others_alone(site):
    site.changes(ADD)
    site.changes("service maintenance on web")
    for line in ("stop web", "move web", "restart web", "remove web", "set web --failback"):
        assert "maintenance off web" in site.ctl(f"service {line}", 1).err
    assert "maintenance off web" in site.ctl("node drain hake", 1).err
    assert "web is in maintenance" in failover_concerns(site)[0]
    site.changes("service add db --unit db --prefer ling,tope --grace 60")
    site.changes("node drain ling")
    assert (site.active(), site.active("db")) == (["hake"], ["tope"])
    site.changes("service maintenance on")
    assert "web stays in maintenance" in site.ctl("service maintenance off --timeout 30").err


@pytest.mark.slow
def test_acknowledged_warnings_are_shown_but_healthy(site):
    site.hake.faults.update(("lingers", "escapes"))
    added = site.ctl(ADD).err
    assert added.count("[kill-mode:nginx.service]") == added.count("[unfenced:nginx.service/outside-work]") == 1
    assert "kill-mode:nginx.service, unfenced:nginx.service/outside-work" in site.ctl("service acknowledge web", 1).err
    site.changes("service acknowledge web unfenced:nginx.service/outside-work")
    assert "leaves processes behind" in failover_concerns(site)[0]
    assert [site.changes("service acknowledge web kill-mode:nginx.service") for _ in range(2)] == [True, False]
    retry_until("health is OK", lambda: not failover_concerns(site))
    assert not site.changes(ADD)
    assert "[kill-mode:nginx.service, acknowledged]" in site.ctl("service status web").out
    site.changes("service acknowledge web --undo")
    site.wait_for("has work outside")
    assert failover_concerns(site)
    site.hake.halt()
    site.wait_for("unfenced:nginx.service/outside-work`; if hake is powered off")


def test_a_paused_service_is_waiting(site):
    site.changes(ADD)
    site.hake.faults.add("paused")
    site.wait_for('"waiting"')
    assert "web is waiting: exit status 1" in site.ctl("service status web", 3).out


@pytest.mark.slow
def test_a_dead_service_is_not_running_while_its_owners_store_is_down(site):
    site.changes("service add web --unit nginx --allow hake --grace 60")
    site.hake.store.stop()
    try:
        site.hake.faults.add("crashes")
        site.wait_for("cannot write the shared files")
        site.ctl("service status web", 3)
    finally:
        site.hake.store.start()
        retry_until("the store is back", site.hake.store.is_writable)


@pytest.mark.slow
def test_a_failure_log_is_bounded_not_backed_up_and_removed_with_the_service(site, tmp_path):
    site.hake.faults.add("crashes")
    assert "journal line 49" in site.ctl(ADD).err
    assert site.ctl("service status web").out.count("journal line") == 10
    site.ctl(f"files backup {tmp_path}/all.tar")
    assert b"journal line" not in (tmp_path / "all.tar").read_bytes()
    assert f"{LOGS}/web.1" in paths(site)
    site.changes("service remove web")
    assert f"{LOGS}/web.1" not in paths(site)


@pytest.mark.slow
def test_many_parallel_adds_succeed(site):
    def add(number):
        host = site.hosts[number % 3]
        with blocking.connect(host.node.socket) as daemon, open_files(host.store.socket) as files:
            done = Admin(daemon, files).define(Proposal(f"s{number}", {"units": (f"u{number}.service",)}))
            return done.changed and not any(node.unchecked for node in done.preview.nodes)

    with ThreadPoolExecutor(25) as pool:
        assert all(pool.map(add, range(25)))
    assert len(site.services()) == 25
