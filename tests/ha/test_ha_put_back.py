"""A saved copy of a definition brings back its settings, but none of its commands (OWN-37)."""

from itertools import count

import pytest

from totemd.documents import decode, encode
from totemd.files.core.state import State
from totemd.files.core.steps import CheckVersion, MakeDirectory, Put, Rename
from totemd.files.core.tree import Rights
from totemd.ha.core.model.definitions import Definition, Policy, Resources
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, POLICY, ROOT
from totemd.ha.store.file_guard import guarded
from totemd.ownership.migration import Manner
from totemd.ownership.rules import AUTOMATIC, FROZEN, Blame, Contender, OwnerRecord, Setup, Terms
from totemd.record import replace

PATH = f"{DEFINITIONS}/web"
SETTINGS = Definition(Resources(("a.service",)), prefer=(3,), acknowledged=("frozen:a",))
SAVED = replace(SETTINGS, request=4, target=2, restart=3, manner=Manner.SAVE, adopt=1, started_since=1)
SAVED = replace(SAVED, acknowledged=("frozen:a", "unobserved:2"))
DATA = encode(SAVED)
SWAP = Put(POLICY, b"{}", 0)
WAYS = {
    "put": [Put(PATH, DATA)],
    "restore with the policy": [SWAP, Put(PATH, DATA)],
    "rename": [Rename("/saved/definitions/web", PATH)],
    "put and rename": [Put("/new", DATA), Rename("/new", PATH)],
    "directory": [Rename(DEFINITIONS, "/old"), Rename("/saved/definitions", DEFINITIONS)],
}


def state_with(files):
    state = State()
    versions = count(10)
    for path in (ROOT, DEFINITIONS, OWNERS, "/saved", "/saved/definitions"):
        state.tree.make_directory(path, next(versions), 0, Rights(0o755))
    for path, document in {"/saved/definitions/web": SAVED, **files}.items():
        state.tree.put(path, encode(document), next(versions), 0, Rights(0o644), if_version=0)
    state.version = next(versions)
    return state


def admitted(state, steps, is_token=False):
    last = guarded(state, steps, is_token=is_token)[-1]
    return decode(Definition, last.data) if isinstance(last, Put) else SAVED


def stored(state, steps, is_token=False):
    return replace(admitted(state, steps, is_token), revision=0, is_unchecked=False, guards_since=0)


@pytest.mark.parametrize("way", WAYS)
def test_the_commands_in_force_stay(way):
    commands = {"request": 9, "target": 1, "started": False, "maintenance": True}
    state = state_with({PATH: Definition(Resources(("b.service",)), acknowledged=("stray:web",), **commands)})
    assert stored(state, WAYS[way]) == replace(SETTINGS, acknowledged=("frozen:a", "stray:web"), **commands)
    assert guarded(state, WAYS[way], is_token=False, may_add_check=True)[0] == CheckVersion(POLICY, 0)


@pytest.mark.parametrize("way", WAYS)
def test_only_other_resources_get_a_new_revision(way):
    """OWN-12. The revision in the copy may be one that the nodes have examined, with other units."""
    other = Definition(Resources(("b.service",)), revision=900)
    examined = OwnerRecord(Contender(), Terms(), examined=800)
    assert admitted(state_with({PATH: other}), WAYS[way]).revision > 900
    assert admitted(state_with({f"{OWNERS}/web": examined}), WAYS[way]).revision > 800
    damaged = state_with({PATH: Policy()})
    assert admitted(damaged, WAYS[way]).revision > damaged.tree.find(PATH).version
    assert admitted(state_with({PATH: replace(SETTINGS, revision=7)}), WAYS[way]).revision == 7
    empty = state_with({})
    assert admitted(empty, WAYS[way]).revision > empty.version


