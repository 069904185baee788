"""Each planted fault is detected when its stored schedule is replayed.

A change in the protocol's timing can make a schedule miss its fault. find_schedules.py then finds a new one.
"""

from collections import Counter

import pytest
from find_schedules import CHAPTER, detected_at, simulate, stored, with_current_table

from mutations import MUTATIONS, SCHEDULES, Mutation
from simulator.checkers import ALL

pytestmark = [pytest.mark.slow, pytest.mark.long]

COMMAND = "PYTHONPATH=tests/lab python tests/sim/find_schedules.py"


@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: f"{mutation.package}: {mutation.name}")
def test_a_stored_schedule_breaks_no_promise(mutation: Mutation) -> None:
    assert simulate(mutation, stored(mutation), fault=False).violations == []


@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: mutation.name)
def test_a_planted_fault_is_found(mutation: Mutation) -> None:
    schedule = stored(mutation)
    detected = detected_at(mutation, simulate(mutation, schedule, fault=True)) is not None
    assert detected, f'{mutation.path.name} no longer exposes the fault; run: {COMMAND} "{mutation.name}"'


def test_the_table_has_each_fault_once() -> None:
    chapter = CHAPTER.read_text()
    assert len({mutation.name for mutation in MUTATIONS}) == len(MUTATIONS)
    assert chapter == with_current_table(chapter), f"the table of planted faults is outdated; run: {COMMAND}"


def test_each_stored_schedule_belongs_to_a_fault() -> None:
    assert set((SCHEDULES / "planted").rglob("*.txt")) <= {mutation.path for mutation in MUTATIONS}


def test_mutations_cover_all_packages() -> None:
    counts = Counter(mutation.package for mutation in MUTATIONS)
    assert sum(counts.values()) >= 20
    assert counts.keys() >= {"ring", "groups", "sync", "cpg", "votequorum"}


def test_each_mutation_is_found_by_a_known_property() -> None:
    names = {checker.name for checker in ALL} | {"settles", "no exception escapes", "last wills"}
    names |= {"only what was sent", "links are used again", "only who is there", "changes go on", "all count alike"}
    names |= {"one order of files", "files are the same everywhere", "what was answered stays", "notes are everywhere"}
    names |= {"a lock is one's at a time", "a holder survives stalls", "a lock fails over", "the survivor takes writes"}
    names |= {"reads are committed", "reads are current", "leased files vanish"}
    names |= {"one owner", "fencing tokens rise", "bystanders stop no service", "a service fails over"}
    names |= {"a shutdown is clean", "only owners are fenced", "a service costs one host", "every wait ends"}
    names |= {"guards come first"}
    names |= {"one guest", "memory meets its disk", "a guest keeps its memory", "no receiver is left"}
    names |= {"one holder", "one node continues", "release after catching up", "the vote is released"}
    names |= {"the files are writable", "a clone is refused", "removal is final", "recovery succeeds"}
    assert {name for mutation in MUTATIONS for name in mutation.finds} <= names
