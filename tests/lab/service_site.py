"""Three real daemons and stores, each with the real core of the service runner, whose units exist only in memory."""

import io
import json
import os
import shlex
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import anyio
import trio
from anyio.from_thread import start_blocking_portal

from totemd.cli import ctl
from totemd.client import blocking, open_files
from totemd.client._contending import Follower, poll_lease
from totemd.files.reserved import RUNNER_ROLE
from totemd.files.trust import root_only
from totemd.ha.admin import judgement
from totemd.ha.admin.operations import Admin
from totemd.ha.core.model.entries import as_condition
from totemd.ha.core.model.inquiries import Assessment, LogAnswer
from totemd.ha.core.model.observation import (
    CLEAR,
    Observation,
    combine,
    maybe_present,
    present,
    unable,
)
from totemd.ha.core.model.paths import ROOT
from totemd.ha.core.model.reports import Caveat, Exposure, ManagedUnit
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.node.runner import Runner
from totemd.ha.core.ports import Power, Purpose
from totemd.ha.node_names import NodeNames
from totemd.ha.runner import trials
from totemd.ha.runner.guests.qemu import attendant
from totemd.ha.runner.inquiries import Inquiries
from totemd.host.clock import clock
from totemd.ownership.migration import Phase, Progress, Transfer
from totemd.ownership.rules import Contender
from totemd.ownership.runners import RUNNERS
from totemd.ownership.states import State
from totemd_lab.loopback import managed_cluster, retry_until

WARNINGS = {
    "lingers": Caveat("kill-mode:nginx.service", "the unit leaves processes behind"),
}


def assessment(faults, resources, payloads=()):
    """Return what a host finds, given its faults, which are the words below and those in WARNINGS."""
    members = (ManagedUnit(f"member-{unit}", f"part of {unit}") for unit in resources.units)
    disks = tuple(unit for unit in resources.units if unit.endswith("disk.mount"))
    return Assessment(
        problem="the unit is not installed" if "missing" in faults else "",
        objections=("ssh would stop\x1b",) if "harms" in faults else (),
        hazards=("the disk is another service's",) if "unsafe" in faults else (),
        warnings=tuple(caveat for fault, caveat in WARNINGS.items() if fault in faults),
        units=(
            *(ManagedUnit(unit, disk=unit in disks, escapes="escapes" in faults) for unit in resources.units),
            *members,
        ),
        active=resources.units if "active" in faults else (),
        shared_disks=("san is B" if "local disk" in faults else "san is A",),
        running="active" in faults,
        check_failure="HTTP status 503" if "replica" in faults else "",
        has_tried_checks="old" not in faults,
        why_not_live="no port is free" if "no port" in faults else "",
        why_not_now="QEMU is running its block job b (backup)" if "block job" in faults else "",
        payloads=payloads if "payload" in faults else (),
    )


LEAKED = ("app[7]: password=hunter2", "app[7]: " + "Hunter2+" * 8, "app[7]: hunter2=", "-----END PRIVATE KEY-----")
"""What a unit with the fault "leaks" logs last: a password, and the end of a private key."""


