"""The kernel's numbers for names: they follow renames, and none is kept that the kernel has forgotten."""

from collections import Counter
from stat import S_IFDIR, S_IFREG

from hypothesis import given
from hypothesis import strategies as st

from totemd.filestore.mount_inodes import TOP, Inodes

NAMES = st.sampled_from("abc")
STEPS = st.one_of(
    st.tuples(st.just("found"), NAMES, st.sampled_from((S_IFREG, S_IFDIR))),
    st.tuples(st.just("removed"), NAMES),
    st.tuples(st.just("renamed"), NAMES, NAMES),
    st.tuples(st.just("forget"), st.integers(0, 5)),
)


@given(st.lists(STEPS))
def test_each_name_has_one_inode_for_as_long_as_the_kernel_knows_it(steps):
    inodes = Inodes()
    top, named, known = inodes.get(TOP), {}, Counter()
    for step in steps:
        match step:
            case "found", name, kind:
                inode, before = inodes.found(top, name, kind), named.get(name)
                assert (inode is before) if before and before.kind == kind else (inode not in known)
                named[name] = inode
                known[inode] += 1
            case "removed", name:
                inodes.removed(top, name)
                named.pop(name, None)
            case "renamed", name, to if name in named and name != to:
                inodes.renamed(top, name, top, to)
                named[to] = named.pop(name)
            case "forget", place if place < len(known):
                inode = list(known)[place]
                inodes.forget(inode.number, 1)
                known -= Counter([inode])
                named = {name: one for name, one in named.items() if one in known}
        paths = {inode: f"/{name}" for name, inode in named.items()}
        assert {inode: inodes.path(inodes.get(inode.number)) for inode in known} == dict.fromkeys(known) | paths
        assert len(inodes) == 1 + len(known)
