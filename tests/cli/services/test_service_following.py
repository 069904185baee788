"""What the commands say about followed checks, and about services that should stay apart."""

import json

import pytest
from test_service_settings import failover_concerns, stored

from totemd.documents import encode
from totemd_lab.loopback import retry_until

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.long, pytest.mark.slow]

ADD = "service add web --address 192.0.2.10/24 --follow http://127.0.0.1:8008/primary --grace 60"


def promote(site, primary):
    for host in site.hosts:
        (host.faults.discard if host is primary else host.faults.add)("replica")


def test_replicas_are_normal_and_the_address_follows_the_primary(site):
    promote(site, site.ling)
    done = site.ctl(ADD)
    assert ("web is running on ling" in done.out, "warning" in done.err, failover_concerns(site)) == (True, False, [])
    status = site.ctl("service status web").out
    assert "not eligible: HTTP status 503" in status
    assert "http://127.0.0.1:8008/primary" in status
    assert [node["check_fails"] for node in site.services()["web"]["nodes"]] == [True, False, True]
    for line in ("service move web hake", "service move web", "node drain ling"):
        assert "HTTP status 503" in site.ctl(line, 1).err
    promote(site, site.hake)
    retry_until("the address moves", lambda: site.active() == ["hake"])


def test_an_address_may_be_added_before_any_node_passes_but_a_typo_does_not_take_it_down(site):
    promote(site, None)
    done = site.ctl(ADD)
    assert "web is waiting: no node holds the addresses" in done.out
    assert "passes on no node" in done.err
    checks = json.loads(site.ctl("health --json", None).out)["checks"]
    assert "no node holds the addresses" in str([one for one in checks if one["id"] == "services"])
    site.ctl("service set web --clear follow")
    assert "passes on none" in site.ctl("service set web --follow tcp://localhost:1", 1).err
    assert len(site.active()) == 1


def test_a_followed_command_is_the_check_command_and_ends_with_the_following(site):
    promote(site, site.ling)
    line = "service add web --unit nginx --grace 60 --follow 'curl -f http://localhost:1/'"
    assert "web is running on ling" in site.ctl(line).out
    assert stored(site).supervision.check_command == "curl -f http://localhost:1/"
    assert not site.changes(line)
    site.changes("service set web --clear follow")
    assert not stored(site).supervision.check_command


def test_a_startup_time_counts_as_written_even_if_it_equals_the_default(site):
    line = "service add web --unit nginx --grace 60 --check-command true"
    assert "about 10 s later" in site.ctl(line).out
    assert b"fixed_startup" not in encode(stored(site))
    site.changes(f"{line} --startup-time 120")
    site.changes("service set web --grace 61")
    assert stored(site).supervision.has_written_startup
    site.changes("service set web --clear startup-time")
    assert not stored(site).supervision.has_written_startup


def test_mistakes_are_refused(site):
    assert "only one command" in site.ctl(f"{ADD} --follow true --check-command false", 64).err
    for options, words in (
        ("--follow localhost:8008/primary", "invalid check"),
        ("--follow 127.0.0.1/primary", "invalid check"),
        ("--follow db.example/primary", "invalid check"),
        ("--follow ' '", "invalid check"),
        ("--follow htp:/localhost/", "invalid check"),
        ("--follow http://192.0.2.10/", "asks the floating address"),
        ("--apart-from web", "apart from itself"),
        ("--apart-from db", "there is no service 'db'"),
    ):
        assert words in site.ctl(f"{ADD} {options}", 1).err
    assert not site.services()


def test_a_move_to_the_node_of_a_partner_warns_that_it_will_not_last(site):
    site.changes("service add db --unit db --prefer hake --grace 60")
    site.changes("service add web --unit nginx --grace 60 --apart-from db")
    assert "web should be apart from db" in site.ctl("service move web hake").err
    assert "apart" not in site.ctl("service move db ling").err


def test_status_tells_both_services_that_they_share_a_node_and_a_removal_is_harmless(site):
    site.changes("service add db --unit db --allow hake --grace 60")
    site.changes("service add web --unit nginx --allow hake --grace 60 --apart-from db --apart-from db")
    assert {name: one["shares_node_with"] for name, one in site.services().items()} == {"db": ["web"], "web": ["db"]}
    assert "shares hake with web" in site.ctl("service status db").out
    site.ctl("service remove db")
    site.changes("service set web --grace 61")
    status = site.ctl("service status web").out
    assert ("db (removed)" in status, "shares" in status) == (True, False)
    site.changes("service set web --clear apart-from")
    assert stored(site).apart_from == ()
