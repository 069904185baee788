"""What moves, drains and cancellations conclude from the nodes' state, what they write, and how long they wait."""

from contextlib import ExitStack
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from totemd.admin import services
from totemd.admin.errors import CommandError
from totemd.admin.nodes import daemons, evacuation
from totemd.client._decoding import decode as decode_reply
from totemd.client.errors import Refused
from totemd.client.records import Node, decode_status
from totemd.documents import decode, encode
from totemd.ha.admin import access, operations
from totemd.ha.admin.access import Access
from totemd.ha.core.model.definitions import Definition, Policy, Resources
from totemd.ha.core.model.inquiries import Assessment, Barrier
from totemd.ha.core.model.job_runs import JobRecord, JobRecords, Run
from totemd.ha.core.model.paths import DEFINITIONS, JOBS, NODES, OWNERS, POLICY
from totemd.ha.core.model.reports import Caveat, ManagedUnit, NodeReport
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.model.warning_kinds import MOVE_REFUSED
from totemd.ha.forecast.voters import Replica
from totemd.ha.status import View
from totemd.ownership.migration import Ending, Manner, Migration, Phase, Progress
from totemd.ownership.rules import FROZEN, Contender, OwnerRecord, Terms
from totemd.record import replace
from worlds.many_services import daemon_replies, service_files

NAME = "app0000"
DEFINITION = f"{DEFINITIONS}/{NAME}"


class Files(Access):
    """Two nodes, of which the first runs a guest. No runner acts on a change."""

    def __init__(self):
        super().__init__(None, None)
        self.contents = {path: (1, data) for path, data in service_files(2, 1).items()}
        self.edit(Definition, DEFINITION, resources=Resources(("ha-qemu@vm.service",)))
        self.answers = {1: Assessment(), 2: Assessment()}

    def edit(self, kind, path, **changes):
        version, data = self.contents[path]
        self.contents[path] = version + 1, encode(replace(decode(kind, data), **changes))

    def reports(self, nodeid, **changes):
        path = f"{NODES}/{nodeid}"
        (fitness,) = decode(NodeReport, self.contents[path][1]).services
        self.edit(NodeReport, path, services=(replace(fitness, **changes),))

    def copies(self, phase=Phase.COPYING, remaining_mib=50):
        self.edit(
            OwnerRecord, f"{OWNERS}/{NAME}", migration=Migration(1, 2, 1, Progress(phase, 100, remaining_mib, 80, 30))
        )

    def view(self):
        replies = daemon_replies(2)
        ring = decode_status(replies["status"])
        nodes = [decode_reply(Node, node) for node in replies["nodes"]["nodes"]]
        replicas = [Replica(1, True), Replica(2, True)]
        return View(Snapshot(self.contents), ring, nodes, ring.service_runners, "", replicas)

    current_view = view

    def change(self, steps):
        self.contents |= {step["path"]: (step["if_version"] + 1, step["data"]) for step in steps if "data" in step}
        return 1


@pytest.fixture
def files():
    return Files()


@pytest.fixture
def admin(files, monkeypatch):
    monkeypatch.setattr(operations, "Access", lambda *args, **kwargs: files)
    monkeypatch.setattr(operations, "try_guests", lambda *args: {NAME: files.answers})
    return operations.Admin(None, None)


