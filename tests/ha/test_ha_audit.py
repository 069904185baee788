"""What a unit would lack at its next start."""

import pytest

from totemd.ha.runner.audits.audit import audit
from totemd.ha.runner.scope import Member, Role, Scope
from totemd.ha.runner.units import Unit
from totemd.ha.runner.watches.drivers import Fault


def lacking(*others, **properties):
    scope = Scope()
    for given in ({"Id": "a.service", **properties}, *others):
        unit = Unit({"LoadState": "loaded", "FragmentPath": "/x", **given})
        scope.members[unit.name] = Member(unit, "", Role.WORKER)
    scope.listed.append("a.service")
    scope.start_order = list(reversed(scope.members))
    return [caveat.id.removeprefix("missing:") for caveat in audit({"a": scope})["a"]]


def command(path, optional=False):
    return [(path, [path], optional)]


@pytest.mark.parametrize(
    ("properties", "expected"),
    [
        ({"ExecStart": command("/bin/sh"), "User": "root", "WorkingDirectory": "/usr"}, []),
        ({"ExecStart": command("/usr/bin/no-such")}, ["/usr/bin/no-such"]),
        ({"ExecStart": command("/etc/passwd")}, ["/etc/passwd"]),
        ({"ExecStart": command("/usr/bin/no-such", optional=True)}, []),
        ({"ExecStart": command("/usr/bin/no-such"), "RootDirectory": "/srv"}, []),
        ({"ExecStartPre": command("/bin/sh"), "ExecStart": command("/srv/no-such")}, []),
        ({"EnvironmentFiles": [("/etc/no-such", False), ("/etc/optional", True)]}, ["/etc/no-such"]),
        ({"EnvironmentFiles": [("/run/no-such", False), ("/etc/totemd/shared/no-such", False)]}, []),
        ({"WorkingDirectory": "/srv/no-such"}, ["/srv/no-such"]),
        ({"WorkingDirectory": "!/srv/no-such"}, []),
        ({"WorkingDirectory": "/var/lib/no-such", "StateDirectory": ["no-such"]}, []),
        ({"Asserts": [("AssertPathExists", False, False, "/etc/no-such", 0)]}, ["/etc/no-such"]),
        ({"Conditions": [("ConditionPathExists", False, True, "/etc/no-such", 0)]}, []),
        ({"User": "no-such"}, ["no-such"]),
        ({"User": "no-such", "DynamicUser": True}, []),
        ({"User": "54321"}, []),
    ],
)
def test_what_a_start_needs(properties, expected):
    assert lacking(**properties) == expected


def test_what_an_earlier_agent_or_device_may_bring_is_not_missed(monkeypatch):
    faults = []
    monkeypatch.setattr("totemd.ha.runner.audits.audit.faults", lambda *_, afresh: faults)
    agent = {"Id": "ha-ocf@disk.service"}
    assert lacking(agent, ExecStart=command("/opt/no-such")) == []
    assert lacking(agent, ExecStart=command("/usr/bin/no-such")) == ["/usr/bin/no-such"]
    faults.append(("ha-lvm@san.service", Fault("san", "not found", False)))
    assert lacking({"Id": "ha-lvm@san.service"}) == ["san"]
    assert lacking({"Id": "ha-lvm@san.service"}, {"Id": "ha-drbd@r0.service"}) == []


def test_what_the_service_itself_provides_is_not_missed():
    assert lacking({"Id": "srv-data.mount"}, WorkingDirectory="/srv/data/app") == []
    assert lacking({"Id": "srv-data.mount"}, WorkingDirectory="/srv/database") == ["/srv/database"]
    assert lacking({"Id": "prepare.service", "Type": "oneshot"}, WorkingDirectory="/srv/data") == []
    # /var/run is a link to /run.
    assert lacking(WorkingDirectory="/var/run/no-such") == []
