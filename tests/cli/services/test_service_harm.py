"""`service add`, `set` and `apply` try new checks first, watch the result, and say how to go back."""

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from totemd.client import api_tokens, blocking, requests
from totemd.client.errors import Refused
from totemd.documents import decode, encode
from totemd.ha.admin import defining, inquiry
from totemd.ha.admin.judgement import DOWN_S, Watch, way_back
from totemd.ha.core.model.definitions import FOLLOWS_COMMAND
from totemd.ha.core.model.inquiries import Assessment, Inquiry
from totemd.ha.settings import BLANK, with_values
from totemd.ownership.states import State
from totemd.services.questions.topics import ASSESS
from totemd_lab.loopback import retry_until

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.long]

VIP = "service add vip --address 192.0.2.10/24"


@pytest.fixture(autouse=True)
def watching(site, monkeypatch):
    monkeypatch.setattr(site, "watches", True)


def everywhere(site, fault):
    for host in site.hosts:
        host.faults.add(fault)


def cure(site):
    for host in site.hosts:
        host.faults.clear()


def preview(site, line):
    return json.loads(site.ctl(f"{line} --dry-run --force --json").out)["preview"]


def follow_advice(site, error, tmp_path):
    """Run the commands of an error, with each here-document as a file."""
    commands = re.findall(r"^totemctl (service .*?)(?:- <<'END'\n((?s:.*?))^END)?$", error, re.MULTILINE)
    assert commands
    for command, text in commands:
        (tmp_path / "back.toml").write_text(text)
        site.ctl(f"{command}{tmp_path}/back.toml" if text else command)


@pytest.mark.parametrize("option", ["--follow", "--check-command"])
@pytest.mark.parametrize("command", ["'pidoff haproxy'", "false"])
def test_a_check_that_would_end_a_running_service_is_refused(site, option, command):
    everywhere(site, "tries")
    site.ctl(VIP)
    before = site.services()["vip"]
    site.ctl(f"service set vip {option} {command}", 1)
    assert site.services()["vip"] == before


@pytest.mark.parametrize("option", ["--follow", "--check-command"])
def test_a_mistake_is_a_warning_for_a_new_service_and_a_verdict_is_not(site, option):
    everywhere(site, "tries")
    found = preview(site, f"{VIP} {option} 'pidoff haproxy'")
    assert (len(found["check_warnings"]), found["refusals"]) == (1, [])
    found = preview(site, f"{VIP} {option} false")
    assert (found["check_warnings"], found["refusals"]) == ([], [])


def test_a_standby_may_lack_a_program_that_is_on_the_mount_of_the_service(site):
    site.ctl("service add web --unit srv.mount --prefer hake")
    site.ling.faults.add("tries")
    assert not preview(site, "service set web --check-command /srv/no/check")["refusals"]
    site.hake.faults.add("tries")
    assert preview(site, "service set web --check-command /srv/no/check")["refusals"]


def test_a_runner_that_cannot_try_a_command_is_named(site):
    site.ctl(VIP)
    site.ling.faults.add("old")
    found = preview(site, "service set vip --follow true")
    (warning,) = found["check_warnings"]
    assert "ling" in warning
    assert not found["refusals"]


def test_a_token_cannot_claim_to_be_root(site, tmp_path):
    everywhere(site, "tries")
    settings = {"units": ("a.service",), "follow": FOLLOWS_COMMAND, "check_command": f"touch {tmp_path}/ran"}
    definition = with_values(BLANK, settings)
    question = requests.ask(ASSESS, encode(Inquiry("web", definition, (), True, True)), None, 30)
    with blocking.connect(site.hake.node.socket) as client:
        client.call(api_tokens.authenticate(client.call(api_tokens.token_create("trial", "admin"))))
        assert [decode(Assessment, one.data).has_tried_checks for one in client.call(question)] == [False] * 3
    assert not (tmp_path / "ran").exists()
    with blocking.connect(site.hake.node.socket) as client:
        client.call(question)
    assert (tmp_path / "ran").exists()


def test_a_forced_change_that_takes_an_address_away_fails_and_can_be_undone(site, tmp_path):
    site.ctl(VIP)
    before = site.ctl("service export").out
    everywhere(site, "replica")
    error = site.ctl("service set vip --follow tcp://localhost:1 --force", 1).err
    follow_advice(site, error, tmp_path)
    assert site.ctl("service export").out == before
    assert site.services()["vip"]["state"] == "running"