class FakeWorkload:
    """Starts and stops at once, unless its host has one of the faults: crashes, hangs, slow, paused, replica, blind.

    A live move never ends with the fault busy, and is impossible with no port.
    """

    detail = "exit status 1 \x1b[2J"
    is_excused = is_intact = is_recorded = lacks_mount = False
    running_job = None
    started_versions = ()
    abandoned = False
    exposure = Exposure()
    transfer = Transfer()
    overdue_s = start_timeouts_s = 0.0
    is_migrating = False
    requested = None

    def __init__(self, faults, definition, publish_log):
        self.faults, self.resources, self.publish_log = faults, definition.resources, publish_log
        self.definition = definition
        self.follows = definition.follow
        self.wanted, self.token, self.stops = False, 0, 0
        self.state = State.STRAY if "active" in faults else State.STOPPED
        self.update()

    def update(self):
        self.seen_faults = set(self.faults)
        self.resources = self.requested or self.resources
        self.requested = None
        found = assessment(self.faults, self.resources)
        self.problem, self.warnings, self.units = found.problem, found.warnings, found.units
        self.probed = maybe_present("the probe timed out \x1b[2J") if "blind" in self.faults else CLEAR
        self.check_result = found.check_failure if self.follows else ""
        if self.is_migrating:
            self._copy_memory()
        elif self.wanted and "crashes" in self.faults:
            if self.state is not State.FAILED:
                lines = [f"journal line {number} \x1b[2J" for number in range(50)]
                self.publish_log([*lines, *(LEAKED if "leaks" in self.faults else ())])
            self.state = State.FAILED
        elif self.wanted and "slow" not in self.faults:
            self.state = State.PAUSED if "paused" in self.faults else State.RUNNING
        elif not self.wanted and self.state not in (State.STOPPED, State.STRAY, State.HALTED):
            self.state = State.BLOCKED if "hangs" in self.faults else State.STOPPED

    @property
    def observation(self):
        parts = self.probed if self.state is State.STOPPED else present("a unit is active")
        return combine(
            parts, unable(self.problem), Observation(conditions=tuple(map(as_condition, self.warnings)), max_age_s=60)
        )

    @property
    def is_settled(self):
        goal = State.RUNNING if self.wanted else State.STOPPED
        return self.state is goal and not (self.faults or self.seen_faults or self.requested)

    def start(self, token):
        self.state, self.wanted, self.token = State.STARTING, True, token
        self.transfer = Transfer(pause_s=0.25)

    def migrate(self, target, *, must_leave):
        self.stop(Purpose.MOVE)
        self.is_migrating = True
        self.is_interrupted = False

    def hold_jobs(self, *, is_held):
        self.holds_jobs = is_held

    def interrupt_migration(self):
        self.is_interrupted = True

    def _copy_memory(self):
        if self.is_interrupted or "no port" in self.faults:
            self.state = State.HALTED
            self.detail = "no port is free"
            self.transfer = Transfer(is_impossible=not self.is_interrupted)
        elif "busy" in self.faults:
            self.transfer = Transfer(Progress(Phase.COPYING, 1024, 100 + int(clock()) % 100, 80, 30))
        else:
            self.state = State.STOPPED
        self.is_migrating = self.state is State.STOPPING

    def stop(self, purpose):
        self.state, self.wanted, self.stops = State.STOPPING, False, self.stops + 1
        self.stop_ends_by = clock() + 3600

    def readdress(self):
        self.requested = self.defined

    def configure(self, definition):
        self.defined = definition.resources
        self.definition = definition
        self.follows = definition.follow
        self.update()

    kill = expire_at = close = lambda *_: None


