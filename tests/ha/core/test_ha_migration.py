"""The runner's decisions about live migration, with hosts whose copies the test ends."""

import pytest
from test_ha_decisions import Node, RunnerWorld, Workload

from totemd.documents import InvalidDocument, decode, encode
from totemd.ha.core.guests.arrival import HOLD_S, UNCLAIMED_S, URGENT_S
from totemd.ha.core.guests.departure import LEAVING_S, READY_S
from totemd.ha.core.lifecycle.failback import FAILBACK_S
from totemd.ha.core.local.starts import STARTS_MAX
from totemd.ha.core.model.definitions import Definition, Policy, Resources
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, POLICY
from totemd.ha.core.node.runner import Runner
from totemd.ha.core.ports import Purpose
from totemd.ownership.marks import Mark
from totemd.ownership.migration import NO_MIGRATION, Durations, Ending, JobWait, Manner, Phase, Progress
from totemd.ownership.rules import FROZEN
from totemd.ownership.states import State
from totemd.record import replace

HOST_MIB = 4096


class Guest(Workload):
    target = 0
    """Of the copy that is under way."""
    purpose = None
    is_interrupted = False
    after_start = State.RUNNING

    def report(self, **changes):
        self.transfer = replace(self.transfer, **changes)
        self.node.runner.workload_changed(self.name)

    def migrate(self, target, *, must_leave):
        recorded = self.node.cluster.snapshot.owners[self.name].migration
        assert recorded.is_under_way
        assert recorded.target == target
        self.target = target
        self.must_leave = must_leave
        self.is_interrupted = False
        self.state = State.STOPPING
        self.report(progress=Progress(), is_impossible=False, job=JobWait.NONE)
        self.node.cluster.guest(target, self.name).report(has_receiver=True)

    def interrupt_migration(self):
        self.is_interrupted = True

    def halt(self, *, is_impossible=False):
        self.node.cluster.guest(self.target, self.name).report(has_receiver=False)
        self.target = 0
        self.report(is_impossible=is_impossible)
        self.state = State.HALTED

    def complete(self):
        assert self.target
        self.target = 0
        self.report(progress=Progress(Phase.RELEASING))
        self.state = State.STOPPED

    def start(self, token):
        assert self.transfer.has_receiver or not self.node.runner.shutdown.is_going, "systemd would refuse"
        super().start(token)
        self.state = self.after_start
        self.report(pause_s=0.0)
        guests = [node.workloads.get(self.name) for node in self.node.cluster.nodes.values()]
        if any(guest and guest is not self and guest.transfer.has_receiver for guest in guests):
            self.state = State.FAILED
        elif self.transfer.has_receiver and self.state is State.RUNNING:
            self.report(has_receiver=False, pause_s=0.25)


class Hypervisor(Node):
    def __init__(self, cluster, nodeid):
        super().__init__(cluster, nodeid)
        self.runner = Runner(self.me, self, "first", HOST_MIB)
        self.workloads = {}

    def workload(self, name, definition):
        self.workloads.setdefault(name, Guest(self, name))
        return super().workload(name, definition)


class Site(RunnerWorld):
    """Three hosts, of which the first runs the guests."""

    is_shutting_down = False

    def __init__(self, *others, **settings):
        super().__init__()
        self.nodes = {nodeid: Hypervisor(self, nodeid) for nodeid in self.nodes}
        for name in ("web", *others):
            self.add(name, **settings)
        assert set(self.run()) == {1}
        self.source = self.guest(1)

    def add(self, name, **settings):
        settings = {"resources": Resources((f"ha-qemu@{name}.service",)), "prefer": (1,)} | settings
        # These hosts have no fencing.
        settings["acknowledged"] = (*settings.get("acknowledged", ()), f"unfenced:ha-qemu@{name}.service")
        self.put(f"{DEFINITIONS}/{name}", encode(Definition(revision=1, **settings)))

    def lease(self, node):
        marks = [other.runner.shutdown.marks.value for other in self.nodes.values()]
        if self.is_shutting_down:
            marks[-1] |= Mark.STOP_ALL.value
        return replace(super().lease(node), marks=tuple(marks))

    def guest(self, nodeid, name="web"):
        return self.nodes[nodeid].workloads[name]

    def request(self, target=0, manner=Manner.ANY, *, restarts=False):
        old = self.snapshot.definitions["web"]
        self.put(f"{DEFINITIONS}/web", encode(old.requested(old, 0, target, restarts=restarts, manner=manner)))
        return self.run()

    def drain(self, *nodeids, manner=Manner.ANY):
        self.put(POLICY, encode(Policy().with_drains(dict.fromkeys(nodeids, manner))))
        return self.run()

    def reboot(self, nodeid):
        self.nodes[nodeid].runner.leave(purpose=Purpose.SHUTDOWN)
        return self.run()

    def shut_down(self):
        self.is_shutting_down = True
        return self.run()

    def edit(self, **settings):
        self.change(**settings)
        return self.run()

    def wait(self, seconds):
        """Let much time pass in few steps."""
        return self.run(seconds, steps=20)

    @property
    def copies(self):
        return {name: guest.target for name, guest in self.nodes[1].workloads.items() if guest.target}

    def assert_stays(self, cause):
        assert self.run() == []
        assert self.source.state is State.RUNNING
        assert self.source.purpose is None
        assert self.record.migration.ending is Ending.STAYED
        assert cause in self.record.migration.reason
        assert self.record.request == self.snapshot.definitions["web"].request
        assert cause in self.nodes[1].notes[-1][1]


