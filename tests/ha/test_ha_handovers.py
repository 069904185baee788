"""Parts that pass between services in one `service apply`, and the digest of a plan."""

from unittest.mock import Mock

import pytest
from test_ha_service_file import DB, WEB, Cluster

from totemd.client.errors import ConnectionLost, Refused
from totemd.ha.admin.access import Access
from totemd.ha.admin.applying import submit_file
from totemd.ha.admin.file_plan import FileProposal
from totemd.ha.admin.operations import Admin
from totemd.ha.admin.renaming import Renaming
from totemd.ha.admin.requests import stop_request
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS
from totemd.ownership.rules import MANUAL, Contender, Terms
from totemd.record import replace

RENAMED = '[service.www]\nunit = "web"\n'
SWAPPED = '[service.web]\nunit = "db"\n[service.db]\nunit = "web"\n'
CASES = {
    "rename": (RENAMED + DB, {"www": ("web.service",), "db": ("db.service",)}),
    "swap": (SWAPPED, {"web": ("db.service",), "db": ("web.service",)}),
    "address": (f'{WEB}{DB}address = "192.0.2.1/25"', {"web": ("web.service",), "db": ("db.service",)}),
}


class Guarded(Cluster):
    """Fails if a transaction takes a part from a service that a node still holds."""

    def write(self, decide):
        before = self.view()
        version = super().write(decide)
        after = self.view().snapshot
        assert not after.invalid
        for name, old in before.snapshot.definitions.items():
            new_users = set(map(after.user_of, old.resources.exclusive)) - {name, ""}
            assert not (new_users and (before.held(name) or old.started))
        return version

    def wait(self, pending):
        """Like a runner, keep what outlasts an owner."""
        for name, definition in self.definitions.items():
            record = self.documents.get(f"{OWNERS}/{name}")
            if record and not definition.started:
                self.documents[f"{OWNERS}/{name}"] = record.followed_by(Contender(), record.terms, "")
        assert not pending(self.view())

    @property
    def started(self):
        return {name: one.resources.units for name, one in self.definitions.items() if one.started}


@pytest.fixture
def cluster():
    cluster = Guarded("0.6.0")
    cluster.define("web", on=1, addresses=("192.0.2.1/24",))
    cluster.define("db", on=2)
    return cluster


def interrupt(cluster, text, error=None, *, has_stopped=True, **options):
    def wait(pending):
        assert pending(cluster.view())
        if has_stopped:
            Guarded.wait(cluster, pending)
        raise error or KeyboardInterrupt

    cluster.wait = wait
    with pytest.raises((Refused, KeyboardInterrupt)) as caught:
        cluster.apply(text, prune=True, **options)
    del cluster.wait
    return caught.value


@pytest.mark.parametrize(("text", "started"), CASES.values(), ids=CASES)
def test_one_run_stops_hands_over_and_starts(cluster, text, started):
    cluster.apply(text, prune=True)
    assert cluster.started == started
    assert len(cluster.transactions) == 2
    assert not any(one.stopped_for_handover for one in cluster.definitions.values())
    assert not cluster.apply(text, prune=True)


@pytest.mark.parametrize("has_stopped", [False, True])
@pytest.mark.parametrize(("text", "started"), CASES.values(), ids=CASES)
def test_a_repeat_finishes_the_same_plan(cluster, text, started, has_stopped):
    cluster.apply(text, prune=True, dry_run=True)
    digest = cluster.plan.digest
    assert not cluster.transactions
    interrupt(cluster, text, has_stopped=has_stopped, digest=digest)
    assert "web" not in cluster.started
    cluster.apply(text, prune=True, digest=digest)
    assert cluster.started == started
    assert not cluster.apply(text, prune=True, digest=digest)


@pytest.mark.parametrize(("text", "started"), CASES.values(), ids=CASES)
def test_a_parallel_run_ends_the_wait(cluster, text, started):
    def wait(pending):
        del cluster.wait
        cluster.apply(text, prune=True)
        assert not pending(cluster.view())

    cluster.wait = wait
    cluster.apply(text, prune=True)
    assert (cluster.started, len(cluster.transactions)) == (started, 2)


def test_the_previous_file_starts_the_givers_again(cluster):
    interrupt(cluster, SWAPPED)
    assert cluster.apply(f'{WEB}address = "192.0.2.1/24"\n{DB}') == {"web": "start", "db": "start"}
    assert cluster.started == {"web": ("web.service",), "db": ("db.service",)}