def test_a_new_service_may_await_its_check(site):
    everywhere(site, "replica")
    site.ctl(f"{VIP} --follow tcp://localhost:1")


def when_running(site, name, act, line):
    """Run a command that must fail, and call `act` as soon as the status has shown that it has taken effect."""

    def has_started():
        return any(name in host.workloads and host.workloads[name].state is State.RUNNING for host in site.hosts)

    with ThreadPoolExecutor() as pool:
        done = pool.submit(site.ctl, line, 1)
        retry_until("the start", has_started)
        time.sleep(0.5)
        act()
        return done.result().err


def test_a_unit_that_ends_after_half_a_second_has_failed(site, tmp_path):
    error = when_running(site, "web", lambda: everywhere(site, "crashes"), "service add web --unit nginx")
    follow_advice(site, error, tmp_path)
    assert not site.services()


def test_an_unchanged_follower_counts(site, tmp_path):
    site.ctl(f"{VIP} --follow tcp://localhost:1")
    error = when_running(site, "web", lambda: everywhere(site, "replica"), "service add web --unit nginx")
    assert "vip" in error
    cure(site)
    follow_advice(site, error, tmp_path)
    assert list(site.services()) == ["vip"]


@pytest.mark.parametrize("line", ["service add web --unit nginx", "service apply {0}/web.toml"])
def test_a_failure_during_the_inquiry_is_not_the_doing_of_the_change(site, tmp_path, monkeypatch, line):
    (tmp_path / "web.toml").write_text('[service.web]\nunit = "nginx"')
    site.ctl(f"{VIP} --follow tcp://localhost:1")

    def slow(*arguments):
        everywhere(site, "replica")
        retry_until("the failure", lambda: not site.active("vip"))
        time.sleep(0.5)
        return assessed(*arguments)

    assessed = inquiry.assessed
    monkeypatch.setattr(inquiry, "assessed", slow)
    monkeypatch.setattr(defining, "assessed", slow)
    site.ctl(line.format(tmp_path))


@pytest.mark.parametrize("line", ["service move vip ling", "node drain hake"])
def test_a_slow_move_that_was_requested_earlier_is_not_awaited_but_its_failure_counts(site, line):
    site.ctl(f"{VIP} --prefer hake")
    before = site.view()
    everywhere(site, "slow")
    site.ctl(f"{line} --no-wait")
    retry_until("the move", lambda: site.view().state("vip")[0] is State.STARTING)
    # The request is stored, and the owner has yet to act on it.
    watch = Watch(before.with_definitions(site.view().snapshot.definitions), [])
    assert not watch.pending(site.view(), 0)
    everywhere(site, "crashes")
    retry_until("the failure", lambda: site.view().state("vip")[0] is State.FAILED)
    with pytest.raises(Refused):
        watch.pending(site.view(), 1)


def test_the_way_back_starts_adopted_units_again(site):
    before = site.view()
    site.ling.faults.add("active")
    site.ctl("service add web --unit nginx --no-wait")
    last = way_back(before, site.view(), ["web"], [], {}).splitlines()[-1]
    assert "ling" in last
    assert last.endswith("systemctl start nginx.service")


def test_the_way_back_keeps_what_others_have_added_meanwhile(site, tmp_path):
    site.watches = False
    apply(site, tmp_path, FILE)
    before = site.view()
    apply(site, tmp_path, FILE.replace("db", "base"))
    site.ctl("service add other --unit nginx")
    follow_advice(site, way_back(before, site.view(), ["base", "app"], ["db"], {}), tmp_path)
    assert sorted(site.services()) == ["app", "db", "other", "vip"]


def test_a_new_service_may_wait_for_a_stopped_one_or_start_slowly(site):
    site.ctl("service add db --unit postgresql")
    site.ctl("service stop db")
    site.ctl("service add app --unit app --after db")
    everywhere(site, "slow")
    with ThreadPoolExecutor() as pool:
        done = pool.submit(site.ctl, "service add web --unit nginx")
        time.sleep(DOWN_S + 2)
        cure(site)
        done.result()