def copying(**settings):
    site = Site(**settings)
    site.request(3)
    assert site.source.target == 3
    return site


def fail_back(site):
    site.edit(prefer=(2,), failback=True)
    site.wait(FAILBACK_S)


CAUSES = {
    "move": lambda site: site.request(2),
    "drain": lambda site: site.drain(1),
    "reboot": lambda site: site.reboot(1),
    "failback": fail_back,
}


@pytest.mark.parametrize("cause", CAUSES)
def test_a_guest_moves_live_and_the_history_has_its_pause(cause):
    site = Site()
    CAUSES[cause](site)
    site.run()
    assert site.source.target == 2
    assert not site.source.is_interrupted
    assert not site.nodes[1].runner.shutdown.may_exit
    site.source.complete()
    assert site.run() == [2]
    assert site.source.purpose is None
    assert site.record.migration.ending is Ending.LIVE
    assert site.record.migration.pause_s == 0.25
    assert site.record.request == site.snapshot.definitions["web"].request
    ((event, text),) = site.nodes[2].notes
    assert event == "started"
    assert text.endswith("it moved live from n1, with a pause of 0.25 s")


def test_the_pause_takes_two_writes_and_no_time_even_on_a_busy_target():
    site = copying()
    for number in range(STARTS_MAX + 1):
        site.nodes[3].workloads[f"s{number}"] = slow = Guest(site.nodes[3], f"s{number}")
        slow.after_start = State.STARTING
        site.add(f"s{number}", prefer=(3,))
    assert len(site.run(0.9)) == STARTS_MAX
    before = site.version
    for phase in (Phase.SWITCHING, Phase.RELEASING):
        site.source.report(progress=Progress(phase))
        site.run(0, steps=2)
    site.source.complete()
    assert site.version == before
    assert site.run(0, steps=2) == [3]


def test_progress_is_written_once_a_second_and_the_service_counts_as_running():
    site = copying()
    site.add("app", resources=Resources(("app.service",)), after=("web",))
    versions = set()
    for remaining_mib in range(100, 70, -1):
        site.source.report(progress=Progress(Phase.COPYING, 100, remaining_mib, 800, 20))
        site.run(0.1, steps=1)
        versions.add(site.files[f"{OWNERS}/web"][0])
    assert len(versions) == 3
    site.run()
    assert site.record.state == State.RUNNING
    assert "to n3: copying, 71 of 100 MiB left at 800 Mbit/s, with the guest slowed by 20 %" in site.record.reason
    assert site.guest(1, "app").state is State.RUNNING
    site.source.report(progress=Progress(Phase.RELEASING))
    site.run()
    assert site.record.state == State.STOPPING


def test_a_long_copy_is_left_alone_but_a_lost_lease_kills():
    site = copying()
    site.wait(3600)
    assert not site.source.killed
    assert not site.source.is_interrupted
    assert site.source.purpose is None
    site.source.is_slow = True
    site.nodes[1].term = ""
    site.run(5.0)
    assert site.source.purpose is Purpose.DEADLINE
    assert site.source.killed