class FakeHost:
    """A runner. Its own faults: mute (answers no inquiry), buggy (fails to), old (shows no version).

    With tries, it really runs the checks of an inquiry.
    """

    def __init__(self, portal, node, store):
        self.portal, self.node, self.store = portal, node, store
        self.faults, self.workloads, self.task = set(), {}, None
        self.journal = []
        self.power_off = lambda: None

    def boot(self):
        if self.task is None:
            self.task = self.portal.start_task_soon(self._run)

    def halt(self):
        """End the runner and its units without telling the other nodes."""
        if self.task is not None and not self.task.cancel():
            self.task.result()
        self.task, self.workloads = None, {}

    async def _run(self):
        me = Contender(os.urandom(8).hex(), self.node.nodeid, self.node.name)
        names = NodeNames(self.node.socket)
        self.label = names.label
        runner = Runner(me, self)
        snapshot = None

        def observe(found, *times):
            nonlocal snapshot
            snapshot = Snapshot(found, snapshot)
            runner.observe(snapshot, *times)

        self.files = Follower(self.store.socket, ROOT, observe, trusted=root_only, role=RUNNER_ROLE)
        self.inquiries = Inquiries(
            self.node.socket,
            self.store.socket,
            me.nodeid,
            self._assess,
            lambda name: runner.services[name].definition,
            self._log,
            lambda _: None,
            partial(attendant.answer, None),
        )
        poll = partial(poll_lease, entry=runner.entry)
        poll = partial(poll, marks=lambda: runner.shutdown.marks.value)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(names.run)
            tasks.start_soon(self.files.run)
            tasks.start_soon(self.inquiries.run)
            tasks.start_soon(poll, self.node.socket, RUNNERS, me.instance, lambda: 0.2, 60, runner.polled)
            while True:
                for name, workload in self.workloads.items():
                    if workload.is_settled:
                        continue
                    before = dict(vars(workload))
                    workload.update()
                    if vars(workload) != before:
                        runner.workload_changed(name)
                if runner.shutdown.must_power_off:
                    runner.leave(purpose=Purpose.SHUTDOWN)
                runner.step(clock())
                if runner.shutdown.may_exit:
                    await anyio.to_thread.run_sync(self.power_off)
                    tasks.cancel_scope.cancel()
                await anyio.sleep(0.02)

    async def _log(self, inquiry):
        lines = (f"{inquiry.unit} on node {self.node.nodeid}\x1b", *self.journal)
        return LogAnswer(lines[-inquiry.lines :])

    async def _assess(self, inquiry):
        if "mute" in self.faults:
            await anyio.sleep_forever()
        if "buggy" in self.faults:
            raise RuntimeError("a bug")
        found = assessment(self.faults, inquiry.definition.resources, inquiry.definition.payloads)
        if "tries" not in self.faults:
            return found
        workload = self.workloads.get(inquiry.name)
        stored = workload.definition if workload else None
        environment = {} if workload and workload.state is State.RUNNING else None
        try_checks = partial(trio.run, trials.with_trials, found, inquiry, self.node.nodeid, stored, environment)
        return await anyio.to_thread.run_sync(try_checks)

    def write(self, path, data, *rest):
        self.files.write(path, data, *rest)

    def workload(self, name, definition):
        self.workloads[name] = FakeWorkload(self.faults, definition, partial(self.inquiries.publish_log, name))
        return self.workloads[name]

    def call_agent(self, nodeid, action, deadline, done):
        done(Power.UNKNOWN, "no route", clock())
        return lambda: None

    def stored_warnings(self, name):
        return ()

    def log_bug(self, name, error):
        raise error

    feed_watchdog = note = store_warnings = lambda *_: ""


class Site:
    def __init__(self, hosts):
        self.hosts = hosts
        self.hake, self.ling, self.tope = hosts
        self.watches = False
        """Whether commands spend time on watching a service that runs. These never fail unless a test says so."""

    def ctl(self, line, status=0, on=None):
        """Run a totemctl command, by default on tope, check its exit status, and return its `out` and `err`."""
        host = on or self.tope
        sockets = {"TOTEMD_SOCKET": str(host.node.socket), "TOTEMD_FILES_SOCKET": str(host.store.socket)}
        with (
            patch.dict(os.environ, sockets),
            patch.object(judgement, "WATCH_MAX_S", judgement.WATCH_MAX_S if self.watches else 0.0),
            redirect_stdout(io.StringIO()) as out,
            redirect_stderr(io.StringIO()) as err,
        ):
            found = ctl.main(shlex.split(line))
        done = SimpleNamespace(out=out.getvalue(), err=err.getvalue())
        assert status in (found, None), done
        assert "\x1b" not in done.out + done.err
        return done

    def changes(self, line):
        return json.loads(self.ctl(f"{line} --json --timeout 30").out)["changed"]

    def view(self):
        with blocking.connect(self.tope.node.socket) as daemon, open_files(self.tope.store.socket) as files:
            return Admin(daemon, files).view()

    def services(self):
        return {one["name"]: one for one in json.loads(self.ctl("service list --json").out)["services"]}

    def wait_for(self, text):
        retry_until(text, lambda: text in json.dumps(self.services()))

    def active(self, name="web"):
        """Return the nodes on which the service's units are not stopped."""
        found = {host.node.name: host.workloads.get(name) for host in self.hosts}
        return [node for node, workload in found.items() if workload and workload.state is not State.STOPPED]


@contextmanager
def running_site(directory):
    with managed_cluster(directory, token_ms=3000) as cluster, start_blocking_portal() as portal:
        cluster.start_stores()
        try:
            yield Site([FakeHost(portal, node, node.store) for node in cluster.nodes])
        finally:
            portal.call(portal.stop, True)
