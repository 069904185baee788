"""A new node gets a store, unless an administrator has turned it off."""

from subprocess import CompletedProcess

import pytest

from totemd.admin import replica_setup
from totemd.host.mounts import parse_mount


@pytest.mark.parametrize(
    ("kind", "names", "is_enabled"),
    [
        ("missing", (), True),
        ("link", (), True),
        ("mount", (), True),
        ("mount", ("lost+found",), True),
        ("plain", ("kept-by-a-purge",), True),
        ("plain", (), False),
        ("plain", ("separated-1",), False),
        ("link", ("files.sqlite",), False),
        ("mount", ("files.sqlite", "lost+found"), False),
    ],
)
def test_a_directory_that_is_only_prepared_does_not_turn_the_store_off(tmp_path, monkeypatch, kind, names, is_enabled):
    state = tmp_path / "state"
    if kind == "link":
        state.symlink_to(tmp_path / "disk")
    if kind != "missing":
        state.resolve().mkdir()
    for name in names:
        (state / name).touch()
    mounts = [parse_mount(b"2 1 8:1 / %s rw - ext4 /dev/sda1 rw" % bytes(state))] if kind == "mount" else []
    calls = []

    def systemctl(*words):
        calls.append(words)
        return CompletedProcess(words, 0)

    monkeypatch.setattr(replica_setup, "each_mount", lambda: mounts)
    monkeypatch.setattr(replica_setup, "systemctl", systemctl)
    monkeypatch.setattr(replica_setup, "start_hint", lambda _: "")
    monkeypatch.setattr(replica_setup, "is_masked", lambda _: False)
    monkeypatch.setattr(replica_setup, "daemon_unit", lambda: replica_setup.OWN_UNIT)
    assert replica_setup.switch_on("corosync.conf", state) == ""
    assert (("enable", replica_setup.FILES_UNIT) in calls) == is_enabled
