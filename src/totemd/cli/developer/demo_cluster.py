"""The test cluster of `totemd.testing`, as `totemctl demo` uses it."""

from typing import Final

from totemd import testing

NAMES: Final = ("alpha", "beta", "gamma")


class DemoFailed(testing.ClusterError):
    """A failed step of the demo, with a message for the user."""


class Cluster(testing.Cluster):
    """Three nodes without stores. The demo starts their daemons itself, and shows its progress while it waits."""

    _cluster_name = "demo"
    _node_names = NAMES

    def _start(self) -> None:
        try:
            self._prepare()
        except OSError as error:
            raise DemoFailed(f"cannot prepare the demo's temporary directory: {error}") from None
        # A killed daemon's helper would outlive the demo, to announce the crash.
        for node in self.nodes:
            self._cleanup.callback(node.stop)

    def _processes(self) -> list[testing.Process]:
        return [node.daemon for node in self.nodes]

    def describe(self) -> str:
        """Return the nodes' names and addresses."""
        return ", ".join(f"{name} ({address})" for name, (address, _) in self._endpoints.items())

    def is_settled(self) -> bool:
        """Return whether `wait` would return at once."""
        return not self._problem()
