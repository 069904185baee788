"""What ha-ocf@ concludes from an agent's answers. The agent is a model, with the habits of Debian's."""

import json
import signal
from itertools import count
from types import SimpleNamespace

import pytest

from totemd.errors import OperatorError
from totemd.ha import definitions, host_files, programs
from totemd.ha.agents import ocf, resource
from totemd.ha.core.model.observation import CLEAR, Ability, Activity
from totemd.ha.core.model.templates import Precursors
from totemd.ha.runner import review
from totemd.ha.runner.watches import drivers

METADATA = """<resource-agent><parameters>
<parameter name="config"/><parameter name="password"/><parameter name="ip"/><parameter name="cidr_netmask"/>
<parameter name="directory"/>
</parameters><actions><action name="validate-all"/></actions></resource-agent>"""
SHARED_CONFIG = "config=/etc/totemd/shared/vm.xml"
DISK = Precursors(units=("srv.mount",), disks=("srv.mount",))
ADDRESS = Precursors(addresses=("192.0.2.11/24",))


class Agent:
    """Without its files, it calls the resource stopped, as VirtualDomain does."""

    def __init__(self):
        self.kind = "nginx"
        self.lines = ""
        self.version = 5
        self.is_active = False
        self.has_files = True
        self.is_mounted = True
        self.reason = "no login with hush"
        self.statuses = {}
        """Actions that do nothing but end with this status."""
        self.calls = []
        self.before = lambda action: None
        self.monitors = 1
        """The unit gets SIGTERM after so many."""

    def definition(self, path, check=None, **_):
        if check:
            check(None, SimpleNamespace(version=self.version, secret=True))
        others = {
            "/agents/disk.ocf": "heartbeat:Filesystem\ndirectory=/srv/",
            "/agents/vip.ocf": "heartbeat:IPaddr2\nip=192.0.2.11\ncidr_netmask=24",
        }
        return others.get(path, f"heartbeat:{self.kind}\npassword=hush\nmonitor-interval=1ms\n{self.lines}")

    def run(self, words, _timeout_s, environment):
        action = words[1]
        if action == "meta-data":
            return programs.Outcome(0, METADATA, "")
        if action == "monitor" and environment["OCF_RESKEY_CRM_meta_interval"] == "0":
            action = "probe"
        assert (environment.get("OCF_CHECK_LEVEL") == "10") == (action == "validate-all")
        self.before(action)
        self.calls.append(action)
        if action == "monitor" and self.calls.count(action) >= self.monitors:
            signal.raise_signal(signal.SIGTERM)
        return programs.Outcome(self._status(action), "", f"ocf-exit-reason:{self.reason}\nocf-exit-reason:general\n")

    def _status(self, action):
        if action in self.statuses:
            return self.statuses[action]
        if not self.has_files:
            return {"stop": 0, "probe": 7, "monitor": 1}.get(action, 5)
        if action in ("start", "stop"):
            self.is_active = action == "start"
        return 7 if action in ("probe", "monitor") and not self.is_active else 0


@pytest.fixture
def agent(tmp_path, monkeypatch):
    agent = Agent()
    (tmp_path / "resource.d/heartbeat").mkdir(parents=True)
    for name in ("nginx", "VirtualDomain", "Filesystem", "IPaddr2"):
        (tmp_path / "resource.d/heartbeat" / name).touch()
    monkeypatch.setenv("TOTEMD_SERVICE", "web")
    monkeypatch.setattr(resource, "OCF_ROOT", tmp_path)
    monkeypatch.setattr(host_files, "RUN", tmp_path)
    monkeypatch.setattr(ocf, "RUN", tmp_path / "run")
    monkeypatch.setattr(ocf, "SETTLE_S", 0)
    monkeypatch.setattr(ocf, "is_mounted", lambda: agent.is_mounted)
    monkeypatch.setattr(definitions, "STORE_WAIT_S", 0)
    monkeypatch.setattr(definitions, "read", agent.definition)
    monkeypatch.setattr(definitions, "check_author", lambda *_: None)
    monkeypatch.setattr(programs, "run", agent.run)
    handler = signal.getsignal(signal.SIGTERM)
    yield agent
    signal.signal(signal.SIGTERM, handler)


