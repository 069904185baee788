"""A removal that is put off cannot be told from one that is done at once, and its work comes in slices."""

from random import Random

import pytest

from totemd.files.core.entry import DIRECTORY, ROOT, Entry
from totemd.files.core.operations import Acquire, Change
from totemd.files.core.reads.committed import CommittedView
from totemd.files.core.state import State
from totemd.files.core.steps import MakeDirectory, MakeLink, Put, Remove, Rename, SetRights
from totemd.files.core.tree import SLICE_ENTRIES, bucket_of
from totemd.wire.epochs import BLOCK

LIFE = bytes(8)


def new_state(slice_entries):
    state = State()
    state.tree.slice_entries = slice_entries
    state.begin_epoch(BLOCK, ())
    return state


def apply(state, operation):
    return state.apply(LIFE, state.count, 1, operation)


def draw_step(random, tree, token):
    directories = [tree.path_of(one) for one in tree.below(tree.at(ROOT)) if one.kind == DIRECTORY]
    old, new = random.choice(directories), f"{random.choice(directories)}/{random.randrange(30)}"
    growing = [MakeDirectory(new), MakeDirectory(new), Put(new, random.randbytes(3)), MakeLink(new, "../x")]
    growing.append(Put(new, b"leased", lock="l", token=token))
    others = [Remove(old, whole=True), Rename(old, new), SetRights(old, mode=0o700)] * 2
    return random.choice(growing + others if len(directories) > 6 else growing)


def seen(view, idents):
    tree, overlay = view.tree, view.overlay_for(2**62)
    paths = {tree.path_of(one): one for one in tree.below(tree.at(ROOT))}
    assert all(tree.find(path) == one for path, one in paths.items())
    return paths, [tree.get(ident) for ident in idents], tree.usage(), dict(overlay.entries), overlay.items


def listed(changes):
    one = changes.expanded()
    return one.entries, one.items, one.events, dict(one.replaced), dict(one.previous), set(one.leased)


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(n, marks=pytest.mark.slow) for n in range(6, 100))])
def test_a_removal_that_is_put_off_equals_one_at_once(seed):
    random = Random(seed)
    eager, lazy = states = new_state(10**9), new_state(random.randint(1, 3))
    (token,) = {apply(state, Acquire("l", 1, 1000))[0].token for state in states}
    views, idents, put_off, freeze_at = [CommittedView(state) for state in states], {ROOT}, 0, random.randrange(100)
    for turn in range(150):
        change = Change(tuple(draw_step(random, eager.tree, token) for _ in range(random.randint(1, 4))))
        (expected, at_once), (outcome, changes) = (apply(state, change) for state in states)
        assert (outcome, lazy.digest(), listed(changes)) == (expected, eager.digest(), listed(at_once))
        put_off += changes.removal is not None
        idents |= changes.entries.keys()
        committed = eager.version - random.randrange(20)
        for view, applied in zip(views, (at_once, changes), strict=True):
            view.applied(applied)
            view.commit(committed, lambda _: None)
        assert seen(views[0], idents) == seen(views[1], idents)
        if turn == 0 or (turn < freeze_at and not lazy.tree.is_swept):
            eager.tree.freeze()
            lazy.tree.freeze()
    assert put_off
    assert len({tuple(sorted(one.ident for one in view.tree.entries())) for view in views}) == 1
    while not lazy.tree.is_swept:
        lazy.tree.sweep(1)
    assert (lazy.tree.buckets, lazy.tree.digests) == (eager.tree.buckets, eager.tree.digests)
    assert lazy.tree.frozen_digests() == eager.tree.frozen_digests()
    assert all(lazy.tree.frozen(bucket) == eager.tree.frozen(bucket) for bucket in map(bucket_of, idents))


@pytest.mark.parametrize("directories", [1, 40])
def test_a_removal_visits_no_more_than_a_slice_of_the_files(directories, monkeypatch):
    state = new_state(SLICE_ENTRIES)
    apply(state, Change(tuple(MakeDirectory(f"/{n}") for n in range(directories))))
    apply(state, Change(tuple(Put(f"/{n % directories}/{n}", b"x") for n in range(4 * SLICE_ENTRIES))))
    visits, digest = [], Entry.digest
    monkeypatch.setattr(Entry, "digest", lambda entry: visits.append(entry) or digest(entry))
    apply(state, Change(tuple(Remove(f"/{n}", whole=True) for n in range(directories))))
    assert (state.tree.count, state.tree.bytes) == (1, 0)
    # One slice is removed at once, and as much is swept.
    assert len(visits) < 2.1 * SLICE_ENTRIES


def test_a_tree_that_was_never_frozen_is_swept():
    eager, lazy = states = new_state(10**9), new_state(1)
    for state in states:
        apply(state, Change((MakeDirectory("/a"), *(Put(f"/a/{n}", b"x") for n in range(9)))))
        apply(state, Change((Remove("/a", whole=True),)))
    lazy.tree.sweep(10)
    assert (lazy.tree.is_swept, lazy.tree.digests) == (True, eager.tree.digests)
