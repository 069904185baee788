"""A change that is still on its way must not make the next one drop the attribute "secret"."""

import pytest

from totemd.files.core.kept_marks import KEEPS_GROUPS, as_delivered, with_flag
from totemd.files.core.operation_bytes import checked_operation, decode_operation
from totemd.files.core.operations import Change
from totemd.files.core.rights import ROOT_CALLER
from totemd.files.core.state import State
from totemd.files.core.steps import MakeDirectory, Put, Rename, SetRights
from totemd.files.core.tree import Rights
from totemd.files.store.secrets.copies import REMEMBERED_MAX, Copies
from totemd.files.store.secrets.marking import Marking


@pytest.mark.parametrize(
    "steps",
    [
        [Rename("/open/f", "/out")],
        [SetRights("/open", group="staff")],
        [MakeDirectory("/open/sub", may_exist=True), Rename("/open/sub", "/out")],
    ],
)
def test_a_tokens_change_fails_if_a_secret_has_taken_the_place_of_its_target(steps):
    state = State()
    state.version = 1

    def apply(*steps):
        return state.apply(b"life", state.count, 0, Change(steps))[0].code

    vault = MakeDirectory("/vault", rights=Rights(0o700, "root", "root:secret"))
    assert not apply(vault, MakeDirectory("/vault/sub"), Put("/vault/f", b"1"))
    assert not apply(MakeDirectory("/open"), Put("/open/f", b"2"))
    admitted = Marking(state.tree, ROOT_CALLER, Copies(), is_token=True, obstacle="").rewrite(steps, {})
    assert not apply(Rename("/open", "/aside"), Rename("/vault", "/open"))
    assert apply(*admitted) in ("conflict", "exists")


def test_only_the_last_secrets_are_remembered():
    copies = Copies()
    for number in range(REMEMBERED_MAX + 1):
        copies.served(b"%d" % number)
    assert not copies.may_be_copy(b"0")
    assert copies.may_be_copy(b"1")


@pytest.mark.parametrize(
    ("change", "group"),
    [
        (Change((SetRights("/f", group="adm"),)), "adm:secret"),
        (with_flag(Change((SetRights("/f", group="stale:secret"),)), KEEPS_GROUPS), "staff:secret"),
        (with_flag(Change((SetRights("/f", group="stale"),)), KEEPS_GROUPS), "staff"),
    ],
)
def test_marks_are_kept_and_a_replay_agrees(change, group):
    journaled, applied = as_delivered(*checked_operation(change))
    assert decode_operation(journaled) == applied
    state = State()
    state.version = 1
    state.apply(b"life", 1, 0, Change((Put("/f", b"", rights=Rights(0o640, "root", "staff:secret")),)))
    state.apply(b"life", 2, 0, applied)
    assert state.tree.at("/f").marked_group() == group