def observe(*, adopts=True):
    return ocf.observe("a", adopts, Precursors())


def adopt(agent):
    agent.is_active = True
    assert observe().is_present
    agent.calls.clear()


def is_stop_believed():
    try:
        ocf.stop("a")
    except OperatorError:
        assert ocf.look("a").is_present
        return False
    assert ocf.look("a") == CLEAR
    return True


@pytest.mark.parametrize(
    ("probe", "validation", "activity", "ability"),
    [
        *((status, 5, Activity.PRESENT, Ability.ABLE) for status in (0, 8, 9, 190, 191)),
        *((status, 0, Activity.ABSENT, Ability.UNABLE) for status in (2, 3, 4, 5, 6)),
        *((7, status, Activity.ABSENT, Ability.UNABLE) for status in (1, 2, 4, 5, 6)),
        (7, 0, Activity.ABSENT, Ability.ABLE),
        (7, 3, Activity.ABSENT, Ability.ABLE),
        (7, -9, Activity.ABSENT, Ability.UNKNOWN),
        (1, 0, Activity.UNKNOWN, Ability.ABLE),
        (-9, -9, Activity.UNKNOWN, Ability.ABLE),
        (1, 1, Activity.UNKNOWN, Ability.ABLE),
    ],
)
def test_a_standby_reports_both_answers(agent, probe, validation, activity, ability):
    agent.statuses = {"probe": probe, "validate-all": validation}
    seen = observe(adopts=False)
    assert (seen.activity, seen.ability) == (activity, ability)
    assert ocf.look("a") == CLEAR


@pytest.mark.parametrize(
    ("precursors", "reason", "is_ready"),
    [
        (Precursors(), "no file /srv/db", False),
        (DISK, "no file /srv/db", True),
        (DISK, "no file /srv2/db", False),
        (Precursors(units=("-.mount",)), "no file /etc/typo", False),
        (Precursors(units=("srv-a\\x2db.mount",)), "no directory /srv/a-b.", True),
        (Precursors(("ha-lvm@a.service",), ("ha-lvm@a.service",)), "no device [/dev/a/b]", True),
        (DISK, "Setup problem: couldn't find command: /srv/bin/pg_ctl", True),
        (DISK, "Setup problem: couldn't find command: /usr/bin/pg_ctl", False),
        (DISK, "no device eth1 for 198.51.100.0/24", False),
        (ADDRESS, "no gateway 192.0.2.1.", True),
        (ADDRESS, "no gateway 198.51.100.1 at 12:00:00", False),
        (ADDRESS, "no file /srv/db", False),
        (Precursors(addresses=("2001:db8::1/64",)), "not serving [2001:db8::1]", True),
        (Precursors(units=("ha-ocf@disk.service",)), "no file /srv/db", True),
        (Precursors(units=("ha-ocf@vip.service",)), "no gateway 192.0.2.1", True),
        (Precursors(units=("ha-ocf@disk.service", "ha-ocf@vip.service")), "no device eth1", False),
        (Precursors(units=("bridge.service",)), "no device br0", False),
        (Precursors(has_services=True), "no database", False),
        (Precursors(has_services=True), "virsh: required binary not installed", False),
    ],
)
def test_a_standby_may_lack_only_what_the_service_brings(agent, precursors, reason, is_ready):
    agent.has_files = False
    agent.reason = reason
    assert (ocf.observe("a", True, precursors) == CLEAR) == is_ready


def test_neither_a_hang_nor_a_missing_mount_is_excused(agent, tmp_path):
    (tmp_path / "link").symlink_to("/etc/totemd/shared/vm.xml")
    agent.lines = f"config={tmp_path}/link"
    agent.statuses = {"probe": -9}
    assert ocf.observe("a", True, DISK).activity is Activity.UNKNOWN
    agent.statuses = {}
    agent.is_mounted = False
    assert "not mounted" in ocf.observe("a", True, DISK).bar.text


def test_a_failing_probe_leads_to_one_stop_and_no_fencing(agent):
    for _ in range(2):
        agent.statuses = {"probe": 1, "stop": 1}
        observe()
        assert ocf.look("a").activity is Activity.UNKNOWN
        assert is_stop_believed()
        assert observe().activity is Activity.UNKNOWN
        assert ocf.look("a") == CLEAR
        agent.statuses = {}
        assert observe() == CLEAR