@pytest.mark.parametrize(
    ("source", "target", "method", "reason"),
    [
        (Assessment(), Assessment(), "live", ""),
        (Assessment(why_not_saved="no space"), Assessment(), "live", ""),
        (Assessment(why_not_live="it is paused"), Assessment(), "saved", "it is paused"),
        (Assessment(), Assessment(why_not_live="no port\x1b"), "saved", "n2 cannot receive it: no port"),
        (Assessment(why_not_live="paused", why_not_saved="full"), Assessment(), "shutdown", "paused, and full"),
        (Assessment(), None, "unknown", "n2 cannot tell"),
        (Assessment(barriers=(Barrier(2, "another file"),)), Assessment(), "saved", "another file"),
        (Assessment(barriers=(Barrier(2, "no answer", is_unforeseen=True),)), Assessment(), "unknown", "no answer"),
        (Assessment(barriers=(Barrier(3, "another file", keeps_guest=True),)), Assessment(), "live", ""),
    ],
)
def test_a_dry_run_says_how_and_why_and_live_refuses_a_fallback(admin, files, source, target, method, reason):
    files.answers = {1: source, 2: target} if target else {1: source}
    before = dict(files.contents)
    for operation, subject in ((admin.move, NAME), (admin.drain, 1)):
        (planned,) = operation(subject, dry_run=True).plan
        assert (planned.method, planned.nodeid) == (method, 2)
        assert reason in planned.text
        assert planned.text.isprintable()
        if method in ("saved", "shutdown"):
            with pytest.raises(Refused, match=f"cannot move live, because {reason}"):
                operation(subject, manner=Manner.LIVE)
    assert files.contents == before


@pytest.mark.parametrize("manner", [Manner.ANY, Manner.SAVE])
@pytest.mark.parametrize(
    "source", [Assessment(why_it_stays="a file"), Assessment(barriers=(Barrier(2, "a file", keeps_guest=True),))]
)
def test_no_move_begins_towards_another_image(admin, files, source, manner):
    files.answers = {1: source, 2: Assessment()}
    with pytest.raises(Refused, match="because a file; the guest keeps running"):
        admin.move(NAME, 2, manner=manner)
    drain = admin.drain(1, dry_run=True)
    assert drain.plan[0].method == "refused"
    assert not any("block job" in warning for warning in drain.warnings)


@pytest.mark.parametrize("dry_run", [False, True])
@pytest.mark.parametrize(("manner", "why_not_live"), [(Manner.SAVE, ""), (Manner.ANY, "it has several guests")])
def test_no_drain_saves_a_guest_for_a_node_with_another_image(admin, files, manner, why_not_live, dry_run):
    files.answers[1] = Assessment(why_not_live=why_not_live, barriers=(Barrier(2, "a file", keeps_guest=True),))
    before = dict(files.contents)
    with pytest.raises(Refused, match="because a file; the guest keeps running"):
        admin.drain(1, manner=manner, dry_run=dry_run)
    assert files.contents == before


@pytest.mark.parametrize("holdup", ["none", "copy", "maintenance has just ended"])
def test_a_drain_is_refused_for_a_service_without_another_node_whatever_holds_it_for_now(admin, files, holdup):
    files.edit(Definition, DEFINITION, allow=(1,))
    if holdup == "copy":
        files.reports(2, stray=True)
    elif holdup != "none":
        files.edit(OwnerRecord, f"{OWNERS}/{NAME}", terms=Terms(mode=FROZEN))
    with pytest.raises(Refused) as refusal:
        admin.drain(1)
    assert (refusal.value.code, POLICY in files.contents) == ("invalid", False)


def test_live_is_stored_with_the_request_and_ends_with_the_drain(admin, files):
    assert admin.move(NAME, 2).changed
    assert admin.move(NAME, 2, manner=Manner.LIVE).changed
    assert not admin.move(NAME, 2, manner=Manner.LIVE).changed
    assert files.view().snapshot.definitions[NAME].manner is Manner.LIVE
    for manner in (Manner.LIVE, Manner.ANY, Manner.SAVE, Manner.LIVE):
        assert admin.drain(1, manner=manner).changed
        assert files.view().snapshot.policy.drains() == {1: manner}
    admin.undrain(1)
    assert files.contents[POLICY][1] == encode(Policy())


@pytest.mark.parametrize(
    ("source", "method"),
    [(Assessment(), "saved"), (Assessment(why_not_saved="full"), "shutdown"), (Assessment(problem="busy"), "unknown")],
)
def test_a_save_is_forecast(admin, files, source, method):
    files.answers[1] = source
    for operation, subject in ((admin.move, NAME), (admin.drain, 1)):
        (planned,) = operation(subject, manner=Manner.SAVE).plan
        assert planned.method == method
        assert "live" not in planned.text


