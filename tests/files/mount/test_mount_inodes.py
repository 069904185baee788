"""The kernel's inodes: one current inode per entry, and none is kept that the kernel has forgotten."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.files.mount.entries import Stat
from totemd.files.mount.inodes import Inodes

pytestmark = [pytest.mark.realtime, pytest.mark.long]

STEPS = st.one_of(
    st.tuples(st.just("found"), st.integers(2, 4), st.sampled_from("abc"), st.sampled_from(("file", "directory"))),
    st.tuples(st.sampled_from(("retire", "forget")), st.integers(0, 5)),
)


@given(st.lists(STEPS))
def test_each_entry_has_one_inode_whatever_its_name(steps):
    inodes = Inodes()
    current, known = {}, Counter()
    for step in steps:
        match step:
            case "found", ident, name, kind:
                before = current.get(ident)
                is_same = before is not None and before.entry.kind == kind
                inode = inodes.found(Stat(ident, f"/{name}", kind, ident, 0, 0o644, "root", "root", 0, 0))
                assert (inode is before) if is_same else (inode not in known)
                current[ident] = inode
                known[inode] += 1
            case "retire", place if place < len(known):
                inode = list(known)[place]
                inodes.retire(inode)
                current = {ident: one for ident, one in current.items() if one is not inode}
            case "forget", place if place < len(known):
                inode = list(known)[place]
                inodes.forget(inode.number, 1)
                known -= Counter([inode])
                current = {ident: one for ident, one in current.items() if one in known}
        assert [inodes.current(ident) for ident in (2, 3, 4)] == [current.get(ident) for ident in (2, 3, 4)]
        assert all(inodes.get(inode.number) is inode for inode in known)
        assert len(inodes) == 1 + len(known)
