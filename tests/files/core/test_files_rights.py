"""File permissions are checked when an operation is applied."""

import pytest

from totemd.files.core.operations import Change
from totemd.files.core.rights import Caller
from totemd.files.core.steps import MakeDirectory, MakeLink, Put, Remove, Rename, SetRights
from totemd.files.core.tree import Rights
from worlds.file_steps import new_state

ALICE, BOB, EVE = Caller("alice", ("alice", "web")), Caller("bob", ("bob", "web")), Caller("eve", ("eve",))


@pytest.fixture
def state():
    state = new_state()
    before = Change(
        (
            MakeDirectory("home", rights=Rights(0o755, "alice", "alice")),
            Put("home/mine", b"1", rights=Rights(0o600, "alice", "alice")),
            Put("home/ours", b"1", rights=Rights(0o660, "alice", "web")),
            MakeDirectory("closed", rights=Rights(0o700)),
            Put("closed/open", b"1", rights=Rights(0o666)),
            MakeDirectory("private"),
            Put("private/key", b"1", rights=Rights(0o666)),
            MakeLink("home/link", "mine"),
        )
    )
    assert state.apply(b"life", 1, 0, before)[0].code == ""
    return state


@pytest.mark.parametrize(
    ("caller", "step", "code"),
    [
        (ALICE, Put("home/mine", b"2"), ""),
        (BOB, Put("home/mine", b"2"), "access"),
        (BOB, Put("home/ours", b"2"), ""),
        (EVE, Put("home/ours", b"2"), "access"),
        (ALICE, Put("home/new", b"2"), ""),
        (BOB, Put("home/new", b"2"), "access"),
        (BOB, Remove("home/ours"), "access"),
        (ALICE, Remove("home/ours"), ""),
        (ALICE, Remove("home", whole=True), "access"),
        (ALICE, Put("closed/open", b"2"), "access"),
        (ALICE, Put("closed/none", b"2"), "access"),
        (ALICE, MakeDirectory("closed/open", may_exist=True), "access"),
        (ALICE, Put("private/key", b"2"), "access"),
        (ALICE, Put("private/none", b"2"), "access"),
        (ALICE, Rename("home/ours", "home/else"), ""),
        (ALICE, Rename("home/ours", "closed/else"), "access"),
        (BOB, Rename("home/ours", "home/else"), "access"),
        (ALICE, SetRights("home/ours", 0o640), ""),
        (BOB, SetRights("home/ours", 0o640), "access"),
        (ALICE, SetRights("home/ours", owner="bob"), "access"),
        (ALICE, SetRights("home/ours", group="root"), "access"),
        (ALICE, SetRights("home/mine", group="web"), ""),
        (ALICE, Put("home/link", b"2"), "exists"),
    ],
    ids=str,
)
def test_permissions(state, caller, step, code):
    assert state.apply(b"life", 2, 0, Change((step,), caller))[0].code == code


def test_a_new_entry_is_owned_by_its_creator(state):
    wanted = (Put("home/new", b"", rights=Rights(0o4777, "root", "root")), MakeDirectory("home/d"))
    state.apply(b"life", 2, 0, Change(wanted, ALICE))
    found = state.tree.at("home/new")
    assert (found.mode, found.owner, found.group) == (0o777, "alice", "alice")
    assert state.tree.at("home/d").owner == "alice"


def test_private_entries_are_root_only(state):
    found = state.tree.at("private/key")
    assert (found.mode, found.owner) == (0o600, "root")
    for step in (SetRights("private/key", 0o644), SetRights("private", owner="alice"), Rename("private/key", "key")):
        assert state.apply(b"life", state.count + 1, 0, Change((step,)))[0].code in ("access", "not_supported")
