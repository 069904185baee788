"""What the daemon collects about denied clients and a failing web UI."""

import os

import pytest

from totemd.daemon.clients.denials import USERS_MAX, Denials
from totemd.host.web import failure
from totemd.ipc.native.ports import Credentials


@pytest.mark.parametrize(
    ("attempts", "gap_s", "counts"), [(3, 30, False), (9, 1, False), (9, 80, False), (4, 60, True), (30, 1, True)]
)
def test_only_a_lasting_series_of_denials_counts(attempts, gap_s, counts):
    denials = Denials()
    for attempt in range(attempts):
        for uid in range(2 * USERS_MAX):
            denials.note(Credentials(7, uid, uid), "agent", attempt * gap_s)
    assert len(denials.persistent((attempts - 1) * gap_s)) == counts * USERS_MAX
    assert not denials.persistent(attempts * gap_s + 70)


def test_only_a_recent_plain_file_tells_of_a_failure(tmp_path, monkeypatch):
    monkeypatch.setattr(failure, "FILE", file := tmp_path / "failure")
    monkeypatch.setenv("CACHE_DIRECTORY", str(tmp_path))
    failure.publish_failure("x" * 999)
    assert failure.published_failure() == "x" * failure.BYTES_MAX
    os.utime(file, (0, 0))
    assert not failure.published_failure()
    (tmp_path / "key").write_text("secret")
    for create in (os.mkfifo, lambda path: path.symlink_to("key"), os.mkdir):
        failure.publish_failure("")
        create(file)
        assert not failure.published_failure()
