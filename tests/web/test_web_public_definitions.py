"""The web UI's shared snapshot has no password, even if the store trusts the web service's user."""

from types import SimpleNamespace

from totemd.ha.core.model.definitions import Definition, Resources, Supervision
from totemd.ha.status import Overview, ServiceStatus
from totemd.web.source import ClusterSnapshot


def test_the_snapshot_has_only_the_public_form_of_definitions():
    resources = Resources(("web.service",), check="http://192.0.2.1/?example-7c1e")
    definition = Definition(resources, supervision=Supervision("mysql -pexample-7c1e"))
    service = ServiceStatus("web", "running", "", 1, "hake", 1, "", definition, ())
    measured = SimpleNamespace(services=Overview((service,), False, (), {}))
    shown = ClusterSnapshot(0.0, None, (), (), (), measured=measured).services
    assert [one.state for one in shown.services] == ["running"]
    assert "example-7c1e" not in repr(shown)
