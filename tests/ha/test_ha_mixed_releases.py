"""OWN-42: release 0.5.0 confirms nothing, so a node that needs a guard objects to sharing a service with it."""

import pytest
from test_ha_supervisors import UNIT, host, scope_with, unit_of

from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.runner import review
from totemd.ha.runner.supervisors.preview import Preview
from totemd.releases import WITNESS_ID, ClusterVersion, Part, ProgramVersion

__all__ = ["host"]

RETURNING = "docker run -d --restart always --name web image"


def awaiting_guard(command, *named):
    return Preview(scope_with(unit_of(command)), tuple(map(PayloadName.parse, named)), {}).awaiting_guard


def test_only_an_unguarded_payload_that_may_return_awaits_a_guard(host):
    assert awaiting_guard(RETURNING) == [UNIT]
    assert awaiting_guard(RETURNING, "docker:web") == []
    assert awaiting_guard("docker run -d --name web image") == []
    host.inherit('"Name":"/(web)"')
    assert awaiting_guard(RETURNING) == []


@pytest.mark.parametrize(
    ("older", "allow", "objects"),
    [(2, (), True), (2, (1, 2), True), (2, (1, 3), False), (WITNESS_ID, (), False), (None, (), False)],
)
def test_a_node_objects_only_if_an_older_node_is_allowed(older, allow, objects):
    programs = [
        ProgramVersion(nodeid, f"n{nodeid}", Part.DAEMON, "0.5.0" if nodeid == older else "0.6.0.dev0", is_present=True)
        for nodeid in (1, 2, 3, WITNESS_ID)
    ]
    definition = Definition(Resources((UNIT,)), allow=allow)
    assert bool(review._unconfirmable([UNIT], definition, ClusterVersion.of(programs))) == objects