@pytest.mark.parametrize(
    ("error", "code"),
    [(Refused("timeout", ""), "timeout"), (Refused("no_quorum", ""), "open"), (ConnectionLost(""), "open")],
)
def test_no_error_after_the_stop_claims_that_nothing_has_changed(cluster, error, code):
    assert interrupt(cluster, SWAPPED, error).code == code


def test_a_giver_that_someone_starts_again_keeps_its_part(cluster):
    cluster.wait = lambda _: cluster.define("web", addresses=("192.0.2.1/24",))
    with pytest.raises(Refused):
        cluster.apply(RENAMED + DB, prune=True)
    assert cluster.started.keys() == {"web", "db"}


def stop_web(cluster):
    cluster.write(lambda view: stop_request(view, "web"))
    cluster.wait(lambda _: "")


def rename_web(cluster):
    proposal = FileProposal(Renaming(cluster.view(), "web", "www").file(), renamed="web")
    submit_file(cluster, proposal, cluster._ask, lambda _: None, cluster.wait)


def edit_record(cluster, name, **fields):
    path = f"{OWNERS}/{name}"
    cluster.documents[path] = replace(cluster.documents[path], **fields)


def test_a_file_starts_a_new_service_that_has_the_parts_of_a_stopped_one(cluster):
    stop_web(cluster)
    assert cluster.apply(RENAMED + DB, prune=True) == {"www": "start", "web": "none"}
    assert cluster.started.keys() == {"www", "db"}


@pytest.mark.parametrize("during_handover", [False, True])
def test_the_command_rename_keeps_a_stopped_service_stopped(cluster, during_handover):
    if during_handover:
        interrupt(cluster, RENAMED + DB)
    stop_web(cluster)
    rename_web(cluster)
    assert (cluster.definitions.keys(), cluster.started.keys()) == ({"www", "db"}, {"db"})


@pytest.mark.parametrize(
    "fields",
    [{"state": "blocked"}, {"owner": Contender("gone", 1), "terms": Terms(mode=MANUAL)}],
    ids=["blocked", "lost"],
)
@pytest.mark.parametrize("during_stop", [False, True])
def test_a_giver_that_may_still_run_keeps_its_part(cluster, fields, during_stop):
    def wait(_pending):
        edit_record(cluster, "web", **fields)

    if during_stop:
        cluster.wait = wait
    else:
        wait(None)
    with pytest.raises(Refused):
        cluster.apply(RENAMED + DB, prune=True, force=True)
    assert (cluster.definitions.keys(), len(cluster.transactions)) == ({"web", "db"}, during_stop)


def test_the_wait_lasts_while_an_absent_owner_has_the_giver(cluster):
    edit_record(cluster, "web", owner=Contender("gone", 1))
    interrupt(cluster, RENAMED + DB, has_stopped=False)
    assert cluster.definitions.keys() == {"web", "db"}


@pytest.mark.parametrize("cure", ['payload = "docker:a"', 'acknowledge = "unfenced:web.service/engine"'])
def test_a_unit_that_has_used_an_engine_needs_a_name_in_its_next_service_too(cluster, cure):
    edit_record(cluster, "web", pinned_to=1, pinned_by=("other.service", "web.service"))
    cluster.refuses(SWAPPED, "web.service .*--payload", prune=True)
    cluster.apply(SWAPPED + cure, prune=True)
    assert cluster.started["db"] == ("web.service",)


@pytest.mark.parametrize(("text", "taker"), [(RENAMED + DB, "www"), (SWAPPED, "db")])
@pytest.mark.parametrize("number", [1, 7])
def test_memory_that_was_saved_for_the_giver_predates_the_start_of_the_taker(cluster, text, taker, number):
    cluster.define("web", on=1, request=number)
    cluster.apply(text, prune=True)
    new = cluster.definitions[taker]
    assert number < new.started_since == new.request


@pytest.mark.parametrize(("answer", "effect"), [(Assessment(), "start"), (Assessment(running=True), "adopt")])
def test_a_new_service_is_adopted_only_if_a_node_says_that_it_runs(cluster, answer, effect):
    cluster._assess = lambda _: answer
    assert cluster.apply('[service.mail]\nunit = "mail"')["mail"] == effect


def test_what_ran_for_the_giver_is_not_adopted(cluster):
    cluster._assess = lambda _: Assessment(active=("web.service",), running=True)
    assert cluster.apply(RENAMED + DB, prune=True) == {"www": "start", "web": "stop"}
    assert f"{OWNERS}/www" not in cluster.documents


