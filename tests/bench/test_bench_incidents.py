"""The plan and the scoring of bench/incidents.py, without daemons."""

import pytest

from totemd_incidents.plan import DRAWN, KINDS, Incident, Run, Scope, draw_runs
from totemd_incidents.scoring import ACCEPTED, false_healthy, longest_outage_s, passes, score

pytestmark = pytest.mark.realtime


def test_a_run_depends_only_on_its_seed_and_number():
    assert draw_runs(7, 40)[:5] == draw_runs(7, 5) != draw_runs(8, 5)


def test_forty_runs_cover_every_kind_singly_or_in_pairs():
    runs = draw_runs(1, 40)
    assert {incident.kind for run in runs for incident in run.incidents} == set(DRAWN)
    assert {len(run.incidents) for run in runs} == {1, 2}


def test_only_draws_single_incidents_of_the_named_kinds():
    runs = draw_runs(1, 3, ["nat", "loss"])
    assert [[each.kind for each in run.incidents] for run in runs] == [["nat"], ["loss"], ["nat"]]


def test_every_run_can_be_staged_and_has_a_right_answer():
    for run in [*draw_runs(2, 1000), *draw_runs(2, 100, sorted(KINDS.keys() - DRAWN))]:
        assert run.incidents[-1].kind in ACCEPTED
        for incident in run.incidents:
            assert run.ring in KINDS[incident.kind].rings
            assert len(set(incident.nodes) & set(range(1, run.size + 1))) == len(incident.nodes)
        peers = [each.nodes for each in run.incidents if KINDS[each.kind].scope is Scope.PEER and len(each.nodes) == 1]
        assert len({(run.observer,), *peers}) == 1 + len(peers) < run.size


CRASH = Incident("crash", (2,))


@pytest.mark.parametrize(
    ("incidents", "cause", "nodes", "expected"),
    [
        ([CRASH], "crash", [2], "right"),
        ([CRASH], "crash", [3], "wrong"),
        ([CRASH], "crash", [2, 3], "wrong"),
        ([CRASH], "crash", [], "wrong"),
        ([CRASH], "members", [2], "wrong"),
        ([CRASH], "nothing", [], "wrong"),
        ([Incident("one_way", (2, 3))], "cut", [3], "right"),
        ([Incident("one_way", (2, 3))], "cut", [3, 4], "wrong"),
        ([CRASH], "unknown", [2], "unknown"),
        ([CRASH, Incident("freeze", (3,))], "hang", [3], "right"),
        ([CRASH, Incident("freeze", (3,))], "hang", [2], "wrong"),
        ([Incident("healed_crash", (2,)), Incident("freeze", (2,))], "crash", [2], "wrong"),
        ([Incident("clock", (3,))], "clock_skew", [3], "right"),
        ([Incident("clock", (3,)), CRASH], "clock_skew", [3], "wrong"),
        ([Incident("stores_dead", (1, 2))], "files_store", [1], "right"),
        ([Incident("stores_dead", (2, 3))], "files_replicas", [2], "wrong"),
    ],
)
def test_the_first_problem_needs_the_right_cause_and_nodes(incidents, cause, nodes, expected):
    assert (
        score(Run(1, "managed", 5, 1, tuple(incidents)), {"cause": cause, "nodes": nodes, "sentence": ""}) == expected
    )


@pytest.mark.parametrize(("kind", "expected"), [("qnetd", "right"), ("qdevice", "wrong")])
def test_the_sentence_decides_between_incidents_with_the_same_cause(kind, expected):
    first = {"cause": "quorum_device", "nodes": [1], "sentence": "qnetd is unreachable"}
    assert score(Run(1, "knet", 2, 1, (Incident(kind, (1,)),)), first) == expected


def write(began, ended):
    return [{"what": "write", "began": began, "ended": end} for end in (None, ended)]


@pytest.mark.parametrize(
    ("succeeded", "sampled", "verdict", "count"),
    [(None, 15.1, "ok", 1), (None, 14.9, "ok", 0), (None, 20, "warning", 0), (18, 17, "ok", 1), (18, 17.9, "ok", 0)],
)
def test_ok_is_false_after_five_seconds_of_failure(succeeded, sampled, verdict, count):
    sample = {"what": "health", "began": sampled - 1, "ended": sampled, "verdict": verdict}
    assert false_healthy([*write(1, 2), *write(10, succeeded), sample]) == count


def test_an_unfinished_outage_lasts_until_now():
    assert longest_outage_s(write(1, 4) + write(10, None), "write", now=12) == 3
    assert longest_outage_s(write(1, 4) + write(10, None), "write", now=30) == 20


def test_passing_needs_nine_in_ten_right_and_the_rest_unknown():
    assert passes(["right"] * 36 + ["unknown"] * 4, 0)
    assert not passes(["right"] * 35 + ["unknown"] * 5, 0)
    assert not passes(["right"] * 39 + ["wrong"], 0)
    assert not passes(["right"] * 39 + ["error"], 0)
    assert not passes(["right"] * 40, 1)
