"""The judge of live migrations on invented histories, and the cases that seeds draw."""

from dataclasses import replace

import pytest

from totemd.ownership.migration import Phase
from totemd_lab.failover.migration.disturbances import PHASES
from totemd_lab.failover.migration.rounds import CASES, SEEDS_PER_DECK, draw
from totemd_lab.guest import Report, parse_reports
from totemd_lab.judges.guests import (
    Aftermath,
    Harm,
    Sighting,
    Stage,
    check_copies,
    check_move,
    check_reports,
    parse_rings,
    permitted,
)
from totemd_lab.judges.services import Violation


def reports(text):
    return [Report(word, int(boot), int(step)) for word, boot, step in map(str.split, text.split(","))]


def verdict(check, *arguments):
    try:
        check(*arguments)
    except Violation as violation:
        return violation.kind
    return "fine"


def test_a_line_that_a_power_cut_has_interrupted_is_ignored():
    assert parse_reports("\ncount 00000001 0000\nfound 00000001 0000001f") == reports("found 1 31")


@pytest.mark.parametrize(
    ("sequel", "expected"),
    [
        ("count 1 2, clean 1 2, found 1 2, count 2 0", "fine"),
        ("found 1 2, count 2 0", "fine"),
        ("found 1 1, found 2 0, count 3 0", "fine"),
        ("found 1 0, count 2 0", "lost write"),
        ("found 1 1, count 2 0, found 1 1", "lost write"),
        ("count 1 1", "two copies"),
        ("count 1 3", "two copies"),
        ("found 1 1, count 1 2", "two copies"),
        ("stale 1 2", "other disk state"),
        ("wrong 1 1", "damaged memory"),
    ],
)
def test_what_the_guest_prints(sequel, expected):
    assert verdict(check_reports, reports(f"found 0 0, count 1 0, count 1 1, {sequel}")) == expected


@pytest.mark.parametrize(
    ("looks", "expected"),
    [
        ("a:a1 : b:b2 a:a3", "fine"),
        ("a:a1 ab:b2 b:b2", "fine"),
        ("a:a1 a: :b2 a:a3", "fine"),
        ("a:a1 :a1,b2", "two copies"),
        ("a:a1,a2", "two copies"),
        ("a:a1 b:b2 a:a1", "two copies"),
        ("a:a1 ab:a1 ab:a1", "two copies"),
    ],
)
def test_what_the_kernel_shows(looks, expected):
    """A look is "TICKING:WRITERS", with letters for hosts and digits for processes."""
    sightings = []
    for at, look in enumerate(looks.split()):
        ticking, _, writers = look.partition(":")
        sightings.append(Sighting(at, ticking, [(host, int(pid)) for host, pid in filter(None, writers.split(","))]))
    assert verdict(check_copies, sightings) == expected


STAYED = Aftermath(reports("count 1 5, count 1 6"), has_stayed=True)
MOVED = replace(STAYED, has_stayed=False)
BOOTED = replace(MOVED, reports=reports("count 1 5, found 1 5, count 2 0"), is_connected=False)
SHUT_DOWN = replace(BOOTED, reports=reports("count 1 5, clean 1 5, found 1 5, count 2 0"))


@pytest.mark.parametrize(
    ("harm", "stage", "seen", "expected"),
    [
        (Harm.NOTHING, Stage.COPYING, MOVED, "fine"),
        (Harm.NOTHING, Stage.RESUMING, BOOTED, "cold boot"),
        (Harm.NOTHING, Stage.COPYING, SHUT_DOWN, "cold boot"),
        (Harm.SOURCE, Stage.COPIED, BOOTED, "fine"),
        (Harm.SOURCE, Stage.RELEASING, BOOTED, "cold boot"),
        (Harm.TARGET, Stage.SWITCHING, STAYED, "fine"),
        (Harm.TARGET, Stage.SWITCHING, BOOTED, "cold boot"),
        (Harm.TARGET, Stage.PREPARING, MOVED, "wrong node"),
        (Harm.TARGET, Stage.COPIED, BOOTED, "fine"),
        (Harm.TARGET_RUNNER, Stage.RELEASING, BOOTED, "cold boot"),
        (Harm.TARGET_RUNNER, Stage.RESUMING, BOOTED, "fine"),
        (Harm.TRANSFER, Stage.COPYING, MOVED, "wrong node"),
        (Harm.TRANSFER, Stage.RELEASING, BOOTED, "cold boot"),
        (Harm.STREAM, Stage.PREPARING, MOVED, "fine"),
        (Harm.STREAM, Stage.COPYING, MOVED, "wrong node"),
        (Harm.DISK, Stage.RELEASING, BOOTED, "cold boot"),
        (Harm.DISK, Stage.RELEASING, replace(MOVED, ran_before_repair=False), "not running"),
        (Harm.QUORUM, Stage.COPYING, BOOTED, "fine"),
        (Harm.QUORUM, Stage.COPYING, replace(BOOTED, reports=reports("count 1 5, count 3 0")), "cold boot"),
        (Harm.QUORUM, Stage.COPYING, replace(BOOTED, leftovers=["ling qemu#7"]), "receiver left"),
        (Harm.QUORUM, Stage.COPYING, replace(MOVED, is_connected=False), "broken connection"),
        (Harm.SERVICE, Stage.RELEASING, SHUT_DOWN, "fine"),
        (Harm.SERVICE, Stage.RELEASING, BOOTED, "unclean stop"),
    ],
)
def test_what_a_disturbance_may_cost(harm, stage, seen, expected):
    assert verdict(check_move, permitted(harm, stage, stage), seen) == expected


@pytest.mark.parametrize(
    ("rings", "expected"),
    [([], "cold boot"), (["1, 2, 3"], "cold boot"), (["2, 3"], "cold boot"), (["1, 3", "1, 2, 3"], "fine")],
)
def test_a_cut_explains_a_boot_only_if_its_victim_has_left_the_ring(rings, expected):
    allowance = replace(permitted(Harm.TARGET, Stage.RELEASING, Stage.RELEASING), must_have_left=2)
    log = "".join(f"[TOTEM] ring 1.d formed: members {members}; node 2 joins\n" for members in rings)
    assert verdict(check_move, allowance, replace(BOOTED, rings=parse_rings(log))) == expected
    assert verdict(check_move, allowance, MOVED) == "fine"


def test_a_move_may_outlast_a_brief_fault():
    assert not permitted(Harm.TRANSFER, Stage.COPYING, Stage.COPYING, is_lasting=False).must_stay


@pytest.mark.parametrize("harm", [Harm.SOURCE, Harm.TARGET])
def test_a_fault_that_spans_the_hand_over_may_have_hit_the_only_memory(harm):
    assert permitted(harm, Stage.SWITCHING, Stage.RELEASING).may_boot_cold


def test_the_seeds_of_a_deck_draw_each_case_once_in_the_phases_of_the_product():
    assert sorted(event.case for seed in range(SEEDS_PER_DECK) for event in draw(seed).events) == sorted(CASES)
    assert list(map(str, PHASES)) == list(Phase)


def test_a_selected_case_is_replayed_with_the_details_of_its_seed():
    drawn = draw(3)
    for event in drawn.events:
        assert draw(3, [str(event.case)]) == replace(drawn, events=[event])