def test_the_operations_take_save_but_not_together_with_live(admin):
    session = SimpleNamespace(services=admin, warnings=[])
    for operation, subject in ((services.move_service, NAME), (services.drain_node, "n1")):
        assert operation.function(session, subject, save=True, dry_run=True).plan[0].method == "saved"
        with pytest.raises(CommandError, match="not both"):
            operation.function(session, subject, save=True, live=True, dry_run=True)


def test_a_drain_with_save_also_applies_to_a_move_under_way(admin, files):
    admin.move(NAME, 2)
    files.copies()
    assert admin.drain(1, manner=Manner.SAVE).plan[0].method == "unknown"
    assert files.view().placement(NAME).manner is Manner.SAVE
    assert files.view().placement(NAME).target == 2
    assert not admin.drain(1, manner=Manner.SAVE).changed


@pytest.mark.parametrize("command", [f"service move {NAME} n2", "node drain n1"])
@pytest.mark.parametrize("may_help", [True, False])
def test_a_failed_copy_names_the_command_that_saves(admin, files, command, may_help):
    change = admin.move(NAME) if "move" in command else admin.drain(1)
    stayed = Migration(1, 2, ending=Ending.STAYED, reason="too slow", save_may_help=may_help)
    files.edit(
        OwnerRecord, f"{OWNERS}/{NAME}", migration=stayed, request=files.view().snapshot.definitions[NAME].request
    )
    files.reports(1, warnings=(Caveat(f"{MOVE_REFUSED}:{NAME}", "too slow"),))
    with pytest.raises(Refused) as refusal:
        change.pending(files.view())
    assert (f"`totemctl {command} --save`" in str(refusal.value)) == may_help


def test_a_stop_is_not_complete_while_a_receiver_could_resume_the_guest(admin, files):
    change = admin.stop(NAME)
    files.edit(OwnerRecord, f"{OWNERS}/{NAME}", owner=Contender("", 1, ""))
    assert not change.pending(files.view())
    files.reports(2, has_receiver=True)
    assert "live move" in change.pending(files.view())


def test_a_move_can_be_cancelled_until_the_source_has_ended(admin, files):
    assert not admin.cancel_move(NAME).changed
    files.copies(Phase.SWITCHING)
    assert "to cancel" in admin.cancel_move(NAME).pending(files.view())
    assert files.view().snapshot.definitions[NAME].manner is Manner.CANCEL
    files.copies(Phase.RELEASING)
    with pytest.raises(Refused, match="too late"):
        admin.cancel_move(NAME)


def test_a_takeover_keeps_the_migration_for_the_target(admin, files):
    files.copies(Phase.RELEASING)
    view = files.view()
    view.present = {}
    files.current_view = lambda: view
    assert admin.takeover(NAME, 1).changed
    assert not files.view().held(NAME)
    assert files.view().migration(NAME).is_under_way


def test_emptying_a_node_for_its_shutdown_keeps_a_live_drain_live(admin, files):
    admin.drain(1, manner=Manner.LIVE)
    session = SimpleNamespace(progress=print, warn=print)
    with ExitStack() as until, pytest.raises(Refused, match="not finished"):
        evacuation._drain(session, admin, files.view(), 1, 0, until)
    assert files.view().snapshot.policy.drained_live == (1,)


@pytest.mark.parametrize("command", ["move", "drain"])
@pytest.mark.parametrize(("is_patient", "waited_s"), [(False, 5), (True, 25)])
def test_a_patient_wait_ends_only_once_the_copy_stands_still(admin, files, monkeypatch, command, is_patient, waited_s):
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)

    def pause(*_):
        clock.now += 1
        files.copies(remaining_mib=max(80, 100 - clock.now))

    monkeypatch.setattr(operations, "time", clock)
    monkeypatch.setattr(operations, "pause", pause)
    change = admin.move(NAME) if command == "move" else admin.drain(1)
    with pytest.raises(Refused, match=r"not finished .* MiB left at 80 Mbit/s.*30 %"):
        admin.wait(change, 5, is_patient=is_patient)
    assert clock.now == waited_s