def test_a_dropped_address_is_watched_until_a_check_of_it_would_have_hung(site):
    site.watches = False
    site.ctl("service add web --unit nginx --address 192.0.2.10/24 --address 192.0.2.11/24 --check tcp://192.0.2.11:80")
    watch = Watch(site.view(), ["web"])
    site.ctl("service set web --address 192.0.2.10/24")
    view = site.view()
    assert [bool(watch.pending(view, now)) for now in (0, 11, 12)] == [True, True, False]


def test_a_service_that_stays_down_is_a_failure_and_not_a_timeout(site):
    site.watches = False
    site.ctl(f"{VIP} --follow tcp://localhost:1")
    watch = Watch(site.view(), [])
    everywhere(site, "replica")
    retry_until("the failure", lambda: site.view().awaits_check("vip"))
    view = site.view()
    assert watch.pending(view, 0)
    assert watch.pending(view, DOWN_S)
    with pytest.raises(Refused) as raised:
        watch.pending(view, DOWN_S + 1)
    assert raised.value.code == "failed"


def test_a_harmless_setting_and_no_wait_are_not_watched(site):
    assert "watching" in site.ctl("service add web --unit nginx").err
    assert "watching" not in site.ctl("service set web --restart-wait 5").err
    assert "watching" not in site.ctl("service set web --unit apache2 --no-wait").err


def test_a_unit_that_leaves_a_service_gets_the_warning_of_a_removal(site):
    site.ctl("service add web --unit nginx --unit php")
    warnings = json.loads(site.ctl("service set web --unit nginx --unit ruby --json").out)["warnings"]
    (warning,) = (text for text in warnings if "php.service" in text)
    assert "nginx" not in warning
    advice = "To run them by hand, on one node: rm -f /etc/systemd/system/*.d/zz-totemd-hold.web.conf; systemctl start"
    assert warning.endswith(f"{advice} php.service")
    assert site.ctl("service remove web").out.endswith(f"{advice} nginx.service ruby.service\n")


FILE = """
[service.db]
unit = "postgresql"
[service.app]
unit = "app"
after = "db"
[service.vip]
address = ["192.0.2.10/24", "192.0.2.11/24"]
"""
FOLLOWS = 'follow = "tcp://localhost:1"\n'
TAKER = FILE.replace(', "192.0.2.11/24"', "") + '[service.taker]\naddress = "192.0.2.11/24"\n'


def apply(site, tmp_path, text, options="", status=0):
    (tmp_path / "services.toml").write_text(text)
    return site.ctl(f"service apply {tmp_path}/services.toml --prune {options}", status)


def states(site):
    return {name: service["state"] for name, service in site.services().items()}


@pytest.mark.parametrize(
    ("text", "stopped"),
    [
        pytest.param(FILE + FOLLOWS, [], id="changed"),
        pytest.param(FILE.replace("vip", "front") + FOLLOWS, [], id="renamed"),
        pytest.param(TAKER + FOLLOWS, [], id="passed"),
        pytest.param(FILE.replace("db", "base") + FOLLOWS, [], id="needed-one-renamed"),
        pytest.param(FILE.replace("app", "shop", 1) + FOLLOWS, ["app"], id="stopped-one-renamed"),
    ],
)
def test_a_file_that_takes_an_address_away_is_refused_or_fails_and_can_be_undone(site, tmp_path, text, stopped):
    site.watches = False
    apply(site, tmp_path, FILE)
    for name in stopped:
        site.ctl(f"service stop {name}")
    before = site.ctl("service export").out, states(site)
    everywhere(site, "replica")
    apply(site, tmp_path, text, status=1)
    assert (site.ctl("service export").out, states(site)) == before
    follow_advice(site, apply(site, tmp_path, text, "--force", 1).err, tmp_path)
    assert (site.ctl("service export").out, states(site)) == before


def test_a_unit_that_passes_to_another_service_does_not_leave(site, tmp_path):
    site.watches = False
    apply(site, tmp_path, '[service.a]\nunit = "one two three"')
    done = apply(site, tmp_path, '[service.a]\nunit = "one"\n[service.b]\nunit = "two"', "--dry-run --json")
    warnings = " ".join(json.loads(done.out)["warnings"])
    assert "three.service" in warnings
    assert "two.service" not in warnings


@pytest.mark.parametrize("lines", ['unit = ""\naddress = "192.0.2.10/24"', 'unit = "a"\naddress = " "'])
def test_an_empty_text_is_no_list_of_parts(site, tmp_path, lines):
    apply(site, tmp_path, f"[service.web]\n{lines}", status=1)
    assert not site.services()
