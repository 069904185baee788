"""A client's user is identified by names that all replicas accept."""

from types import SimpleNamespace

import pytest

from totemd.files.core.operation_bytes import checked_operation
from totemd.files.core.operations import Change
from totemd.files.core.rights import Caller
from totemd.files.core.steps import Put
from totemd.files.store import callers

pytestmark = pytest.mark.realtime

LONG = "x" * 65


@pytest.mark.parametrize(
    ("user", "groups", "found"),
    [
        ("alice", {5: "alice", 6: "web", 7: LONG}, Caller("alice", ("alice", "web"))),
        ("alice", {5: LONG, 6: "web"}, Caller("alice", ("gid 5", "web"))),
        (LONG, {5: "alice"}, Caller("uid 1000", ("gid 5",))),
    ],
    ids=["another group", "the first group", "the user"],
)
def test_overlong_user_names_do_not_block_changes(monkeypatch, user, groups, found):
    monkeypatch.setattr(callers, "is_privileged", lambda uid: False)
    monkeypatch.setattr(callers.pwd, "getpwuid", lambda uid: SimpleNamespace(pw_name=user))
    monkeypatch.setattr(callers.grp, "getgrgid", lambda gid: SimpleNamespace(gr_name=groups[gid]))
    monkeypatch.setattr(callers.os, "getgrouplist", lambda name, gid: list(groups))
    caller = callers.caller_with(1000, 5)
    assert caller == found
    checked_operation(Change((Put("a", b""),), caller))
