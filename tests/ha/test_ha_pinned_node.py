"""OWN-42: an unconfirmed payload that runs on the node to which the stopped service is pinned, as after a boot."""

import pytest
import trio
from test_ha_supervisors import EARLIER, ONESHOT, START, UNIT, host, look, report_of, unit_of, warnings_of

from totemd.ha.core.model.observation import CLEAR, Activity
from totemd.ownership.rules import UnitPayload

__all__ = ["host"]

SUSPECTED = (UnitPayload(UNIT, "docker:web"),)


def test_a_proposed_container_bars_no_start_on_the_pinned_node_and_keeps_the_pin(host):
    host.run("web", EARLIER)
    supervised = host.manage(unit_of("docker start web"))
    assert "--payload docker:web" in supervised.suspicion().veto
    supervised.recall((), [UNIT])
    assert supervised.suspicion().activity is Activity.UNKNOWN
    assert supervised.suspicion().bar is None
    assert supervised.suspicion().bars_only_others
    supervised.begin_start([UNIT])
    host.start = START
    trio.run(supervised.end_start)
    assert report_of(supervised).may_return
    assert report_of(supervised).payloads == SUSPECTED
    assert "--payload docker:web" in warnings_of(supervised)


@pytest.mark.parametrize("cause", ["unnamed", "storage", "pin of this start"])
def test_it_still_bars_a_start_that_could_do_harm(host, cause):
    command = "docker run -d --restart always image" if cause == "unnamed" else "docker start web"
    supervised = host.manage(unit_of(command), stored=SUSPECTED if cause == "unnamed" else ())
    if cause == "storage":
        supervised._scope.storage.add("srv.mount")
    if cause == "pin of this start":
        supervised.begin_start([UNIT])
    supervised.recall(report_of(supervised).payloads, [UNIT])
    host.run("web", EARLIER)
    look(supervised)
    assert supervised.suspicion().bar
    assert supervised.suspicion().suggests_copy


def test_a_running_suspect_makes_the_pinned_node_unknown_but_fails_no_stop(host):
    host.run("web", EARLIER)
    supervised = host.manage(unit_of("python3 /srv/wrapper.py"), stored=SUSPECTED)
    assert supervised.suspicion() == CLEAR
    supervised.recall(SUSPECTED, [UNIT])
    assert supervised.suspicion().activity is Activity.UNKNOWN
    assert supervised.suspicion().bar is None
    assert not supervised.suspicion().suggests_copy
    assert trio.run(supervised.observe) == CLEAR
    host.container("web", running=False)
    look(supervised)
    assert supervised.suspicion() == CLEAR


def test_a_standby_advises_the_name_that_the_owner_suspects(host):
    unit = unit_of("make up", ExecStop="make stop", Requires=["docker.service"], After=["docker.service"], **ONESHOT)
    assert "KIND:NAME" in warnings_of(host.manage(unit))
    warnings = warnings_of(host.manage(unit, stored=SUSPECTED))
    assert "--payload docker:web" in warnings
    assert "KIND:NAME" not in warnings


@pytest.mark.parametrize(("policy", "dormant"), [("always", ("docker:web",)), ("no", ())])
def test_a_standby_reports_what_a_boot_would_start_until_it_has_the_guard(host, policy, dormant):
    host.run("web", EARLIER, policy=policy)
    host.run("bystander", EARLIER)
    host.container("web", running=False)
    supervised = host.manage(unit_of("docker start web"))
    assert report_of(supervised).dormant == dormant
    supervised.recall((UnitPayload(UNIT, "docker:web", is_confirmed=True),), ())
    look(supervised)
    assert report_of(supervised).dormant == ()
