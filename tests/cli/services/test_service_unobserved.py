"""The commands beside a node that cannot tell whether it has a copy of a service."""

import pytest

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.long, pytest.mark.slow]


def test_moves_are_refused_and_the_advice_works(site):
    site.changes("service add web --unit web --prefer hake --grace 60")
    site.ling.faults.add("blind")
    site.wait_for("unobserved:")
    assert "on ling: unknown (the probe timed out" in site.ctl("service status web").out
    assert "the probe timed out" in site.ctl("health", None).out
    assert "name the warnings" in site.ctl("service acknowledge web", 1).err
    assert "may be active on ling" in site.ctl("node drain hake", 1).err
    advice = site.ctl("service move web tope", 1).err.split("`")[1]
    site.changes(advice.removeprefix("totemctl "))
    site.changes("service move web")
    assert site.active() == ["tope"]
