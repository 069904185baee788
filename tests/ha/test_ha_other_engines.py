"""OWN-42: the containers and guests of an engine without a guard may return at a boot, whatever the fencing."""

from types import SimpleNamespace

import pytest
from test_ha_service_file import WEB, Cluster
from test_ha_supervisors import ONESHOT, SECOND, UNIT, examine, host, scope_with, unit_of  # noqa: F401
from test_ha_unfenced import during_upgrade, findings, rows

from totemd.ha.admin.access import Access
from totemd.ha.admin.operations import Admin
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.placing.risks import Machine, Proof, required_proof, why_unfenced
from totemd.ha.runner.supervisors import watch
from totemd.ha.status import View
from totemd.ownership.rules import Terms
from totemd.record import replace

STARTS = (
    "/usr/bin/lxc start web",
    "lxc-start -n web",
    "incus --project shop launch images:debian/13 web",
    "nerdctl run -d --restart always docker.io/library/nginx",
    "ctr tasks start -d web",
    "qm start 100",
    "pct start 100",
    "xl create /etc/xen/web.cfg",
    "machinectl start web",
)
ACCEPTED = f"unfenced:{UNIT}/engine"
USER = ManagedUnit(UNIT, escapes=True, may_return=True, engine_use="uses lxc")


@pytest.mark.parametrize("command", STARTS)
def test_fencing_gives_no_takeover_until_the_risk_is_accepted(host, command):  # noqa: F811
    scope = scope_with(unit := unit_of(command, **ONESHOT))
    described = host.manage(unit).describe(ManagedUnit(UNIT, escapes=True))
    assert watch.Preview(scope, ()).describe(ManagedUnit(UNIT, escapes=True)) == described
    fenced = Definition(Resources((UNIT,)), Terms(watchdog_s=5))
    assert required_proof(fenced, [described], Machine()) is Proof.ADMINISTRATOR_DESPITE_FENCING
    assert f"uses {command.split()[0].removeprefix('/usr/bin/')}," in why_unfenced(
        "app", fenced, [described], Machine()
    )
    assert required_proof(replace(fenced, acknowledged=(ACCEPTED,)), [described], Machine()) is Proof.TIME
    # The runner cannot stop such a payload in place of the unit's stop command.
    assert not unit.hands_to_engine


def test_a_script_counts_and_the_name_of_another_payload_does_not_cover_it(host):  # noqa: F811
    script = host.write("start", "#!/bin/sh\ndocker start web && incus start db\n")
    units = unit_of(str(script)), unit_of("sleep infinity", SECOND, ExecStartPre="pct start 100")
    host.run("web")
    assert examine(host.manage(units[0], "docker:web", beside=units[1:])).keys() == {UNIT, SECOND}
    assert watch.Preview(scope_with(*units), [PayloadName.parse("docker:web")]).unnamed.keys() == {UNIT, SECOND}


@pytest.mark.parametrize("wrapper", ["machinectl shell app@.host", "podman unshare"])
def test_a_start_counts_inside_another_command(host, wrapper):  # noqa: F811
    described = host.manage(unit_of(f"{wrapper} /usr/bin/lxc start web")).describe(ManagedUnit(UNIT))
    assert described.engine_use.startswith("uses lxc,")


@pytest.mark.parametrize(
    "command",
    [
        "nerdctl exec web reload",
        "lxc list",
        "systemd-run app",
        "mypct start",
        "machinectl -q shell app@.host /usr/bin/systemctl --user start app",
        "lxc exec web -- apachectl start",
        "incus snapshot create web",
    ],
)
def test_a_command_that_starts_no_container_or_guest_does_not_count(host, command):  # noqa: F811
    assert not examine(host.manage(unit_of(command)))


def test_the_advice_of_a_refusal_can_be_followed():
    cluster = Cluster()
    cluster._assess = lambda _: Assessment(units=(USER,))
    cluster.refuses(WEB, f"turn off its autostart on every node and add --acknowledge {ACCEPTED}")
    assert cluster.apply(WEB + f'acknowledge = "{ACCEPTED}"') == {"web": "start"}


def test_the_advice_of_the_warning_can_be_followed_and_accepts_no_lack_of_fencing(monkeypatch):
    view = during_upgrade((USER,))
    definition = view.snapshot.definitions["db"]
    advice = f"turn off its autostart on every node and acknowledge {ACCEPTED};"
    assert advice in why_unfenced("db", definition, [USER], Machine())
    monkeypatch.setattr(View, "service", lambda *_: SimpleNamespace(nodes=rows(view), definition=definition))
    written = {}
    monkeypatch.setattr(Access, "write", lambda _, decide, **options: written.update(decide(view)))
    Admin(None, None).acknowledge("db", [ACCEPTED])
    assert "--watchdog" in why_unfenced("db", written[f"{DEFINITIONS}/db"], [USER], Machine())


def test_health_lists_the_service_while_its_owner_has_release_0_6():
    view = during_upgrade((ManagedUnit(UNIT, escapes=True),), upgraded=(USER,), terms=Terms(watchdog_s=5))
    [(nodeids, text)] = findings(view)
    assert nodeids == (1, 2)
    assert "uses lxc" in text