def test_a_pid_file_that_outlasts_the_stop_holds_up_no_node(agent):
    agent.statuses = {"probe": 1}
    ocf.run("a", set)
    assert [action for action in agent.calls if action.startswith("st")] == ["stop", "start", "stop"]
    seen = observe()
    assert seen.is_absent
    assert seen.obstacle
    assert not seen.bar


@pytest.mark.parametrize("statuses", [{"probe": 6}, {"probe": 1}])
def test_a_mistake_is_not_started_and_leaves_nothing_to_stop(agent, capsys, statuses):
    agent.statuses = statuses | {"stop": 1}
    with pytest.raises(OperatorError):
        ocf.run("a", set)
    assert "start" not in agent.calls
    assert ocf.look("a") == CLEAR
    assert ocf.last_failure("a").endswith("): no login with ***")
    assert "hush" not in capsys.readouterr().err
    agent.statuses = {}
    ocf.run("a", set)
    assert not ocf.last_failure("a")


@pytest.mark.parametrize(("stop", "probe", "is_gone"), [(1, 7, True), (6, 6, True), (0, 1, True), (1, 1, False)])
def test_a_rejected_resource_that_fails_to_start_needs_no_fencing(agent, stop, probe, is_gone):
    agent.statuses = {"validate-all": 5, "start": 5}
    with pytest.raises(OperatorError, match="not installed"):
        ocf.run("a", set)
    agent.statuses |= {"stop": stop, "probe": probe}
    assert is_stop_believed() == is_gone


def test_a_blind_start_does_not_forget_a_running_resource(agent):
    adopt(agent)
    agent.has_files = False
    with pytest.raises(OperatorError):
        ocf.run("a", set)
    assert not is_stop_believed()


def test_a_resource_that_is_wrongly_rejected_still_starts_and_recovers(agent):
    agent.statuses = {"validate-all": 2}
    assert not observe().bar
    # As after a crash, the probe before the stop finds nothing.
    agent.statuses["probe"] = 7
    ocf.run("a", set)
    assert "start" in agent.calls
    assert ocf.look("a") == CLEAR


def test_a_faulty_validation_can_be_turned_off(agent):
    agent.lines = "validate-all=no"
    ocf.run("a", set)
    assert agent.calls == ["probe", "start", "monitor", "stop", "probe"]


@pytest.mark.parametrize("has_run", [False, True])
@pytest.mark.parametrize("stop", [0, 1])
@pytest.mark.parametrize("probe", [0, 1, 7])
def test_after_a_failed_start_either_the_stop_or_the_probe_suffices(agent, has_run, stop, probe):
    agent.statuses = {"stop" if has_run else "start": 1}
    with pytest.raises(OperatorError):
        ocf.run("a", set)
    agent.statuses = {"stop": stop, "probe": probe}
    enough = [(0, 7)] if has_run else [(0, 7), (0, 1), (1, 7)]
    assert is_stop_believed() == ((stop, probe) in enough)


@pytest.mark.parametrize("first", range(5))
def test_no_outage_of_its_files_hides_a_running_resource(agent, first):
    for end in range(first + 1, 7):
        adopt(agent)
        outage = range(first, end)
        agent.before = lambda _, outage=outage: setattr(agent, "has_files", len(agent.calls) not in outage)
        assert not (is_stop_believed() and agent.is_active)
        agent.before = lambda _: setattr(agent, "has_files", True)
        assert is_stop_believed()
        assert not agent.is_active


def test_a_stop_without_the_shared_files_is_not_believed_even_without_validation(agent):
    agent.lines = f"{SHARED_CONFIG}\nvalidate-all=no"
    adopt(agent)
    agent.has_files = agent.is_mounted = False
    assert not is_stop_believed()
    assert "cannot be verified, because a needs /etc/totemd/shared" in ocf.look("a").evidence


def test_an_agent_that_complains_but_sees_its_resource_can_stop_it(agent, monkeypatch):
    adopt(agent)
    monkeypatch.delattr(definitions, "read")
    agent.statuses = {"validate-all": 6}
    assert is_stop_believed()


