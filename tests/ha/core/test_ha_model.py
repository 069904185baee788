"""The documents that nodes and releases exchange: their limits, and what each field means to its reader."""

from itertools import permutations, product

import pytest

from totemd.documents import InvalidDocument, encode
from totemd.ha.core.guests.handover import (
    Commitment,
    Mention,
    Start,
    Whereabouts,
    choose_start,
    receiver_ends,
    source_may_continue,
)
from totemd.ha.core.model.conditions import EVIDENCE_LENGTH_MAX, Condition, Effect, gravest, if_any
from totemd.ha.core.model.definitions import Definition, Resources, Supervision, unit_advice
from totemd.ha.core.model.entries import as_condition, observation_in, with_findings
from totemd.ha.core.model.inquiries import Inquiry, LogInquiry, Neighbour
from totemd.ha.core.model.memory import MEMORY_MAX_MIB
from totemd.ha.core.model.migrations import with_conditions
from totemd.ha.core.model.observation import (
    CLEAR,
    PENDING,
    Ability,
    Observation,
    combine,
    maybe_present,
    maybe_unable,
    present,
    unable,
    unlikely,
    unseen,
)
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.model.reports import Caveat, Fitness, ManagedUnit
from totemd.ha.core.model.snapshot import Snapshot
from totemd.limits import (
    SERVICE_ACKNOWLEDGED_MAX,
    SERVICE_COMMAND_MAX,
    SERVICE_PARTS_MAX,
    SERVICE_RELATIONS_MAX,
    SERVICES_MAX,
)
from totemd.ownership.rules import Terms
from totemd.record import replace

BOTH = (False, True)
WEB = Definition(Resources(("a.service",)))


def is_valid(document):
    try:
        document.validate()
    except InvalidDocument:
        return False
    return True


def names(count, suffix=""):
    return tuple(f"s{number}{suffix}" for number in range(count))


# Definitions and questions


@pytest.mark.parametrize(
    ("build", "least", "most"),
    [
        (lambda count: Resources(names(count, ".service")), 1, SERVICE_PARTS_MAX),
        (lambda count: Resources(names(count - 1, ".service"), ("192.0.2.1/24",)), None, SERVICE_PARTS_MAX),
        (lambda count: Resources(("a.service",), shared=names(count, ".target")), None, SERVICE_PARTS_MAX),
        (lambda length: Resources((".service".rjust(length, "a"),)), 9, 250),
        (lambda length: LogInquiry(1, ".service".rjust(length, "a")), 9, 250),
        (lambda length: Supervision(check_command="a" * length), None, SERVICE_COMMAND_MAX),
        (lambda seconds: Supervision(stall_timeout_s=seconds), 20, 86400),
        (lambda count: replace(WEB, acknowledged=names(count)), None, SERVICE_ACKNOWLEDGED_MAX),
        (lambda count: replace(WEB, apart_from=names(count)), None, SERVICE_RELATIONS_MAX),
        (lambda count: replace(WEB, after=names(count)), None, SERVICE_RELATIONS_MAX),
        (lambda mib: replace(WEB, memory_mib=mib), 0, MEMORY_MAX_MIB),
        (lambda mbit: replace(WEB, migration_bandwidth_mbit=mbit), 0, 1_000_000),
        (lambda seconds: replace(WEB, migration_timeout_s=seconds), 1, 86400),
    ],
)
def test_a_limit_is_the_last_valid_value(build, least, most):
    assert [is_valid(build(most + step)) for step in (-1, 0, 1)] == [True, True, False]
    if least is not None:
        assert [is_valid(build(least + step)) for step in (-1, 0, 1)] == [False, True, True]


@pytest.mark.parametrize(
    ("valid", "invalid"),
    [
        (Resources(("a.service",), interface="eth0"), Resources(("a.service",), interface="eth 0")),
        (Resources(addresses=("192.0.2.0/31",)), Resources(addresses=("192.0.2.0/30",))),
        (Resources(addresses=("192.0.2.1/32",)), Resources(addresses=("192.0.2.1/0",))),
        (Resources(addresses=("192.0.2.1/24",)), Resources(addresses=("192.0.2.300/24",))),
        (Resources(("a.service",), ("192.0.2.1/24",)), Resources(("a.service",), ("192.0.2.1/24", "192.0.2.1/25"))),
        (replace(WEB, fencing="none"), replace(WEB, fencing="off")),
        (replace(WEB, after=("db",)), replace(WEB, after=("db", "../db"))),
        (Neighbour("db"), Neighbour("../db")),
        (Neighbour("db", ("db.service",)), Neighbour("db", ("db.service",), ("db.service",))),
        (Inquiry("web", WEB), Inquiry("../web", WEB)),
        (LogInquiry(1, "a.service"), LogInquiry(1, "*.service")),
    ],
)
def test_a_malformed_value_is_refused(valid, invalid):
    assert (is_valid(valid), is_valid(invalid)) == (True, False)


