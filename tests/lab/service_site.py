"""Three real daemons and stores, each with the real core of the service runner, whose units exist only in memory."""

import io
import json
import os
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from types import SimpleNamespace
from unittest.mock import patch

import anyio
from anyio.from_thread import start_blocking_portal

from managed_nodes import ManagedCluster, wait
from store_process import stores
from totemd.cli import ctl
from totemd.client._contending import Follower, poll_lease
from totemd.client._plans import clock
from totemd.ha.core.model import ROOT, RUNNERS, Snapshot
from totemd.ha.core.ownership import Contender
from totemd.ha.core.ports import Condition
from totemd.ha.core.runner import Runner
from totemd.ha.trust import root_only


class FakeWorkload:
    """Starts and stops at once, unless its host has one of the faults: missing, enabled, crashes, hangs, slow."""

    detail = "exit status 1 \x1b[2J"

    def __init__(self, faults, resources):
        self.faults, self.resources, self.wanted, self.token = faults, resources, False, 0
        self.condition = Condition.STOPPED
        self.update()

    def update(self):
        self.problem = "the unit is not installed" if "missing" in self.faults else ""
        self.warning = "the unit is enabled" if "enabled" in self.faults else ""
        if self.wanted and "slow" not in self.faults:
            self.condition = Condition.FAILED if "crashes" in self.faults else Condition.RUNNING
        elif not self.wanted and self.condition is not Condition.STOPPED:
            self.condition = Condition.BLOCKED if "hangs" in self.faults else Condition.STOPPED

    def start(self, token):
        self.condition, self.wanted, self.token = Condition.STARTING, True, token

    def stop(self):
        self.condition, self.wanted = Condition.STOPPING, False

    kill = expire_at = close = lambda *_: None


class FakeHost:
    def __init__(self, portal, node, store):
        self.portal, self.node, self.store = portal, node, store
        self.faults, self.workloads, self.task = set(), {}, None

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
        runner = Runner(me, self)
        files = Follower(
            self.store.socket, ROOT, lambda found, *times: runner.observe(Snapshot(found), *times), trusted=root_only
        )
        self.write = files.write
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(files.run)
            tasks.start_soon(poll_lease, self.node.socket, RUNNERS, me.instance, lambda: 0.2, 60, runner.polled)
            while True:
                for workload in self.workloads.values():
                    workload.update()
                runner.step(clock())
                await anyio.sleep(0.02)

    def workload(self, name, resources):
        self.workloads[name] = FakeWorkload(self.faults, resources)
        return self.workloads[name]

    feed_watchdog = withdraw = note = lambda *_: ""


class Site:
    def __init__(self, hosts):
        self.hosts = hosts
        self.hake, self.ling, self.tope = hosts

    def ctl(self, line, status=0, on=None):
        """Run a totemctl command, by default on tope, check its exit status, and return its `out` and `err`."""
        host = on or self.tope
        sockets = {"TOTEMD_SOCKET": str(host.node.socket), "TOTEMD_FILES_SOCKET": str(host.store.socket)}
        with (
            patch.dict(os.environ, sockets),
            redirect_stdout(io.StringIO()) as out,
            redirect_stderr(io.StringIO()) as err,
        ):
            found = ctl.main(line.split())
        done = SimpleNamespace(out=out.getvalue(), err=err.getvalue())
        assert found == status, done
        assert "\x1b" not in done.out + done.err
        return done

    def changes(self, line):
        return json.loads(self.ctl(f"{line} --json --timeout 30").out)["changed"]

    def services(self):
        return {one["name"]: one for one in json.loads(self.ctl("service list --json").out)["services"]}

    def wait_for(self, text):
        wait(lambda: text in json.dumps(self.services()), text)

    def active(self, name="web"):
        """Return the nodes on which the service's units are not stopped."""
        found = {host.node.name: host.workloads.get(name) for host in self.hosts}
        return [node for node, workload in found.items() if workload and workload.condition is not Condition.STOPPED]


@contextmanager
def running_site(directory):
    with ManagedCluster(directory, token_ms=3000) as cluster:
        cluster.start()
        with stores([node.socket for node in cluster.nodes], directory) as found, start_blocking_portal() as portal:
            site = Site([FakeHost(portal, *pair) for pair in zip(cluster.nodes, found, strict=True)])
            try:
                yield site
            finally:
                portal.call(portal.stop, True)