@pytest.mark.parametrize(("processes", "is_contained"), [([{7}, {7, 8}], True), ([{7}, {8}], False)])
def test_a_daemon_in_the_unit_is_left_to_the_runner(agent, processes, is_contained):
    agent.statuses = {"stop": 1, "probe": 7}
    with pytest.raises(OperatorError):
        ocf.run("a", iter(processes).__next__)
    agent.statuses = {}
    agent.has_files = False
    assert is_stop_believed() == is_contained


def test_the_record_keeps_the_form_of_the_previous_release(agent):
    adopt(agent)
    assert list(map(type, json.loads((ocf.RUN / "a").read_text()))) == [str, str, dict, dict]
    (ocf.RUN / ".a.phase").unlink()
    agent.statuses = {"stop": 1, "probe": 7}
    assert not is_stop_believed()


def test_maintenance_suspends_the_monitor(agent, monkeypatch):
    frozen = host_files.ServiceFiles("web").frozen
    monitors = []

    def notify(*_):
        monitors.append(agent.calls.count("monitor"))
        agent.is_active = False
        frozen.touch()
        if len(monitors) == 4:
            frozen.unlink()

    monkeypatch.setattr(ocf, "notify_service_manager", notify)
    agent.monitors = 9
    with pytest.raises(OperatorError, match="not running"):
        ocf.run("a", set)
    assert monitors == [1, 1, 1, 1]


@pytest.mark.parametrize(("before", "after", "monitors"), [((), (), 5), ({7}, {7}, 5), ({7}, (), 2)])
def test_a_monitor_waits_for_the_shared_files_unless_its_daemon_ends(agent, monkeypatch, before, after, monitors):
    def unmount(*_):
        agent.has_files = agent.is_mounted = False

    monkeypatch.setattr(ocf, "notify_service_manager", unmount)
    monkeypatch.setattr(ocf, "time", SimpleNamespace(monotonic=count(step=3600).__next__))
    agent.statuses = {"stop": 1}
    agent.lines = SHARED_CONFIG
    agent.monitors = 5
    with pytest.raises(OperatorError):
        ocf.run("a", lambda: set(before if agent.is_mounted else after))
    assert agent.calls.count("monitor") == monitors


@pytest.mark.parametrize("has_services", [False, True])
@pytest.mark.parametrize("validation", [0, 5, -9])
@pytest.mark.parametrize("stop", [0, 1])
@pytest.mark.parametrize("probe", [1, -9])
def test_only_a_stop_rules_out_a_copy_whose_probe_fails(agent, has_services, validation, stop, probe):
    precursors = Precursors(has_services=True) if has_services else Precursors()
    agent.statuses = {"probe": probe, "validate-all": validation, "stop": stop}
    assert ocf.observe("a", True, precursors).suggests_copy
    assert is_stop_believed()
    seen = ocf.observe("a", True, precursors)
    is_credible = validation == 0 or (validation == 5 and has_services)
    assert seen.is_absent == (probe == 1 and stop == 0 and is_credible)
    assert seen != CLEAR
    assert ocf.look("a") == CLEAR


def test_a_blind_stop_is_repeated_once_the_agent_can_see(agent):
    for validation in (5, 0):
        agent.statuses = {"probe": 1, "validate-all": validation}
        assert observe().suggests_copy
        ocf.stop("a")
    assert observe().is_absent


@pytest.mark.parametrize("precursors", [DISK, Precursors(has_services=True)])
def test_a_complaint_that_may_pass_leaves_a_last_resort(agent, precursors):
    agent.statuses = {"probe": 5}
    agent.reason = "no file /etc/link"
    seen = ocf.observe("a", True, precursors)
    assert seen.ability is Ability.UNKNOWN
    assert not seen.bar


@pytest.mark.parametrize("start", [0, 1, 6])
@pytest.mark.parametrize("probe", [1, 6])
@pytest.mark.parametrize("validation", [0, 5])
def test_a_mistake_that_start_stop_and_probe_all_name_needs_no_fencing(agent, start, probe, validation):
    agent.statuses = {"start": start, "monitor": 6, "stop": 6}
    with pytest.raises(OperatorError):
        ocf.run("a", set)
    agent.statuses |= {"probe": probe, "validate-all": validation}
    assert is_stop_believed() == ((start, probe, validation) == (6, 6, 0))


