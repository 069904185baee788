"""Hypothesis strategies for file steps and operations, and consistency checks for a tree."""

from random import Random

from hypothesis import strategies as st

from totemd.files.core.entry import ROOT
from totemd.files.core.operations import (
    REPLICA_ID_BYTES,
    Acquire,
    AddReplica,
    Change,
    Expire,
    Release,
    RemoveReplica,
    Renew,
    SetLimits,
    Withdraw,
)
from totemd.files.core.rights import ROOT_CALLER, Caller
from totemd.files.core.state import State
from totemd.files.core.steps import CheckLock, CheckVersion, MakeDirectory, MakeLink, Put, Remove, Rename, SetRights
from totemd.files.core.tree import BUCKETS, Rights, bucket_of, digest_of
from totemd.wire.epochs import BLOCK

names = st.sampled_from("abc")
paths = st.lists(names, max_size=3).map("/".join)
"""Few enough paths that operations collide."""

contents = st.sampled_from((b"", b"x", b"12345"))
aims = st.sampled_from(("a", "../a", "../../b", "a/b"))
modes = st.sampled_from((0o600, 0o644, 0o755, 0o777))
rights = st.builds(Rights, modes, st.sampled_from(("root", "alice")), st.sampled_from(("root", "web")))

steps = st.one_of(
    st.builds(Put, paths, contents, rights=rights),
    st.builds(MakeDirectory, paths, st.booleans(), rights),
    st.builds(MakeLink, paths, aims),
    st.builds(Remove, paths, st.booleans()),
    st.builds(Rename, paths, paths, st.booleans()),
    st.builds(SetRights, paths, modes, mtime_ns=st.sampled_from((None, 5))),
)

callers = st.sampled_from((ROOT_CALLER, ROOT_CALLER, Caller("alice", ("alice", "web"))))
changes = st.builds(Change, st.lists(steps, min_size=1, max_size=4).map(tuple), callers)

locks = st.sampled_from("lm")
sessions = st.integers(1, 3)
tokens = st.integers(0, 30)
copies = st.binary(min_size=REPLICA_ID_BYTES, max_size=REPLICA_ID_BYTES)
others = st.one_of(
    st.builds(Acquire, locks, sessions, st.sampled_from((1, 500, 3000)), st.booleans()),
    st.builds(Renew, locks, tokens),
    st.builds(Release, locks, tokens),
    st.builds(Withdraw, sessions, st.sampled_from(("", "l"))),
    st.builds(Expire, locks, tokens, st.integers(0, 2)),
    st.builds(AddReplica, copies, st.integers(1, 5), names, st.sampled_from((0, 7))),
    st.builds(RemoveReplica, copies, st.sampled_from((0, 7))),
    st.builds(SetLimits, st.integers(0, 6), st.integers(1, 2**40), st.integers(1, 9)),
)
conditions = st.builds(CheckVersion, paths, tokens) | st.builds(CheckLock, locks, tokens)
leased_puts = st.builds(Put, paths, contents, lock=locks, token=tokens)
operations = changes | others | st.builds(Change, st.tuples(conditions | steps, leased_puts), callers)


def draw_operation(random: Random, state: State):
    """Draw an operation that often succeeds in `state`, and often concerns a held lock."""
    tree = state.tree
    existing = [tree.path_of(entry) for entry in tree.below(tree.at(ROOT))]

    def step():
        old, new = random.choice(existing), f"{random.choice(existing)}/{random.choice('abc')}"
        puts = [Put(path, random.randbytes(2)) for path in (old, new)]
        others = MakeDirectory(new), Remove(old, whole=True), SetRights(old, 0o700)
        return random.choice((*puts, *others, Rename(old, new), Rename(old, random.choice(existing))))

    choices = [Change((step(),)), Change((step(),)), Change((step(), step()))]
    choices.append(Acquire(random.choice("lm"), random.randint(1, 3), 500, True))
    for name, lock in state.locks.all().items():
        put = Put(f"{random.choice(existing)}/{random.choice('abc')}", b"", lock=name, token=lock.token)
        end = random.choice((Release(name, lock.token), Expire(name, lock.token, random.randint(0, 1))))
        choices.append(random.choice((Change((put,)), Change((put,)), Change((put, step())), end)))
    return random.choice(choices)


def shown(view) -> dict[str, object]:
    """Return all that a client can read from a committed view."""
    tree = view.tree
    below = list(tree.below(tree.at(ROOT)))
    assert sorted(one.ident for one in below) == sorted(one.ident for one in tree.entries())
    assert all(tree.find(tree.path_of(one)) is one for one in below)
    assert tree.usage() == (len(below), sum(len(one.data) for one in below))
    entries = {tree.path_of(one): (one, view.lease_of(one)) for one in below}
    return {"version": view.version, "entries": entries, "locks": view.locks()}


def new_state() -> State:
    """Return an empty state in its first epoch."""
    state = State()
    state.begin_epoch(BLOCK, ())
    return state


def facts(state: State) -> dict[str, object]:
    """Return all observable properties of a state."""
    tree = state.tree
    return {
        "entries": sorted((entry.ident, entry.encode()) for entry in tree.entries()),
        "paths": {tree.path_of(entry): entry.ident for entry in tree.below(tree.at("/"))},
        "counts": (tree.count, tree.bytes, tree.digest, tuple(tree.digests)),
        "items": state.items(),
        "locks": dict(state.locks.all()),
        "copies": (state.copies, state.copies_since),
        "limits": tree.limits,
        "version": state.version,
        "digest": state.digest(),
    }


def check_counts(state: State) -> None:
    """Check the incrementally maintained counts and digests against recomputed values."""
    tree = state.tree
    entries = list(tree.entries())
    assert tree.count == len(entries) == len(list(tree.below(tree.at("/"))))
    assert tree.bytes == sum(len(entry.data) for entry in entries)
    assert tree.digests == [digest_of(bucket.values()) for bucket in tree.buckets]
    assert tree.digest == digest_of(entries)
    assert all(entry in tree.buckets[bucket_of(entry.ident)].values() for entry in entries)
    assert len(tree.buckets) == BUCKETS
