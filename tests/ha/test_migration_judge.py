"""The judge of live migrations on invented histories, and the cases that seeds draw."""

from dataclasses import replace
from functools import partial

import pytest

from totemd.ownership.migration import Phase
from totemd_lab.failover.migration import day_two
from totemd_lab.failover.migration.changes import CHANGES
from totemd_lab.failover.migration.disturbances import PHASES
from totemd_lab.failover.migration.rounds import CASES, SEEDS_PER_DECK, draw
from totemd_lab.guest import Report, parse_reports
from totemd_lab.judges.guests import (
    Aftermath,
    Copy,
    Departure,
    Fate,
    Forecast,
    Harm,
    Sighting,
    Stage,
    check_copies,
    check_departure,
    check_move,
    check_reports,
    parse_rings,
    permitted,
    read_forecast,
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
        (Harm.DISK, Stage.RELEASING, MOVED, "fine"),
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


@pytest.mark.parametrize(
    ("sequel", "expected"),
    [("found 1 0, count 2 0", "fine"), ("stale 1 1", "other disk state"), ("count 1 1", "two copies")],
)
def test_an_older_disk_may_meet_a_boot_but_not_the_memory(sequel, expected):
    history = reports(f"found 0 0, count 1 0, count 1 1, {sequel}")
    assert verdict(partial(check_reports, may_rewind=True), history) == expected


SOURCE = Copy("hake", pid=1, started_at=0, images=frozenset({11, 12}))
RECEIVER = SOURCE._replace(host="ling", pid=2, started_at=8)
LOADER = RECEIVER._replace(started_at=11)
LIVE = Departure(STAYED.reports, SOURCE, RECEIVER, left_at=10)
DEPARTURES = {
    Fate.LIVE: LIVE,
    Fate.SAVED: replace(LIVE, after=LOADER),
    Fate.COLD: replace(LIVE, after=LOADER, reports=SHUT_DOWN.reports, findings_before={"not-live"}),
    Fate.REFUSED: replace(LIVE, after=SOURCE, has_succeeded=False),
    Fate.DOWN: replace(LIVE, after=None, has_succeeded=False, findings_after={"unloadable-state"}),
}


@pytest.mark.parametrize("fate", Fate)
@pytest.mark.parametrize("said", [Fate.LIVE, Fate.SAVED, Fate.COLD, Fate.REFUSED, None])
def test_a_dry_run_must_name_what_then_happens(said, fate):
    seen = DEPARTURES[fate]
    assert seen.fate is fate
    assert verdict(check_departure, seen) == "fine"
    expected = "fine" if said is fate else "wrong dry run"
    assert verdict(check_departure, replace(seen, forecast=Forecast(said, "ling"))) == expected


@pytest.mark.parametrize(
    ("fate", "differences", "expected"),
    [
        (Fate.LIVE, {"after": RECEIVER._replace(images=frozenset({11, 13}))}, "other disk state"),
        (Fate.SAVED, {"after": LOADER._replace(images=frozenset({11}))}, "other disk state"),
        (Fate.COLD, {"after": LOADER._replace(images=frozenset({11, 13}))}, "fine"),
        (Fate.COLD, {"findings_before": {"emulated"}}, "cold boot"),
        (Fate.COLD, {"findings_before": (), "findings_after": {"not-live"}}, "cold boot"),
        (Fate.COLD, {"findings_before": (), "forecast": Forecast(Fate.COLD, "ling")}, "cold boot"),
        (Fate.COLD, {"forecast": Forecast(Fate.SAVED, "ling", is_binding=False)}, "wrong dry run"),
        (Fate.LIVE, {"forecast": Forecast(Fate.REFUSED, "tope", is_binding=False)}, "fine"),
        (Fate.DOWN, {"findings_before": {"diverted"}, "findings_after": ()}, "fine"),
        (Fate.DOWN, {"findings_before": {"replaced-image"}, "findings_after": ()}, "not running"),
        (Fate.DOWN, {"findings_after": {"not-live"}}, "not running"),
        (
            Fate.SAVED,
            {"after": LOADER._replace(host="hake"), "forecast": Forecast(Fate.SAVED, "ling")},
            "wrong dry run",
        ),
        (Fate.LIVE, {"has_succeeded": False, "forecast": Forecast(Fate.LIVE, "ling")}, "false status"),
        (Fate.REFUSED, {"has_succeeded": True, "forecast": Forecast(Fate.REFUSED, "ling")}, "false status"),
    ],
)
def test_what_a_planned_departure_may_cost(fate, differences, expected):
    assert verdict(check_departure, replace(DEPARTURES[fate], **differences)) == expected


def test_a_boot_on_an_older_disk_counts_although_it_repeats_the_number_of_its_predecessor():
    assert replace(LIVE, reports=reports("count 2 9, found 1 5, count 2 0")).fate is Fate.COLD


@pytest.mark.parametrize(
    ("status", "methods", "fate"),
    [
        (0, ["live"], Fate.LIVE),
        (0, ["shutdown"], Fate.COLD),
        (0, ["unknown"], None),
        (0, [], None),
        (1, [], Fate.REFUSED),
    ],
)
def test_a_dry_run_is_read_from_its_status_and_its_plan(status, methods, fate):
    assert read_forecast(status, methods, "ling") == Forecast(fate, "ling")


def test_a_round_of_day_two_has_each_change_once_and_can_be_replayed_in_part():
    drawn = day_two.draw(2)
    assert sorted(event.case.name for event in drawn.events) == sorted(CHANGES)
    for event in drawn.events:
        assert day_two.draw(2, [str(event.case)]) == replace(drawn, events=[event])


def test_the_seeds_of_day_two_reach_each_case_and_keep_off_a_mount_those_that_need_a_directory():
    rounds = [day_two.draw(seed) for seed in range(28)]
    assert {event.case for drawn in rounds for event in drawn.events} == set(day_two.CASES)
    on_mounts = [event.case for drawn in rounds if drawn.own_mount for event in drawn.events]
    assert on_mounts
    assert not any(case.needs_directory for case in on_mounts)
