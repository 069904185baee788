"""One ranking for health, `why` and the console: outages first, each with its cause if that is known."""

from types import SimpleNamespace

from hypothesis import example, given, settings
from hypothesis import strategies as st

from markers import examples
from totemd.client.records import Votes
from totemd.diagnosis.explanation import root_of, with_causes
from totemd.diagnosis.finding import Severity, because, found
from totemd.diagnosis.health.registry import CHECKS, diagnose, in_order
from totemd.presentation.findings import explanations, health_report
from totemd.web.dashboard import problem_cards

NO_HISTORY = SimpleNamespace(events=(), time=0.0)
VOTES = Votes(9, 9, 4, 5)


def down(code, name, *involves):
    return "services", found(code, service=name, summary=f"{name} is down", state="waiting", involves=involves)


def without_takeover(name, standby):
    return "service_failover", found("service_failover.node", service=name, reason="none", involves=(standby,))


ABSENCES = {2: "left.reboot", 3: "left", 4: "crash", 5: "silence"}
POOL = [
    *(("members", found(code, (nodeid,))) for nodeid, code in ABSENCES.items()),
    *(down("services.stranded", f"{name}{nodeid}", nodeid) for name in ("web", "db") for nodeid in ABSENCES),
    down("services", "mail", 1),
    down("services", "dns", 6),
    ("services", found("services.waiting", service="shop", needed="mail", summary="mail is down")),
    ("ring_progress", found("ring_progress", symptom="no delivery", forming="it forms", involves=())),
    ("files_writable", found("files_writable.stalled", symptom="no commit")),
    ("files_store", found("files_store", (1,), error="no answer")),
    *(("links", found(code, (nodeid,))) for code, nodeid in (("mtu", 6), ("loss", 7))),
    *(("links", found("overload", (nodeid,), stall_ms=900)) for nodeid in (6, 7)),
    *(("files_disk", found("files_disk.full", (nodeid,), free_mib=1)) for nodeid in (1, 6)),
    *(("files_replicas", found("files_replicas.offline", (nodeid,))) for nodeid in (2, 4, 7)),
    *(without_takeover(name, nodeid) for name, nodeid in (("ftp", 2), ("ntp", 5))),
    *(("ring_stability", found("crash_loop", (nodeid,), count=3)) for nodeid in (6, 7)),
]
CHOICES = st.lists(st.sampled_from(range(len(POOL))), min_size=1, unique=True)


def results_of(chosen, is_quorate=True):
    """Return the chosen findings as `evaluate` does: in the order of the checks, and linked to their causes."""
    picked = [POOL[place] for place in chosen]
    results = [check.result(finding) for check in CHECKS for name, finding in picked if name == check.id]
    absences = [each for each in results if each.check == "members"]
    if absences and not is_quorate:
        lost = because(absences[0], "no_quorum.absent", further="", votes=VOTES, way_out=None)
        results.insert(0, next(check for check in CHECKS if check.id == "quorum").result(lost))
    return with_causes(results, {each.nodes[0] for each in absences})


def cards_of(results, service=""):
    return problem_cards(SimpleNamespace(results=results, found=diagnose(NO_HISTORY, results), nodes=()), service)


def is_critical(finding):
    return finding.severity == Severity.CRITICAL


def is_sorted(values):
    return values == sorted(values)


@given(CHOICES, st.booleans())
@example([0, 12], True)
@example([0, 4, 8, 2, 6, 10], True)
@settings(max_examples=examples(300))
def test_no_list_has_anything_above_an_outage(chosen, is_quorate):
    results = results_of(chosen, is_quorate)
    for shown in (in_order(results), diagnose(NO_HISTORY, results)):
        assert is_sorted([(each.rule.healed, not is_critical(each)) for each in shown])
    assert is_sorted([card.severity != "critical" for card in cards_of(results)])


@given(CHOICES, st.booleans())
@example([0, 4], True)
@settings(max_examples=examples(300))
def test_all_three_begin_with_the_same_outage_and_give_its_cause(chosen, is_quorate):
    results = results_of(chosen, is_quorate)
    row, headline, card = in_order(results)[0], diagnose(NO_HISTORY, results)[0], cards_of(results)[0].problem
    assert is_critical(row) == any(map(is_critical, results))
    assert (row.check, row.service) == (headline.check, headline.service) == (card.check, card.service)
    assert health_report(results).summary == headline.sentence
    root = root_of(row)
    assert (headline.cause, headline.nodes) == (card.cause, card.nodes) == (root.cause, root.nodes)
    assert row.sentence in headline.sentence
    assert root.sentence in headline.sentence


@given(CHOICES, st.booleans())
@settings(max_examples=examples(300))
def test_every_failure_is_told_once_and_in_one_order(chosen, is_quorate):
    results = results_of(chosen, is_quorate)
    rows, told = in_order(results), diagnose(NO_HISTORY, results)
    assert sorted(map(results.index, rows)) == list(range(len(results)))
    sentences = [part.sentence for each in told for part in each.parts()]
    assert all(sentences.count(sentence) == 1 for sentence in {each.sentence for each in results})
    assert is_sorted([rows.index(each.facts.get("outage", each)) for each in told])
    for place, each in enumerate(explanations(told)):
        assert each.caused_by is None or each.caused_by < place


def test_the_page_of_each_stranded_service_has_its_cause():
    results = results_of([0, 4, 8])
    for name in ("web2", "db2"):
        (card,) = cards_of(results, name)
        assert (card.problem.check, card.problem.service, card.problem.root_cause) == ("services", name, "reboot")
