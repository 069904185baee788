"""The set of replicas and the table of epochs stay within their bounds, and damaged memory is repaired from disk."""

from dataclasses import replace

import pytest

from totemd.files.core.operations import AddReplica, Change, RemoveReplica
from totemd.files.core.state import EPOCHS_MAX, NARROW_EPOCHS_MAX, REPLICAS_MAX
from totemd.files.core.steps import Put
from totemd.files.core.tree import bucket_of
from totemd.wire.epochs import next_epoch
from worlds.file_steps import new_state


def apply(state, operation):
    outcome, _ = state.apply(b"12345678", state.count + 1, 0, operation)
    return outcome.code


def test_the_set_of_replicas_is_bounded_and_never_becomes_empty():
    state, copies = new_state(), [number.to_bytes(16, "big") for number in range(REPLICAS_MAX + 1)]
    added = [apply(state, AddReplica(copy, 1, "n", state.copies_since)) for copy in copies]
    assert added == [""] * REPLICAS_MAX + ["full"]
    removed = [apply(state, RemoveReplica(copy, state.copies_since)) for copy in copies[:-1]]
    assert removed == [""] * (REPLICAS_MAX - 1) + ["invalid"]
    assert len(state.copies) == 1


@pytest.mark.parametrize(("narrow", "kept"), [(False, EPOCHS_MAX), (True, NARROW_EPOCHS_MAX)])
def test_a_version_of_a_forgotten_epoch_has_nothing_in_common(narrow, kept):
    state, versions = new_state(), []
    for _ in range(kept + 3):
        apply(state, Change((Put("a", b"x"),)))
        versions.append(state.version)
        state.begin_epoch(next_epoch(state.version, narrow=narrow), ())
    assert [state.common_with(version) for version in versions] == [0] * 3 + versions[3:]


@pytest.mark.parametrize(("on_disk", "afterwards"), [(b"good", b"good"), (b"worn", b"rots")])
def test_damaged_memory_is_repaired_only_from_an_intact_disk(on_disk, afterwards):
    state = new_state()
    apply(state, Change((Put("a", b"good"),)))
    entry = state.tree.find("a")
    bucket = bucket_of(entry.ident)
    state.tree.buckets[bucket][entry.ident] = replace(entry, data=b"rots")
    assert state.tree.mend(bucket, {entry.ident: replace(entry, data=on_disk)}) == (on_disk == afterwards)
    assert state.tree.find("a").data == afterwards
