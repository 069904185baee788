"""A shared cluster for the tests of `totemctl service`."""

from contextlib import suppress

import pytest

from service_site import running_site
from totemd.client._files import Files, connector
from totemd.client.errors import Refused
from totemd.ha.core.model.paths import ROOT
from totemd.ha.core.placing import turns


@pytest.fixture(autouse=True)
def patient_candidates(monkeypatch):
    """Keep the second-best node from claiming a service only because the best one is slow."""
    monkeypatch.setattr(turns, "PATIENCE_S", 20.0)


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("ha")) as site:
        yield site


@pytest.fixture
def site(shared_site):
    for host in shared_site.hosts:
        host.boot()
    yield shared_site
    for host in shared_site.hosts:
        host.halt()
        host.faults.clear()
    for host in shared_site.hosts:
        # Only a runner may remove the live state of services.
        with Files(connector(host.store.socket, "contender", role="runner"), 30.0) as files, suppress(Refused):
            files.barrier()
            files.remove(ROOT, whole=True)