@pytest.fixture
def ends_job(files, monkeypatch):
    """Return a function that sets the results which the job's record shows after a move has waited for 100 s."""
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    results = []

    def record(result):
        old = JobRecord(NAME, "b.service").with_run(Run(1, "interrupted", nodeid=1, ticket="old"))
        removed = JobRecord(NAME, "c.service", ("c.timer",)).with_run(Run(1, "running", nodeid=1))
        new = JobRecord(NAME, "a.service", ("a.timer",)).with_run(Run(2, result, nodeid=1, ticket="new"))
        files.contents[JOBS] = clock.now + 1, encode(JobRecords((old, removed, new)))

    def pause(*_):
        clock.now += 1
        path = f"{OWNERS}/{NAME}"
        files.edit(OwnerRecord, path, awaits_job=clock.now < 100)
        if clock.now >= 100:
            record(results.pop(0))
        if not results:
            view = files.view()
            owner = replace(view.held(NAME).owner, nodeid=2, instance=view.snapshot.reports[2].instance)
            files.edit(OwnerRecord, path, owner=owner, request=view.snapshot.definitions[NAME].request)

    files.edit(Definition, DEFINITION, resources=Resources(("a.timer",)))
    for nodeid in (1, 2):
        files.reports(nodeid, units=(ManagedUnit("a.timer"),))
    record("running")
    monkeypatch.setattr(operations, "time", clock)
    monkeypatch.setattr(operations, "pause", pause)
    return results.extend


@pytest.mark.parametrize("results", [["success"], ["running"], ["interrupted"], ["interrupted", "success"]])
def test_a_drain_fails_if_it_has_interrupted_a_job(admin, ends_job, results):
    ends_job(results)
    session = SimpleNamespace(services=admin, warnings=[], progress=lambda _: None, warn=print, is_patient=True)
    if results == ["success"]:
        assert services.drain_node.function(session, "n1").changed
    else:
        with pytest.raises(Refused, match=f"^the move of {NAME} has interrupted a.service,.*\nall moves"):
            services.drain_node.function(session, "n1")


def test_a_node_that_leaves_the_cluster_waits_for_its_job(admin, files, ends_job):
    ends_job(["interrupted"])
    warnings = []
    session = SimpleNamespace(progress=lambda _: None, warn=warnings.append)
    with ExitStack() as until:
        assert not evacuation._drain(session, admin, files.view(), 1, 60, until).owned_by(1)
    assert f"the move of {NAME} has interrupted a.service, and that run is not repeated" in warnings


@pytest.fixture
def shut_down_here(admin, files, monkeypatch):
    """Return a function that shuts node 1 down. It returns the warnings, and the view at the stop of the runner."""
    views = []
    session = Mock(is_local=True)
    session.daemon.welcome.nodeid = 1
    session.daemon.nodes = list
    monkeypatch.setattr(evacuation, "Admin", lambda *_: admin)
    monkeypatch.setattr(evacuation, "spare_own_shell", Mock())
    monkeypatch.setattr(daemons, "spare_quorum", Mock())
    monkeypatch.setattr(daemons, "has_runner", lambda _: True)
    monkeypatch.setattr(daemons, "stop_runner", lambda **_: views.append(files.view()) or True)

    def shut_down():
        daemons.shut_down.function(session)
        session.daemon.shutdown.assert_called_once()
        return "\n".join(call.args[0] for call in session.warn.call_args_list), *views

    return shut_down


@pytest.mark.parametrize("result", ["success", "interrupted"])
def test_the_shutdown_of_this_node_waits_for_its_job(ends_job, shut_down_here, result):
    ends_job([result])
    warnings, view = shut_down_here()
    assert (view.owned_by(1), view.snapshot.policy.drained) == ([], ())
    assert ("has interrupted a.service" in warnings) == (result == "interrupted")


