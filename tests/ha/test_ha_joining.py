"""What a runner does before it joins its process group."""

import anyio
import pytest

from fake_daemon import FakeDaemon
from totemd.client._contending import poll_lease
from totemd.ownership.runners import RUNNER_ENTRY, RUNNER_VERSION_ENTRY, RUNNERS

pytestmark = pytest.mark.realtime


@pytest.mark.parametrize(
    ("version", "requests", "error"),
    [
        ("0.5.0", [], "upgrade and restart it"),
        ("0.6.0", [RUNNER_VERSION_ENTRY, RUNNER_ENTRY, "cpg_join"], "unknown request 'cpg_join'"),
    ],
)
def test_a_runner_joins_only_through_a_recent_daemon_and_after_it_has_its_entries(tmp_path, version, requests, error):
    errors = []

    async def poll_until_failure():
        with anyio.move_on_after(30) as scope:

            def failed(failure):
                errors.append(str(failure))
                scope.cancel()

            await poll_lease(daemon.path, RUNNERS, "a", lambda: 1, 5, lambda *_: None, failed, entry=lambda: b"a\0")

    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.version = version
        daemon.features = ["lease_poll"]
        daemon.on("member_entry_set", {})
        anyio.run(poll_until_failure, backend="trio")
    assert [arguments.get("name", request) for request, arguments in daemon.seen] == requests
    assert error in errors[0]