def test_everything_is_checked_before_the_first_stop(cluster):
    cluster.refuses(f'{SWAPPED}after = "nothing"', "no service 'nothing'")
    cluster.define("disk", started=False)
    cluster.refuses(f'{RENAMED}after = "disk"\n{DB}[service.disk]\nunit = "disk"', "without disk", prune=True)
    cluster.objections = cluster.objections_beside = ("ssh would stop",)
    cluster.refuses(SWAPPED, "ssh would stop")
    cluster.define("web", on=1, maintenance=True)
    cluster.refuses(RENAMED + DB, "maintenance", prune=True, force=True)


def test_a_taker_may_start_after_its_giver(cluster):
    cluster.apply(f'{WEB}{DB}address = "192.0.2.1/24"\nafter = "web"\nshared = "x"')
    assert cluster.started.keys() == {"web", "db"}


@pytest.mark.parametrize("change", ["file", "settings", "effect"])
def test_another_plan_changes_nothing(cluster, change):
    text = f'{DB}shared = "a"'
    cluster.apply(text, dry_run=True)
    digest = cluster.plan.digest
    if change == "file":
        text = f'{DB}shared = "b"'
    elif change == "settings":
        cluster.define("db", on=2, memory_mib=1)
    else:
        cluster.define("db", started=False)
    with pytest.raises(Refused) as caught:
        cluster.apply(text, digest=digest)
    assert (caught.value.code, cluster.transactions) == ("precondition_failed", [])


def test_a_plan_outlasts_a_failover(cluster):
    text = f'{DB}shared = "a"'
    cluster.apply(text, dry_run=True)
    cluster.define("db", on=3)
    assert cluster.apply(text, digest=cluster.plan.digest) == {"db": "restart"}


@pytest.mark.parametrize(
    "rename", [rename_web, lambda cluster: cluster.apply(RENAMED + DB, prune=True)], ids=["command", "file"]
)
def test_a_rename_is_refused_until_a_late_stop_is_acknowledged(cluster, rename):
    cluster.conditions["web"] = (Condition("late-stop", "17", "check its data"),)
    with pytest.raises(Refused, match="totemctl service acknowledge web late-stop:17"):
        rename(cluster)
    assert not cluster.transactions
    cluster.define("web", on=1, acknowledged=("late-stop:17",))
    rename(cluster)
    assert cluster.started.keys() == {"www", "db"}


def test_a_rename_reaches_the_services_that_name_it(cluster):
    cluster.define("db", on=2, after=("web",), apart_from=("web", "gone"))
    cluster.define("other", on=3)
    renaming = Renaming(cluster.view(), "web", "www")
    proposal = FileProposal(renaming.file(), renamed="web")
    submit_file(cluster, proposal, cluster._ask, lambda _: None, cluster.wait)
    assert cluster.started.keys() == {"www", "db", "other"}
    assert cluster.definitions["www"].resources.addresses == ("192.0.2.1/24",)
    assert (cluster.definitions["db"].after, cluster.definitions["db"].apart_from) == (("www",), ("www",))
    assert f"{DEFINITIONS}/web" not in cluster.documents
    # A parallel run finds nothing left to do.
    renaming.check_current(cluster.view())


@pytest.mark.parametrize(("name", "values"), [("web", {"memory_mib": 1}), ("www", {}), ("db", {"after": ("web",)})])
def test_a_rename_overwrites_no_concurrent_change(cluster, name, values):
    renaming = Renaming(cluster.view(), "web", "www")
    renaming.check_current(cluster.view())
    cluster.define(name, **values)
    with pytest.raises(Refused) as caught:
        renaming.check_current(cluster.view())
    assert caught.value.code == "conflict"


@pytest.mark.parametrize("failing", [0, 1])
def test_each_precondition_can_refuse_a_change(cluster, monkeypatch, failing):
    """The API requires its If-Match, and a rename adds a precondition of its own."""
    monkeypatch.setattr(Access, "check_daemon", lambda _: None)
    monkeypatch.setattr(Access, "view", lambda _: cluster.view())
    admin = Admin(None, Mock(spec=["barrier"]))
    for number in range(2):
        admin.require(Mock(side_effect=Refused("conflict", "it does not hold") if number == failing else None))
    with pytest.raises(Refused, match="it does not hold"):
        admin.stop("web")
