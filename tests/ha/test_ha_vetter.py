"""What a host holds against a definition that has arrived as a file (OWN-44)."""

from types import SimpleNamespace

import pytest

from totemd.ha.core.model.conditions import Effect
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.runner.vetter import Vetter
from totemd.ha.settings import BY_KEY
from totemd.record import replace
from totemd.releases import CURRENT, PREVIOUS, ClusterVersion, ProgramVersion

pytestmark = pytest.mark.trio

WEB = Definition(Resources(("a.service",), ("192.0.2.1/24", "192.0.2.2/24")))


async def examine(definition, answers=None, version=f"{CURRENT}.0"):
    async def cluster_version():
        return ClusterVersion.of([ProgramVersion(2, "ling", "totemd", version, is_present=True)])

    async def assess(addresses, _interface, _known):
        return (answers or {}).get(addresses[0], Assessment())

    vetter = Vetter(None, SimpleNamespace(assess=assess), cluster_version, None)
    found = await vetter.examine("web", definition, definition.resources.addresses, with_units=False)
    return [(one.id, one.effect) for one in found]


async def test_a_setting_waits_for_the_cluster_version(monkeypatch):
    monkeypatch.setitem(BY_KEY, "payloads", replace(BY_KEY["payloads"], since=CURRENT))
    named = replace(WEB, payloads=("docker:db",))
    assert await examine(named, version=f"{PREVIOUS}.0") == [("objection", Effect.BARS)]
    assert await examine(named) == await examine(WEB, version=f"{PREVIOUS}.0") == []


async def test_each_address_is_acknowledged_by_itself():
    answers = dict.fromkeys(WEB.resources.addresses, Assessment(objections=("in use",)))
    one = replace(WEB, acknowledged=("address-taken:192.0.2.1",))
    assert await examine(one, answers) == [("objection", Effect.BARS), ("address-taken:192.0.2.2", Effect.WARNS)]
    both = replace(WEB, acknowledged=("address-taken:192.0.2.1", "address-taken:192.0.2.2"))
    assert await examine(both, answers) == []


async def test_an_address_that_cannot_be_probed_bars_only_this_node():
    assert await examine(WEB, {"192.0.2.2/24": Assessment(problem="no carrier")}) == [("address", Effect.BARS)]