def test_a_refused_drain_does_not_prevent_the_shutdown_of_this_node(files, ends_job, shut_down_here):
    files.edit(Definition, DEFINITION, allow=(1,), prefer=())
    warnings, view = shut_down_here()
    assert (view.owned_by(1), view.snapshot.policy.drained) == ([NAME], ())
    assert "does not wait for scheduled jobs" in warnings


def test_a_node_without_jobs_is_not_drained_before_its_runner_stops(files, shut_down_here):
    before = dict(files.contents)
    warnings, _ = shut_down_here()
    assert (warnings, files.contents) == ("", before)


def test_acknowledgements_of_runs_do_not_pile_up(admin, files):
    gone, named, new = (f"job-failed:a.service/2027011{day}T080000Z" for day in range(3))
    lasting = "job-failed:a.service", "missing:/srv/a"
    files.edit(Definition, DEFINITION, acknowledged=(gone, named, *lasting))
    files.reports(1, warnings=(Caveat(named, "interrupted"), Caveat(new, "interrupted")))
    admin.acknowledge(NAME, [new])
    assert set(files.view().snapshot.definitions[NAME].acknowledged) == {named, new, *lasting}


@pytest.mark.parametrize("is_forecast", [False, True])
def test_only_a_forecast_waits_for_a_store_that_hangs(monkeypatch, is_forecast):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    clock.sleep = lambda seconds: setattr(clock, "now", clock.now + seconds)
    monkeypatch.setattr(access, "time", clock)
    replies = daemon_replies(2)
    daemon = SimpleNamespace(status=lambda: decode_status(replies["status"]), nodes=list, member_records=list)
    store = SimpleNamespace(
        status=lambda: {"version": 1, "writable": True, "copies": [{"nodeid": n, "here": True} for n in (1, 2)]},
        call=lambda survey: {"stores": [{"nodeid": 1}, {"nodeid": 2, "silent_s": clock.now}]},
    )
    monkeypatch.setattr(Access, "_snapshot", lambda _: Snapshot({}))
    admin = operations.Admin(daemon, store)
    view = admin.view_for_forecast() if is_forecast else admin.view()
    assert view.absent_stores == ({2} if is_forecast else set())
    assert (clock.now < 0.25) != is_forecast


def gather(files, monkeypatch, after):
    """Give node 1 services that prefer node 2, and let each stop as soon as its move is requested."""
    files.contents = {path: (1, data) for path, data in service_files(2, 2 * len(after)).items()}
    names = [f"app{2 * number:04}" for number in range(len(after))]
    for name, needed in zip(names, after, strict=True):
        files.edit(Definition, f"{DEFINITIONS}/{name}", prefer=(2,), after=tuple(names[one] for one in needed))
    change = files.change

    def change_and_stop(steps):
        for name in names:
            if any(step["path"] == f"{DEFINITIONS}/{name}" for step in steps):
                files.edit(OwnerRecord, f"{OWNERS}/{name}", state="stopping")
        change(steps)
        return sum(version for version, _ in files.contents.values())

    files.change = change_and_stop
    files.await_stores = lambda: None
    monkeypatch.setattr(operations, "try_guests", lambda *args: {})
    return names


@pytest.mark.parametrize("writes_max", [1, 2])
@pytest.mark.parametrize("after", [[(), (0,), (1,), (2,)], [(1,), (2,), (3,), ()], [(2,), (), (1,), (0, 1)]])
def test_a_rebalance_in_several_transactions_does_not_hold_up_its_own_moves(
    admin, files, monkeypatch, after, writes_max
):
    names = gather(files, monkeypatch, after)
    monkeypatch.setattr(access, "WRITES_MAX", writes_max)
    admin.rebalance()
    assert {files.view().snapshot.definitions[name].target for name in names} == {2}


def test_a_rebalance_stops_no_services_that_would_wait_for_each_other(admin, files, monkeypatch):
    gather(files, monkeypatch, [(1,), (0,)])
    before = dict(files.contents)
    with pytest.raises(Refused) as refusal:
        admin.rebalance()
    assert (refusal.value.code, files.contents) == ("invalid", before)