def test_a_drain_moves_two_guests_at_a_time_to_where_they_fit():
    site = Site("a", "b", "c", memory_mib=1024, prefer=(1, 2))
    site.add("big", memory_mib=HOST_MIB - 1024, prefer=(2,))
    site.add("plain", resources=Resources(("a.service",)))
    site.run()
    assert len(site.drain(1)) == 1
    targets = []
    for count in (2, 2, 2, 1):
        assert len(site.copies) == count
        assert all(record.state == State.RUNNING for record in site.snapshot.owners.values())
        name, target = next(iter(site.copies.items()))
        site.guest(1, name).complete()
        assert site.run() == [target]
        targets.append(target)
    assert sorted(targets) == [2, 3, 3, 3]


def test_a_move_under_way_takes_room_on_its_target():
    site = Site("a", memory_mib=1500, allow=(1, 2))
    site.add("big", memory_mib=2000, prefer=(2,))
    site.run()
    site.drain(1, manner=Manner.LIVE)
    (waiting,) = {"web", "a"} - site.copies.keys()
    assert "n2 has no room for another 1500 MiB" in site.snapshot.owners[waiting].reason
    assert site.guest(1, waiting).state is State.RUNNING


def test_a_copy_begins_only_once_the_plan_can_count_its_target(monkeypatch):
    site = Site()
    site.put(POLICY, encode(Policy(drained=(1,))))
    site.run(0.1, steps=1)
    with monkeypatch.context() as slow_reads:
        slow_reads.setattr(Runner, "observe", lambda *_: None)
        site.run()
        assert site.record.migration.is_under_way
        assert not site.copies
    site.run()
    assert site.copies == {"web": 2}


def test_a_guest_is_saved_if_the_record_of_its_target_does_not_come_back(monkeypatch):
    site = Site()
    site.put(POLICY, encode(Policy(drained=(1,))))
    site.run(0.1, steps=1)
    monkeypatch.setattr(Runner, "observe", lambda *_: None)
    site.wait(READY_S - 1)
    assert site.source.purpose is None
    site.run()
    assert site.source.purpose is Purpose.MOVE
    assert not site.copies


def test_without_room_on_the_target_a_move_saves_and_resumes():
    site = Site(memory_mib=2 * HOST_MIB)
    site.request(2, Manner.LIVE)
    site.assert_stays("n2 has no room")
    assert site.request(2) == [2]
    assert site.source.purpose is Purpose.MOVE
    assert site.record.migration.ending is Ending.NOT_LIVE
    assert "did not move live, because n2 has no room" in site.nodes[1].notes[-1][1]


def test_a_guest_that_cannot_migrate_is_saved_unless_the_drain_forbids_it():
    site = Site()
    site.drain(1, manner=Manner.LIVE)
    site.source.halt(is_impossible=True)
    site.assert_stays("details")
    site.drain(1)
    site.source.halt(is_impossible=True)
    assert site.run() == [2]
    assert site.record.migration.ending is Ending.NOT_LIVE
    assert site.record.migration.reason == "details"


@pytest.mark.parametrize("cause", CAUSES)
@pytest.mark.parametrize("end", ["details", "cancelled"])
def test_after_a_failure_or_a_cancellation_the_guest_stays_unless_its_host_goes(cause, end):
    site = Site()
    CAUSES[cause](site)
    site.run()
    if end == "cancelled":
        site.request(manner=Manner.CANCEL)
        assert site.source.is_interrupted
    site.source.halt()
    if cause == "reboot":
        assert site.run() == [2]
        assert site.source.purpose is Purpose.SHUTDOWN
    else:
        site.wait(3 * FAILBACK_S)
        site.assert_stays(end)
        assert site.record.migration.save_may_help == (end != "cancelled")


@pytest.mark.parametrize("cause", ["move", "drain"])
@pytest.mark.parametrize("copy", ["none", "running", "failing", "failed"])
def test_a_save_moves_the_guest_whatever_became_of_its_copy(cause, copy):
    site = Site()
    if copy != "none":
        CAUSES[cause](site)
    if copy in ("failing", "failed"):
        site.source.halt()
    if copy == "failed":
        site.assert_stays("details")
    started = site.request(2, Manner.SAVE) if cause == "move" else site.drain(1, manner=Manner.SAVE)
    if copy == "running":
        assert site.source.is_interrupted
        site.source.halt()
        started = site.run()
    assert started == [2]
    assert site.source.purpose is Purpose.MOVE
    assert site.record.migration.ending is Ending.NOT_LIVE
    site.drain(2)
    assert site.guest(2).target, "the next move is live again"


