"""`totemctl service history` and `why` on real daemons and stores."""

import json
import time

import pytest

from totemd.client import blocking, open_files, requests
from totemd.documents import encode
from totemd.ha.core.model.paths import DEFINITIONS, ROOT
from totemd.ha.settings import BLANK, with_values
from totemd_lab.loopback import retry_until

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.long]


def history(site, name, count):
    """Return a service's events as another node has them, once there are `count`."""

    def events():
        return json.loads(site.ctl(f"service history {name} --json", on=site.hake).out)["events"]

    retry_until(f"{count} events", lambda: len(events()) >= count)
    return events()


def test_each_command_leaves_one_event_that_names_the_user(site, monkeypatch, tmp_path):
    monkeypatch.setattr("totemd.client._login.LOGIN_UID", tmp_path / "none")
    monkeypatch.setenv("SUDO_USER", "alice")
    commands = {
        "service add web --unit nginx --prefer hake --grace 60": "add",
        "service set web --check-failures 5 --check-command 'mysql -phunter2'": "change",
        "service move web ling": "move",
        "service restart web": "restart",
        "node drain ling": "drain",
        "node undrain ling": "undrain",
        "service maintenance on web": "maintenance-on",
        "service maintenance off web": "maintenance-off",
        "service stop web": "stop",
        "service start web": "start",
    }
    for line in commands:
        assert site.changes(line)
    assert not site.changes("service start web")
    site.ctl("service set web --check-failures 7 --dry-run")
    site.changes("service remove web")
    events = history(site, "web", len(commands) + 2)
    actions = [change["action"] for event in events for change in event["details"]["changes"]]
    assert actions == [*commands.values(), "stop", "remove"]
    assert {(one["kind"], one["node"], one["details"]["user"], one["details"]["login"]) for one in events} == {
        ("user_change", site.tope.node.nodeid, "root", "alice")
    }
    assert events[1]["details"]["changes"][0]["settings"] == [
        {"key": "check_command", "old": "", "new": "***"},
        {"key": "check_failures", "old": 3, "new": 5},
    ]
    assert "hunter2" not in json.dumps(events)
    assert len(site.ctl("service history web").out.splitlines()) == len(events)
    assert [one["details"]["changes"][0]["action"] for one in history(site, "other", 0)] == ["drain", "undrain"]


def test_files_are_recorded_and_why_mentions_a_change_before_a_failure(site, tmp_path):
    site.changes("service add db --unit db --prefer hake --grace 60")
    saved = tmp_path / "saved"
    saved.write_bytes(encode(with_values(BLANK, {"units": ("db.service",), "grace_s": 70.0, "prefer": (1,)})))
    site.ctl(f"files put {DEFINITIONS}/db {saved}", on=site.ling)
    last = [event for event in history(site, "db", 2) if event["node"] == site.ling.node.nodeid]
    assert last[0]["details"]["changes"][0]["settings"] == [{"key": "grace_s", "old": 60.0, "new": 70.0}]

    with blocking.connect(site.hake.node.socket) as daemon:
        daemon.call(requests.history_note("service_failed", "could not run service db", "db"))
    retry_until("the failure arrives", lambda: "service_failed" in site.ctl("service history --json").out)
    first = json.loads(site.ctl("why --json").out)
    mentioned = [one for one in (first, *first["others"]) if one["code"] == "service_change.before"]
    assert (mentioned[0]["service"], mentioned[0]["evidence"][0]["node"]) == ("db", site.ling.node.nodeid)


def test_900_services_leave_room_for_the_other_events(site):
    for host in site.hosts:
        host.halt()
    began = time.time()
    with open_files(site.tope.store.socket) as files, blocking.connect(site.tope.node.socket) as daemon:
        before = daemon.history(limit=1000)
        files.change([{"do": "directory", "path": path, "may_exist": True} for path in (ROOT, DEFINITIONS)])
        for first in range(0, 900, 225):
            names = (f"service-{number}" for number in range(first, first + 225))
            contents = {name: encode(with_values(BLANK, {"units": (f"{name}.service",)})) for name in names}
            files.change(
                [{"do": "put", "path": f"{DEFINITIONS}/{one}", "data": data} for one, data in contents.items()]
            )
        retry_until("4 events", lambda: len(daemon.history(began, kinds="user_change")) == 4)
        added = daemon.history(began, kinds="user_change")
        after = daemon.history(limit=1000)
    assert sum(len(one.details["changes"]) + one.details["omitted"] for one in added) == 900
    assert all(event in after for event in before if event.kind != "user_change")
    assert "journalctl" in site.ctl("service history service-450").out