@pytest.mark.parametrize(
    ("unit", "advice"),
    [
        ("pg@.service", "template"),
        ("pg@", "template"),
        ("/srv", "systemd-escape"),
        ("a" * 251, "at most 250"),
        ("a" * 250, "did you mean"),
        ("nginx", "did you mean nginx.service"),
    ],
)
def test_the_advice_fits_the_mistake_in_a_name(unit, advice):
    assert advice in unit_advice(unit)


def test_a_part_belongs_to_the_first_service_that_lists_it():
    snapshot = Snapshot({f"{DEFINITIONS}/m": (1, encode(WEB))})
    other = Definition(Resources(("b.service",)))
    proposed = snapshot.with_definitions({"k": other, "a": other, "z": other})
    assert [one.user_of("a.service") for one in (snapshot, proposed)] == ["m", ""]
    assert [one.user_of("b.service") for one in (snapshot, proposed)] == ["", "k"]
    proposed.check_room("k", other)
    for name in "az":
        with pytest.raises(InvalidDocument):
            proposed.check_room(name, other)


def test_a_full_cluster_takes_no_new_service_but_a_change_of_one():
    full = Snapshot({}).with_definitions(dict.fromkeys(names(SERVICES_MAX), Definition(Resources())))
    full.check_room("s0", WEB)
    with pytest.raises(InvalidDocument):
        full.check_room("new", WEB)


def test_the_timeouts_that_an_older_definition_omits():
    omitted = Supervision()
    assert (omitted.restart_wait_s, omitted.stop_limit_s, omitted.stall_timeout_s) == (120, 120, 60)
    assert (Terms().grace_s, Terms().stop_s) == (3, 2)
    for startup_s, is_fixed in product((119, 120, 121), BOTH):
        written = Supervision(startup_s=startup_s, fixed_startup=is_fixed).has_written_startup
        assert written == (is_fixed or startup_s != 120)


# Conditions


def test_a_bar_is_graver_than_a_forecast_and_certainty_than_a_doubt():
    forecasts = (Effect.PENDING, Effect.LAST_RESORT, Effect.LEAVES)
    ranks = {Condition("a", "", "", Effect.BARS, is_certain=certain): 3 + certain for certain in BOTH}
    ranks |= {Condition("a", "", "", one, is_certain=certain): 1 + certain for one, certain in product(forecasts, BOTH)}
    for effect, certain in product((Effect.WARNS, Effect.FAILS), BOTH):
        ranks[Condition("a", "", "", effect, is_certain=certain)] = 0
    for pair in permutations(ranks, 2):
        ranked = tuple(sorted(pair, key=lambda one: -ranks[one]))
        assert gravest(pair) == (ranked[0] if ranks[ranked[0]] else None)
        assert with_findings(Fitness("web"), CLEAR, pair, ()).conditions == ranked


def test_long_evidence_is_cut():
    text = "a" * 301
    assert EVIDENCE_LENGTH_MAX == 300
    seen = (present(text), maybe_present(text), unseen(text, CLEAR), *if_any("a", text, Effect.BARS))
    assert {one.evidence for one in seen} == {text[:300]}


@pytest.mark.parametrize(
    ("part", "ability", "is_forecast"),
    [
        (CLEAR, Ability.ABLE, False),
        (unable("no"), Ability.UNABLE, False),
        (maybe_unable("no"), Ability.UNKNOWN, False),
        (unlikely("no"), Ability.UNABLE, True),
        (unlikely("no", Ability.UNKNOWN), Ability.UNKNOWN, True),
    ],
)
def test_an_observation_comes_whole_through_the_fields_of_the_previous_release(part, ability, is_forecast):
    for activity in (CLEAR, present("a"), unseen("blind", CLEAR), unseen("blind", present("a"))):
        seen = combine(replace(activity, max_age_s=60), replace(part, max_age_s=5))
        entry = with_findings(Fitness("web"), seen, seen.conditions, ())
        stored = replace(entry.observation, ability=ability, obstacle=seen.obstacle, is_forecast=is_forecast)
        earlier = with_conditions(replace(entry, conditions=(), observation=stored))
        assert observation_in(earlier, earlier.conditions) == replace(
            activity, conditions=part.conditions, max_age_s=60
        )