def test_a_drained_node_keeps_its_guests_when_their_only_target_dies():
    site = Site("a", "b", allow=(1, 2))
    site.drain(1)
    site.nodes[2].has_runner = False
    site.run()
    for name in site.copies:
        assert site.guest(1, name).is_interrupted
        site.guest(1, name).halt()
    site.assert_stays("no other node")
    assert all(guest.state is State.RUNNING for guest in site.nodes[1].workloads.values())


# What happens during a copy to node 3, then the next target, and how the guest is stopped.
CHANGES = {
    "second move": (lambda site: site.request(2), 2, None),
    "stop": (lambda site: site.edit(started=False), 0, Purpose.ADMINISTRATOR),
    "restart": (lambda site: site.request(restarts=True), 0, Purpose.RESTART),
    "shutdown": (Site.shut_down, 0, Purpose.SHUTDOWN),
    "maintenance": (lambda site: site.edit(maintenance=True), 0, None),
    "drained target": (lambda site: site.drain(1, 3), 2, None),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("is_in_time", [True, False])
def test_a_change_interrupts_the_copy_or_is_carried_out_after_the_resume(change, is_in_time):
    act, next_target, purpose = CHANGES[change]
    site = copying()
    act(site)
    assert site.source.is_interrupted
    if is_in_time:
        site.source.halt()
    else:
        site.source.complete()
    holder = site.guest(1 if is_in_time else 3)
    assert set(site.run()) <= {holder.node.nodeid}
    assert is_in_time or "moved live" in holder.node.notes[0][1]
    assert holder.target == next_target
    assert holder.purpose is purpose
    if change == "maintenance":
        assert holder.state is State.RUNNING
        assert site.record.terms.mode == FROZEN


def test_a_guest_keeps_its_memory_if_the_runner_crashes_during_the_copy():
    site = copying()
    site.nodes[1].restart()
    site.source.state = State.STRAY
    site.run()
    assert site.source.purpose is Purpose.SHUTDOWN


@pytest.mark.parametrize("is_intact", [True, False])
@pytest.mark.parametrize("left", [State.STOPPED, State.STRAY], ids=["no unit", "some units"])
def test_a_guest_keeps_its_memory_if_the_runner_of_its_target_crashes_during_the_start(left, is_intact):
    site = copying()
    target = site.guest(3)
    target.after_start = State.STARTING
    site.source.complete()
    site.run()
    assert target.state is State.STARTING
    site.nodes[3].restart()
    target.after_start = State.RUNNING
    target.is_intact = is_intact and left is State.STRAY
    target.state = left
    site.run()
    # Of all stops, only this one saves a guest that has resumed meanwhile.
    assert target.purpose in (None, Purpose.SHUTDOWN)
    assert target.state is State.RUNNING
    assert not target.transfer.has_receiver


def test_maintenance_does_not_leave_a_guest_on_a_host_that_has_begun_to_reboot():
    site = Site()
    site.reboot(1)
    site.edit(maintenance=True)
    assert not site.source.is_interrupted
    site.source.halt()
    assert site.run() == []
    assert site.source.purpose is Purpose.SHUTDOWN


def test_a_target_that_reboots_with_all_others_resumes_the_guest_to_save_it():
    site = copying()
    for nodeid in site.nodes:
        site.reboot(nodeid)
    site.source.complete()
    assert site.run() == [3]
    assert not site.guest(3).transfer.has_receiver
    assert site.guest(3).purpose is Purpose.SHUTDOWN


def test_a_cluster_shutdown_saves_at_once():
    site = Site()
    assert site.shut_down() == []
    assert site.source.purpose is Purpose.SHUTDOWN


@pytest.mark.parametrize("change", ["", "stop", "shutdown", "maintenance"])
def test_a_target_that_reboots_resumes_the_guest_before_it_goes(change):
    site = copying()
    if change:
        CHANGES[change][0](site)
    site.reboot(3)
    shutdown = site.nodes[3].runner.shutdown
    assert not shutdown.may_exit
    site.source.complete()
    assert site.run()[0] == 3
    assert not site.guest(3).transfer.has_receiver
    assert site.guest(3).target or site.guest(3).purpose is not None


@pytest.mark.parametrize(("term", "limit_s"), [("term", HOLD_S), ("", UNCLAIMED_S)])
def test_a_receiver_does_not_hold_up_a_reboot_forever(term, limit_s):
    site = copying()
    site.reboot(3)
    site.nodes[3].term = term
    site.run()
    site.wait(limit_s - 10)
    assert not site.nodes[3].runner.shutdown.may_exit
    site.wait(20)
    assert site.nodes[3].runner.shutdown.may_exit


@pytest.mark.parametrize(("term", "limit_s"), [("term", LEAVING_S), ("", 2.0)])
def test_nor_does_a_copy(term, limit_s):
    site = Site()
    site.reboot(1)
    site.nodes[1].term = term
    site.wait(limit_s)
    assert site.source.is_interrupted
    site.source.halt()
    site.run(0.2)
    assert site.source.purpose is Purpose.SHUTDOWN


@pytest.mark.parametrize("allow", [(1, 2), ()])
@pytest.mark.parametrize("cause", ["move", "drain"])
def test_a_guest_that_its_target_cannot_start_resumes_there_after_a_repair(cause, allow):
    site = Site(allow=allow)
    CAUSES[cause](site)
    site.guest(2).after_start = State.FAILED
    site.source.complete()
    assert site.run()[:2] == [2, 2]
    site.wait(2 * URGENT_S)
    assert site.guest(2).transfer.has_receiver
    site.guest(2).after_start = State.RUNNING
    site.wait(URGENT_S)
    assert site.guest(2).state is State.RUNNING
    assert site.record.migration.ending is Ending.LIVE


def test_a_drained_source_boots_a_guest_whose_memory_is_lost_although_another_node_becomes_able():
    site = Site(allow=(1, 2))
    site.drain(1)
    site.guest(2).after_start = State.FAILED
    site.source.after_start = State.STARTING
    site.source.complete()
    assert site.run() == [2, 2]
    site.guest(2).report(has_receiver=False)
    assert site.run() == [1]
    site.edit(allow=(1, 2, 3))
    assert site.wait(URGENT_S + 2 * READY_S) == []
    assert site.source.state is State.STARTING
    assert site.source.purpose is None


def test_a_guest_runs_on_if_its_copy_fails_together_with_the_store():
    site = copying()
    site.source.report(progress=Progress(Phase.COPYING))
    site.run(0.1, steps=1)
    site.nodes[1].has_store = False
    site.source.halt()
    site.wait(60)
    assert site.source.state is State.RUNNING
    assert site.source.purpose is None


@pytest.mark.parametrize(("has_receiver", "ending"), [(True, Ending.LIVE), (False, Ending.NOT_LIVE)])
def test_the_target_takes_over_from_a_lost_source_only_after_the_usual_wait(has_receiver, ending):
    site = copying(prefer=(1, 2))
    site.edit(target=0)
    site.nodes[1].has_runner = False
    site.guest(3).report(has_receiver=has_receiver)
    assert site.run(5.0) == []
    assert site.run() == [3]
    assert site.record.migration.ending is ending
    site.nodes[3].has_runner = False
    assert site.run(8.0) == [2]
    assert site.record.migration == NO_MIGRATION


def test_a_resume_does_not_wait_for_the_services_that_the_guest_starts_after():
    site = copying()
    site.add("db", started=False)
    site.edit(after=("db",))
    site.source.complete()
    assert site.run() == [3]


def test_a_part_that_returns_before_the_release_is_stopped_again():
    site = copying()
    site.source.complete()
    site.source.state = State.STRAY
    assert site.run() == [3]
    assert site.record.migration.ending is Ending.LIVE


def test_maintenance_freezes_a_source_whose_stop_has_failed():
    site = copying()
    site.source.complete()
    site.source.state = State.BLOCKED
    site.edit(maintenance=True)
    assert site.record.terms.mode == FROZEN
    site.source.state = State.STOPPED
    assert site.run() == [3]


def without_source_and_receiver():
    site = copying()
    site.nodes[1].has_runner = False
    site.guest(3).report(has_receiver=False)
    return site


@pytest.mark.parametrize("change", ["stop", "maintenance"])
def test_a_migration_that_has_left_no_receiver_starts_nothing(change):
    site = without_source_and_receiver()
    CHANGES[change][0](site)
    assert site.run(10.0) == []
    assert site.reboot(3) == []


def test_a_drained_target_without_a_receiver_does_not_delay_a_failover():
    site = without_source_and_receiver()
    site.drain(3)
    assert site.run(5.0) == [2]


@pytest.mark.parametrize("is_dead", [True, False])
def test_no_node_waits_for_a_target_that_is_dead_or_unable(is_dead):
    site = copying()
    site.source.complete()
    site.guest(3).problem = "its unit is missing"
    site.nodes[3].has_runner = not is_dead
    assert site.run()[0] in (1, 2)


def test_a_target_does_not_claim_beside_a_stray_copy():
    site = copying()
    site.guest(2).is_slow = True
    site.guest(2).state = State.STRAY
    site.run()
    site.source.complete()
    assert site.run() == []
    assert not site.record.owner.instance
    site.guest(2).state = State.STOPPED
    assert site.run() == [3]


def test_a_resume_that_hangs_can_be_stopped():
    site = copying()
    site.wait(URGENT_S)
    site.guest(3).after_start = State.STARTING
    site.source.complete()
    site.edit(started=False)
    assert site.guest(3).state is State.STARTING
    site.wait(URGENT_S)
    assert site.run() == []
    assert site.guest(3).purpose is Purpose.ADMINISTRATOR


def test_a_guest_that_keeps_starting_moves_by_a_stop():
    site = Site()
    site.source.after_start = State.STARTING
    site.request(restarts=True)
    assert site.request(2) == []
    assert site.run(READY_S) == [2]
    assert site.record.migration.reason == "it has not finished starting"


def test_a_failed_guest_leaves_even_a_node_that_is_drained_live():
    site = Site(memory_mib=2 * HOST_MIB)
    site.drain(1, manner=Manner.LIVE)
    site.source.after_start = State.FAILED
    site.source.state = State.FAILED
    assert site.run()[-1] == 2


@pytest.mark.parametrize(
    "setting",
    [
        {"migration_network": "192.0.2.1/24"},
        {"migration_network": "192.0.2.1"},
        {"migration_bandwidth_mbit": 1_000_001},
        {"migration_timeout_s": 0.5},
    ],
)
def test_invalid_settings_are_refused(setting):
    with pytest.raises(InvalidDocument, match="invalid migration"):
        decode(Definition, encode(Definition(Resources(("a.service",)), **setting)))


def meet_job(site):
    site.source.report(job=JobWait.RUNNING)
    site.source.detail = "QEMU is running its block job"
    site.source.halt()
    site.run()


@pytest.mark.parametrize("cause", ["drain", "failback"])
def test_a_block_job_holds_a_move_up_until_it_has_ended(cause):
    site = Site()
    CAUSES[cause](site)
    assert not site.source.must_leave
    meet_job(site)
    site.wait(600)
    site.assert_stays("block job")
    assert not site.record.migration.save_may_help
    site.source.report(job=JobWait.ENDED)
    site.wait(FAILBACK_S)
    assert site.source.target == 2


def test_a_requested_move_is_not_carried_out_after_its_refusal_for_a_short_job():
    site = copying()
    site.source.report(job=JobWait.ENDED)
    site.source.halt()
    site.wait(60)
    assert site.source.state is State.RUNNING
    assert site.record.migration.ending is Ending.STAYED


def test_the_end_of_a_job_does_not_lift_a_later_refusal():
    site = Site()
    site.drain(1)
    meet_job(site)
    site.source.report(job=JobWait.ENDED)
    site.run()
    site.source.halt()
    site.source.report(job=JobWait.NONE)
    site.wait(60)
    assert site.source.state is State.RUNNING


def test_a_shutdown_after_a_refusal_for_a_job_moves_live_and_cancels_the_job():
    site = Site()
    site.drain(1)
    meet_job(site)
    site.reboot(1)
    assert site.source.target == 2
    assert site.source.must_leave


def test_only_the_history_and_the_record_have_the_times_of_the_phases():
    site = copying()
    durations = Durations(0.0, 3.0, 0.05, 0.12, 0.08)
    site.guest(3).report(durations=durations)
    site.source.complete()
    assert site.run() == [3]
    assert site.record.migration.durations == durations
    assert site.nodes[3].notes[-1][1].endswith("copying 3.00 s, switching 0.05 s, releasing 0.12 s, resuming 0.08 s")
    assert "copying" not in site.record.reason


@pytest.mark.parametrize("is_declared_off", [False, True])
def test_a_failover_during_the_copy_is_not_called_an_administrators_move(is_declared_off):
    site = copying()
    site.nodes[1].has_runner = False
    site.guest(3).report(has_receiver=False)
    if is_declared_off:
        released = replace(site.record, owner=replace(site.record.owner, instance=""), reason="n1 was powered off")
        site.put(f"{OWNERS}/web", encode(released))
    assert site.run(10.0) == [3]
    assert site.nodes[3].notes[-1][1].startswith("n1 was ")
