"""A pytest plugin with the fixture `totemd_cluster`. Enable it with `pytest_plugins = ["totemd.testing.fixtures"]`."""

from collections.abc import Iterator

import pytest

from totemd.testing.cluster import Cluster

__all__ = ["totemd_cluster"]


def pytest_configure(config: pytest.Config) -> None:
    """Register the pytest marker `totemd_cluster`, which configures the fixture of the same name."""
    config.addinivalue_line("markers", "totemd_cluster(size, **options): the arguments for totemd.testing.Cluster")


@pytest.fixture
def totemd_cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """Provide a pytest test with a new running cluster, of three nodes by default.

    Clients that do not specify a socket path connect to the first node. If the test fails, its report includes the end
    of each node's log.

    To configure the cluster, put arguments for `Cluster` in a marker: `@pytest.mark.totemd_cluster(5)` starts five
    nodes.
    """
    marker = request.node.get_closest_marker("totemd_cluster")
    with Cluster(*marker.args, **marker.kwargs) if marker else Cluster() as cluster:
        for name, value in cluster.nodes[0].environment.items():
            monkeypatch.setenv(name, value)
        yield cluster
        request.node.add_report_section("teardown", "totemd logs", cluster.log_tails())