def test_the_problem_in_an_earlier_report_gets_its_kind_and_its_certainty():
    def problem(seen=CLEAR, **fields):
        entry = replace(with_findings(Fitness("web"), seen, (), ()), problem="m", **fields)
        entry = replace(entry, observation=replace(entry.observation, ability=seen.ability, obstacle=seen.obstacle))
        bar = with_conditions(entry).conditions[0]
        assert (bar.effect, bar.text) == (Effect.BARS, "m")
        return bar.kind, bar.is_certain

    assert problem(check_fails=True) == ("followed-check", True)
    assert problem(warnings=(Caveat("outdated-disk:r0", "m; wait"), Caveat("other:a", "z"))) == ("outdated-disk", True)
    for text, build in product("amz", (maybe_present, maybe_unable, present, unable)):
        is_doubt = text == "m" and build in (maybe_present, maybe_unable)
        assert problem(build(text)) == ("unfit", not is_doubt)


def test_the_warnings_in_an_earlier_report_keep_their_effects():
    for kind, effect, harms in [
        ("missing", Effect.LAST_RESORT, False),
        ("port-taken", Effect.LAST_RESORT, False),
        ("frozen", Effect.WARNS, True),
        ("kill-mode", Effect.WARNS, False),
    ]:
        expected = Condition(kind, "2001:db8::1", "text", effect, harms_clients=harms)
        assert as_condition(Caveat(f"{kind}:2001:db8::1", "text")) == expected


def test_an_acknowledged_warning_comes_last():
    accepted, other = (Condition("missing", path, f"no {path}", Effect.LAST_RESORT) for path in "ab")
    seen = combine(Observation(conditions=(accepted, other)), PENDING)
    entry = with_findings(Fitness("web"), seen, seen.warnings, [accepted.id])
    assert entry.conditions == (other, accepted)
    assert [warning.id for warning in entry.warnings] == [other.id, accepted.id]


def test_only_a_disk_or_a_payload_has_state():
    assert not ManagedUnit("a.service").is_stateful
    assert ManagedUnit("srv.mount", disk=True).is_stateful
    assert ManagedUnit("ha-qemu@a.service").is_stateful


# A guest's memory


@pytest.mark.parametrize(
    ("whereabouts", "limit_s", "before", "after"),
    [
        (Whereabouts.HERE, 1, Start.ADOPT, Start.ADOPT),
        (Whereabouts.ELSEWHERE, 1, Start.FAIL, Start.FAIL),
        (Whereabouts.GONE, 1, Start.BOOT, Start.BOOT),
        (Whereabouts.ABSENT, 5, Start.WAIT, Start.BOOT),
        (Whereabouts.SILENT, 90, Start.WAIT, Start.FAIL),
    ],
)
def test_a_guest_boots_afresh_only_if_its_memory_is_gone(whereabouts, limit_s, before, after):
    starts = [choose_start(whereabouts, waited_s) for waited_s in (0, limit_s - 0.1, limit_s, 7200)]
    assert starts == [before, before, after, after]


def test_a_receiver_that_may_have_the_only_memory_outlasts_its_source():
    for confirmed, abandoned, superseded_s in product(BOTH, BOTH, (0, 9.9, 10, 7200)):
        given = {"is_confirmed": confirmed, "is_abandoned": abandoned, "superseded_s": superseded_s}
        assert {mention: receiver_ends(mention, **given) for mention in Mention} == {
            Mention.NONE: True,
            Mention.INVITED: abandoned,
            Mention.NAMED: superseded_s >= 10,
            Mention.UNKNOWN: abandoned and not confirmed,
        }


def test_the_source_goes_on_only_if_no_receiver_can_be_named():
    for is_revoked in BOTH:
        allowed = {one for one in Commitment if source_may_continue(one, is_revoked=is_revoked)}
        assert allowed == {Commitment.NONE, Commitment.COPYING, *[Commitment.NAMING] * is_revoked}
