"""A unit whose start fails because its unconfirmed payload is running already, as after an autostart."""

import trio
from test_ha_supervisors import EARLIER, UNIT, host, look, scope_with, unit_of

from totemd.ha.runner.systemd import Systemd, UnitState
from totemd.ha.runner.unit_group import FAILED_STARTS_MAX, UnitGroup
from totemd.ownership.rules import UnitPayload

__all__ = ["host"]


class Refusing(Systemd):
    """Each start fails."""

    def __init__(self):
        super().__init__(lambda: None, lambda _: None)
        self.state = UnitState()

    async def refresh(self, _names):
        return {}

    async def start(self, _name):
        self.state.active = "failed"
        self.state.job_failure = "failed"

    async def get(self, *_):
        return "exit-code"


def test_repeated_failures_bar_the_start_and_name_the_setting_while_the_payload_runs(host):
    host.run("web", EARLIER)
    unit = unit_of("python3 /srv/wrapper.py")
    suspected = (UnitPayload(UNIT, "docker:web"),)
    systemd = Refusing()
    group = UnitGroup(systemd)
    group.scope = scope_with(unit)
    group.scope.listed = [UNIT]
    group.states[UNIT] = systemd.state
    group.supervised = host.manage(unit, stored=suspected)
    group.supervised.recall(suspected, [UNIT])
    for _ in range(FAILED_STARTS_MAX):
        assert group.suspicion().bar is None
        trio.run(group.start, (), trio.lowlevel.checkpoint)
        assert "--payload docker:web" in trio.run(group.describe_failure, UNIT)
    assert "--payload docker:web" in group.suspicion().veto
    host.container("web", running=False)
    look(group.supervised)
    assert group.suspicion().bar is None