def test_a_helper_process_does_not_verify_a_blind_stop(agent, monkeypatch):
    agent.kind = "VirtualDomain"
    monkeypatch.setattr(ocf, "notify_service_manager", lambda *_: setattr(agent, "has_files", False))
    with pytest.raises(OperatorError, match="cannot be verified"):
        ocf.run("a", lambda: {7})


@pytest.mark.parametrize(("probe", "is_refused"), [(7, False), (5, True)])
def test_validation_alone_only_warns_about_a_new_service(agent, probe, is_refused):
    agent.statuses = {"probe": probe, "validate-all": 5}
    obstacle, warnings = review.weigh_obstacles({"ha-ocf@a.service": observe(adopts=False)})
    assert ("no login" in obstacle) == is_refused
    assert any("no login" in warning.text for warning in warnings) != is_refused


def test_rsyncd_is_validated_with_the_program_that_it_would_start(tmp_path, monkeypatch):
    (tmp_path / "rsync").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(programs, "run", lambda _words, _timeout_s, environment: environment)
    environment = resource.Resource("a", "heartbeat:rsyncd", {}, {}).call("validate-all")
    assert environment["OCF_RESKEY_binpath"] == str(tmp_path / "rsync")


def test_an_adopted_resource_that_is_wrongly_rejected_may_crash(agent, monkeypatch):
    agent.statuses = {"validate-all": 2}
    agent.monitors = 9
    adopt(agent)
    monkeypatch.setattr(ocf, "notify_service_manager", lambda *_: setattr(agent, "is_active", False))
    with pytest.raises(OperatorError, match="not running"):
        ocf.run("a", set)
    assert is_stop_believed()


def test_files_that_vanish_during_an_adoption_do_not_turn_validation_off(agent):
    adopt(agent)
    agent.before = lambda _: setattr(agent, "has_files", not agent.calls)
    with pytest.raises(OperatorError):
        ocf.run("a", set)
    assert not is_stop_believed()


def test_a_slow_validation_does_not_fail_the_stop(agent):
    adopt(agent)
    agent.before = lambda _: agent.statuses.update({"validate-all": 0 if agent.calls else -9})
    assert is_stop_believed()


def test_a_daemon_in_the_unit_is_stopped_without_delay(agent):
    ocf.run("a", lambda: {7})
    assert agent.calls[-3:] == ["monitor", "stop", "probe"]


@pytest.mark.parametrize(
    ("action", "values", "url"),
    [("validate-all", {}, "http://localhost/"), ("validate-all", {"status10url": "typo"}, "typo"), ("start", {}, None)],
)
def test_nginx_is_not_rejected_for_its_own_default(monkeypatch, action, values, url):
    monkeypatch.setattr(programs, "run", lambda _words, _timeout_s, environment: environment)
    environment = resource.Resource("a", "heartbeat:nginx", values, {}).call(action)
    assert environment.get("OCF_RESKEY_status10url") == url


@pytest.mark.parametrize("ago_s", [0, 6])
def test_a_monitor_does_not_count_while_drbd_holds_up_the_service(agent, monkeypatch, ago_s):
    def stall(*_):
        agent.is_active = False
        host_files.ServiceFiles("web").held_up.write_text(str(100 - ago_s))

    times = iter([100, 100, 105, 106])
    monkeypatch.setattr(ocf, "clock", times.__next__)
    monkeypatch.setattr(ocf, "notify_service_manager", stall)
    agent.monitors = 9
    with pytest.raises(OperatorError, match="not running"):
        ocf.run("a", set)
    assert list(times) == ([105, 106] if ago_s else [])


def test_the_runner_learns_which_version_a_failed_start_has_used(agent):
    agent.statuses = {"start": 1}
    with pytest.raises(OperatorError):
        ocf.run("a", set)
    agent.version = 6
    assert drivers.started_versions(["ha-ocf@b.service", "srv.mount", "ha-ocf@a.service"]) == (5, 0)


def test_no_disk_explains_a_missing_nginx(agent):
    agent.lines = "config=/srv/nginx.conf"
    agent.has_files = False
    agent.reason = "nginx binary not found! Please verify you've installed it"
    assert ocf.observe("a", True, DISK).ability is Ability.UNABLE
