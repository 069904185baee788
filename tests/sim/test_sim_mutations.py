"""Planted faults are found: the simulator makes happen what brings them out, and the checkers see it.

The table in protocol/9-proof.md says in which seed each fault showed; that one is tried first. Where it shows there no
more (the code or the schedules have changed), it has to be found in some other seed, and the table is to be made anew:
`python tests/lab/mutations.py`.
"""

from __future__ import annotations

from collections import Counter

import pytest

from mutations import MUTATIONS, Mutation, documented, find
from totemd.sim.checkers import ALL

ROWS = documented()


@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: mutation.name)
def test_a_planted_fault_is_found(mutation: Mutation) -> None:
    _, _, seeds = ROWS[mutation.name]
    assert seeds <= mutation.seeds
    assert find(mutation) is not None


def test_the_table_has_each_fault_once() -> None:
    assert list(ROWS) == [mutation.name for mutation in MUTATIONS]
    assert [row[0] for row in ROWS.values()] == [mutation.package for mutation in MUTATIONS]


def test_mutations_cover_all_packages() -> None:
    counts = Counter(mutation.package for mutation in MUTATIONS)
    assert sum(counts.values()) >= 20
    assert counts.keys() >= {"ring", "groups", "sync", "cpg", "votequorum"}


def test_each_mutation_is_found_by_a_known_property() -> None:
    names = {checker.name for checker in ALL} | {"settles", "no exception escapes", "last wills"}
    names |= {"only what was sent", "links are used again", "only who is there", "changes go on", "all count alike"}
    names |= {"one order of files", "files are the same everywhere", "what was answered stays", "notes are everywhere"}
    names |= {"a lock is one's at a time", "a holder survives stalls", "a lock fails over"}
    assert {name for mutation in MUTATIONS for name in mutation.finds} <= names