@pytest.mark.parametrize("way", WAYS)
def test_new_units_wait_for_their_guards_whatever_was_accepted_before(way):
    """OWN-45."""
    waiting = replace(SETTINGS, revision=7, guards_since=5, acknowledged=("no-guard:2", "no-guard:3"))
    for files in ({}, {PATH: replace(waiting, resources=Resources(("b.service",)))}):
        new = admitted(state_with(files), WAYS[way])
        assert (new.guards_since, new.acknowledged) == (new.revision, ("frozen:a",))
    kept = admitted(state_with({PATH: waiting}), WAYS[way])
    assert (kept.guards_since, kept.acknowledged) == (5, ("frozen:a", "no-guard:2", "no-guard:3"))


def test_a_new_payload_waits_for_its_guards_whatever_the_file_says():
    state = state_with({PATH: replace(SETTINGS, revision=7, guards_since=5)})
    copy = replace(SETTINGS, payloads=("docker:a",), revision=7, guards_since=1, acknowledged=("no-guard:3",))
    new = admitted(state, [Put(PATH, encode(copy))])
    assert (new.guards_since, new.revision, new.acknowledged) == (state.version + 1, state.version + 1, ())


@pytest.mark.parametrize("way", WAYS)
def test_only_units_and_addresses_that_are_new_here_are_unchecked(way):
    """OWN-44."""
    ran = OwnerRecord(Contender(), Terms(), ran_with=Setup(parts=SAVED.resources.checksum))
    assert admitted(state_with({}), WAYS[way]).is_unchecked
    assert admitted(state_with({PATH: Definition(Resources(("b.service",)))}), WAYS[way]).is_unchecked
    assert admitted(state_with({PATH: replace(SETTINGS, is_unchecked=True)}), WAYS[way]).is_unchecked
    assert not admitted(state_with({PATH: SETTINGS}), WAYS[way]).is_unchecked
    assert not admitted(state_with({f"{OWNERS}/web": ran}), WAYS[way]).is_unchecked


def test_the_mount_and_tokens_are_treated_alike():
    state = state_with({PATH: SETTINGS})
    assert stored(state, [Put(state.tree.find(PATH).ident, DATA)]) == SETTINGS
    assert stored(state, WAYS["put"], is_token=True) == SETTINGS


def test_a_deleted_definition_returns_without_a_request():
    for blame, request in ((Blame(), 7), (Blame(1, "", 8, suspends=True), 8)):
        state = state_with({f"{OWNERS}/web": OwnerRecord(Contender(), Terms(), request=7, blame=blame)})
        assert stored(state, WAYS["put"]) == replace(SETTINGS, request=request)
    assert stored(state_with({}), [Rename("/saved", ROOT)]).target == 0


@pytest.mark.parametrize(
    ("mode", "for_all", "in_copy", "expected"),
    [
        (AUTOMATIC, False, True, False),
        (FROZEN, False, False, True),
        (FROZEN, True, False, False),
        (FROZEN, True, True, True),
    ],
)
def test_a_running_service_without_a_valid_definition_keeps_its_state(mode, for_all, in_copy, expected):
    owner = OwnerRecord(Contender("runner", 1), Terms(mode=mode), state="running")
    files = {f"{OWNERS}/web": owner, POLICY: Policy(maintenance=for_all)}
    copy = replace(SETTINGS, started=False, maintenance=in_copy)
    steps = [Put(PATH, encode(copy))]
    assert stored(state_with(files), steps) == replace(SETTINGS, maintenance=expected)
    files[f"{OWNERS}/web"] = replace(owner, state="stopping")
    assert stored(state_with(files), steps) == copy


def test_service_operations_and_other_files_are_left_alone():
    state = state_with({PATH: SETTINGS})
    operation = MakeDirectory(OWNERS, may_exist=True), SWAP, Put(PATH, DATA)
    for steps in (operation, (Put(f"{PATH}~", DATA),), (Put("/web", DATA),), (Put(PATH, b"{"),)):
        assert guarded(state, steps, is_token=False) == steps
