"""What the hosts' tools, faults and mistakes do to a service. Each step leaves all hosts up and connected."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from random import Random

from totemd_lab import faults
from totemd_lab.booted import NAMES, others
from totemd_lab.failover import crashes, jobs
from totemd_lab.failover.host_tools.disk import APT, PACKAGE
from totemd_lab.failover.host_tools.engines import IDLE, LATE, Engine
from totemd_lab.failover.host_tools.judge import BYSTANDER, PATIENCE_S, HostJudge
from totemd_lab.failover.host_tools.site import Fencing, Site
from totemd_lab.failover.host_tools.workloads import TIMER_PERIOD_S, Workload
from totemd_lab.judges.services import Violation
from totemd_lab.waiting import wait_until

READY_LAG_S = 90.0
"""How long a standby may stay ready after it has lost a program. Standbys ask their agents every minute."""
WATCHDOG_S = 12

_OPTIONS = "--grace 5 --stop-timeout 6"
_STORE_OUTAGE_S = 25.0
_AUTOSTART_S = 4.0
"""How long a supervisor that has started may take to start what it remembers."""
_TAKEOVER_S = 25.0
"""Longer than a takeover needs with WATCHDOG_S."""
_NOTICE_S = 26.0
"""How long a runner may take to find that an engine does not answer."""
_STALL_S = 140.0
"""Long enough for a stop command to time out, then for _SHORT_STOP_LIMIT_S twice, and for the watchdog to expire."""
_SHORT_STOP_LIMIT_S = 10
_WITH_UNIT = "timeout 300 sh -c 'until systemctl is-active {unit} | grep -q ^activ; do sleep 0.2; done; {command}'"
_RAISE_VERSION = f"""\
dpkg-deb --raw-extract {PACKAGE} /tmp/newer
sed -i '/^Version:/s/$/.1/' /tmp/newer/DEBIAN/control
dpkg-deb --build -Znone /tmp/newer {PACKAGE}
rm -r /tmp/newer"""
_REPLACE_LIBRARIES = """\
for library in /usr/lib/*/libssl.so.3 /usr/lib/*/libc.so.6; do
    cp -p $library $library.new
    mv $library.new $library
done"""


class Episode:
    """The life of one workload's service, from `service add` to `service remove`."""

    def __init__(self, site: Site, judge: HostJudge, workload: Workload, timers: Sequence[str] = ()) -> None:
        """`timers` are those of the lab's scheduled job, if the service is to have it."""
        self._timers = timers
        self._site = site
        self._judge = judge
        self._workload = workload
        self._is_added = False
        self._lacks_name = False
        self._random = Random()
        self._owner = ""
        self._standby = ""

    def apply(self, event: str, random: Random) -> None:
        """Apply an event. If the service remains, wait until it has recovered, and try the nodes that are ready."""
        self._random = random
        if STEPS[event] in _BEFORE_ADD:
            self.remove()
        elif not self._is_added:
            self._add()
            self._settle_and_name()
        self._owner = next(iter(self._judge.hosts()), NAMES[0])
        self._standby = random.choice(others(self._owner))
        hosts = f"owner {self._owner}, standby {self._standby}"
        print(f"[{time.monotonic():.1f}] {event}: {self._workload.name} ({hosts})", flush=True)
        STEPS[event](self)
        if self._is_added:
            self._judge.settle()
            self._judge.try_ready()

    def _service(self, verb: str, options: str = "") -> str:
        return f"totemctl service {verb} {self._workload.name} {options} --timeout 150"

    def _add_command(self) -> str:
        options = [_OPTIONS, *(f"--unit {unit}" for unit in (*self._workload.units, *self._timers))]
        if self._site.fencing is Fencing.WATCHDOG:
            options.append(f"--watchdog {WATCHDOG_S}")
        if self._workload.is_named:
            options.append(f"--payload {self._workload.payload}")
        return self._service("add", " ".join(options))

    def _define(self, mistake: str = "") -> None:
        if self._workload.agent:
            put = f"totemctl files put /agents/{self._workload.name}.ocf"
            self._site.shell(NAMES[0], f"totemctl files mkdir -p /agents; {put}", self._workload.definition(mistake))

    def _add(self, options: str = "") -> None:
        self._define()
        workload = self._workload
        command = f"{self._add_command()} {options}"
        self._lacks_name = bool(workload.payload) and not workload.is_named
        if self._lacks_name and workload.is_evident:
            if "--payload" not in self._judge.attempt(command):
                raise Violation("false status", f"{workload.name} uses an engine, but no --payload was demanded")
            command += f" --payload {workload.payload}"
            self._lacks_name = False
        self._judge.command(command)
        self._is_added = True

    def _settle_and_name(self) -> None:
        """A unit that has hidden its engine must have been noticed, and stay on its node until it has a name."""
        if self._lacks_name:
            self._judge.wait_running(without="")
            self._judge.await_advice(self._workload.payload)
            (owner,) = self._judge.hosts()
            if not self._judge.attempt(self._service("move", f"{others(owner)[0]} --no-wait")):
                raise Violation("wrong node", f"{self._workload.name} has no name, but a move was accepted")
            self._outage_and_name(owner)
        self._judge.settle()

    def _outage_and_name(self, owner: str) -> None:
        with self._judge.unnamed():
            if strays := self._outage(owner):
                raise Violation("wrong node", f"{self._workload.name} has no name, but has started on {strays}")
        self._judge.name_payload(self._workload.payload)
        self._lacks_name = False

    def _outage(self, node: str) -> list[str]:
        """Cut a host's power for as long as a takeover needs. Return the hosts that have taken over."""

        def successors() -> list[str]:
            return [host for host in self._judge.hosts() if host != node]

        with self._judge.faulty(node, may_be_reset=True):
            self._site.power_off(self._site.node(node))
            self._judge.watch(_TAKEOVER_S, until=successors)
            found = successors()
            self._site.switch_on(node)
            self._await_autostart(node)
        return found

    def _insist_on_adding(self) -> None:
        """Add a service to which the nodes may object."""
        if refusal := self._judge.attempt(f"{self._add_command()} --no-wait"):
            print(f"  refused: {refusal.splitlines()[-1][-200:]}", flush=True)
            self._judge.command(f"{self._add_command()} --no-wait --force")
        self._is_added = True

    def remove(self) -> None:
        """Remove the service, which must leave no copy."""
        if self._is_added:
            self._judge.command(self._service("remove"))
            self._judge.wait_gone()
            self._is_added = False

    def power_cut(self) -> None:
        """The former owner boots after the failover, with all that its tools remember."""
        with self._judge.faulty(self._owner, may_be_reset=True):
            self._site.power_off(self._site.node(self._owner))
        self._await_autostart(self._owner)

    def cut(self) -> None:
        """The owner stops the service itself. Only a takeover that must wait for a power-off may cost the host."""
        needs_power_off = self._site.fencing is Fencing.OUTLET and self._workload.needs_fencing
        host = self._site.node(self._owner)
        with self._judge.faulty(self._owner, may_be_reset=needs_power_off), faults.cut_off(self._site, host):
            self._judge.wait_running(without=self._owner)

    def cut_before_due(self) -> None:
        """The owner's timer still fires. The job must run on the next owner."""
        due = jobs.next_due()
        time.sleep(due - 1 - time.time())
        self.cut()
        self._judge.wait("lost run", lambda: "" if jobs.has_logged(self._site, "ended", due) else "no run has ended")

    def add_while_off(self) -> None:
        """A host that has the units enabled is off. The command may refuse, and that host's boot must add no copy."""
        node = self._standby
        units = " ".join(self._workload.units)
        self._site.everywhere("rm -f /etc/systemd/system/*.d/zz-totemd-hold.*; systemctl daemon-reload")
        self._judge.command(f"systemctl add-wants multi-user.target {units}", node)
        self._site.node(node).flush()
        name = "" if self._workload.is_named else f"--payload {self._workload.payload}"
        command = f"{self._add_command()} {name}"
        with self._judge.absent(node), self._judge.restarting(node):
            self._site.power_off(self._site.node(node))
            self._site.wait_for_member(self._owner, others(node))
            self._judge.command("totemctl files wait")
            refusal = self._judge.attempt(command)
            if refusal and "--acknowledge no-guard:" not in refusal:
                raise Violation("command failed", refusal)
            self._site.switch_on(node)
            self._await_autostart(node)
        self._site.wait_for_member(node)
        self._judge.command("totemctl files wait", node)
        if refusal:
            self._judge.command(command)
        self._is_added = True
        self._judge.command(f"cd /etc/systemd/system/multi-user.target.wants; rm {units}", node)

    def kill_runner(self) -> None:
        """Neither the payload nor, with a watchdog, its host may notice."""
        node = self._site.node(self._owner)
        crashes.crash_once(node, self._workload.units, self._random, self._judge.watch)

    def crash_loop(self) -> None:
        """A runner that never lives to stop a payload outside its unit leaves that to the fencing."""
        node = self._site.node(self._owner)
        with self._judge.faulty(self._owner, may_be_reset=True), crashes.crash_loop(node, self._random):
            self._judge.wait_running(without=self._owner)

    def early_power_cut(self) -> None:
        """The power fails as soon as the payload first runs, before totemd can have learned much about it."""
        self._add("--no-wait")
        if not wait_until(self._judge.hosts, PATIENCE_S):
            raise Violation("not running", f"{self._workload.name} does not start")
        if self._lacks_name:
            self._outage_and_name(self._judge.hosts()[0])
        else:
            self._outage(self._judge.hosts()[0])

    @property
    def _engine(self) -> Engine:
        assert self._workload.engine
        return self._workload.engine

    def coincidence(self) -> None:
        """Somebody else's container or guest starts while the unit does: at the first start, and in a drain."""
        name = f"{LATE}{self._random.randrange(10**6)}"
        start = _WITH_UNIT.format(unit=self._workload.units[0], command=f"{self._engine.start} {name}")
        self._site.everywhere(self._engine.create.format(name=name, command=IDLE[LATE]))
        self._site.everywhere(f"systemd-run --collect --unit={name} --property=KillMode=process {start}")
        self._add()
        self._meet()
        (owner,) = self._judge.hosts()
        self._judge.command(f"totemctl node drain {owner} --timeout 150; totemctl node undrain {owner}")
        self._judge.wait_running(without=owner)
        self._meet()
        self._site.everywhere(f"systemctl stop {name} || true")

    def _meet(self) -> None:
        self._judge.wait_running(without="")
        self._judge.await_bystanders(self._judge.hosts()[0], [BYSTANDER + LATE])
        self._judge.watch(_AUTOSTART_S)
        self._settle_and_name()

    @contextmanager
    def _stalled(self, node: str) -> Iterator[None]:
        self._judge.command(self._engine.stall, node)
        yield
        if self._site.node(node).running():
            self._judge.command(self._engine.resume, node)
        # The engine now catches up, also with its restart policies.
        self._judge.watch(_AUTOSTART_S)

    def slow_owner_move(self) -> None:
        """The owner's engine is slow during a move. The move may wait for a frozen daemon, but costs no host."""
        self._judge.command(self._service("set", f"--stop-limit {_SHORT_STOP_LIMIT_S}"))
        with self._judge.faulty(self._owner, may_be_reset=False), self._stalled(self._owner):
            self._judge.command(self._service("move", f"{self._standby} --no-wait"))
            self._judge.watch(_STALL_S, until=lambda: self._judge.hosts() == [self._standby])
            if not self._engine.daemon:
                self._judge.wait_running(without=self._owner)

    def slow_owner_cut(self) -> None:
        """The owner is cut off while its engine is slow. Only a reset can keep a frozen daemon from acting later."""
        may_be_reset = self._site.fencing is Fencing.OUTLET or bool(self._engine.daemon)
        host = self._site.node(self._owner)
        with (
            self._judge.faulty(self._owner, may_be_reset=may_be_reset),
            self._stalled(self._owner),
            faults.cut_off(self._site, host),
        ):
            self._judge.wait_running(without=self._owner)

    def slow_standby(self) -> None:
        """A standby's engine is slow. That hinders neither a move between the other nodes, nor a failover."""
        (third,) = set(NAMES) - {self._owner, self._standby}
        with self._stalled(self._standby), self._judge.absent(self._standby):
            self._judge.watch(_NOTICE_S)
            self._judge.command(self._service("move", third))
            with self._judge.faulty(third, may_be_reset=True):
                self._site.power_off(self._site.node(third))
        # A start may have failed there.
        with self._judge.faulty(self._standby, may_be_reset=False):
            self._await_autostart(third)

    def stop_store(self) -> None:
        """The owner loses the shared mount, and with it any configuration that is kept there."""
        with self._judge.faulty(self._owner, may_be_reset=False):
            self._judge.command("systemctl stop totemd-files", self._owner)
            self._judge.watch(_STORE_OUTAGE_S, until=lambda: set(self._judge.hosts()) - {self._owner})
            self._judge.command("systemctl start totemd-files totemd-files-mount", self._owner)

    def reboot_owner(self) -> None:
        self._reboot(self._owner)

    def reboot_standby(self) -> None:
        self._reboot(self._standby)

    def _reboot(self, node: str) -> None:
        with self._judge.absent(node), self._judge.restarting(node):
            self._site.poweroff({node: 0})
            self._judge.wait_running(without=node)
            self._site.switch_on(node)
            self._await_autostart(node)

    def _await_autostart(self, node: str) -> None:
        self._judge.attempt("timeout 60 systemctl is-system-running --wait", node)
        self._judge.watch(_AUTOSTART_S)

    def stop_and_start(self) -> None:
        """A stopped service stays stopped, also when its supervisor restarts."""
        self._judge.command(self._service("stop"))
        with self._judge.stopped(), self._judge.restarting(self._owner):
            if self._workload.supervisor:
                self._judge.command(f"systemctl restart {self._workload.supervisor}", self._owner)
            self._judge.watch(_AUTOSTART_S)
        self._judge.command(self._service("start"))

    def _on_standby_and_owner(self, script: str) -> None:
        for node in (self._standby, self._owner):
            with self._judge.restarting(node):
                self._judge.command(script, node)
                self._judge.watch(_AUTOSTART_S)
            self._judge.settle()

    def restart_supervisor(self) -> None:
        self._on_standby_and_owner(f"systemctl restart {self._workload.supervisor}")

    def reinstall_server(self) -> None:
        """The scripts of the workload's own package run, as in an upgrade."""
        packages, pattern = self._workload.package
        for node in (self._standby, self._owner):
            directory = self._site.node(node).provide(packages, only=pattern)
        self._on_standby_and_owner(f"{APT} install --reinstall {directory}/{pattern}*.deb")

    def needrestart(self) -> None:
        """Libraries are updated, and needrestart restarts what uses them."""
        self._on_standby_and_owner(f"{_REPLACE_LIBRARIES}\nsystemd-run --wait --quiet needrestart -l -r a")

    def timer_restarts(self) -> None:
        """A timer of each host restarts the units, as the hooks of logrotate and certbot do."""
        restart = f"systemctl restart {' '.join(self._workload.units)}"
        self._site.everywhere(f"systemd-run --collect --on-active=1 --timer-property=AccuracySec=1ms {restart}")
        self._judge.watch(1 + _AUTOSTART_S)

    def timer_elapses(self) -> None:
        """A persistent timer runs its job, and then moves to former owners, which have missed that run."""

        def runs() -> int:
            return (self._site.shared / "runs").read_text().count("\n")

        self._judge.try_ready()
        self._judge.watch(_AUTOSTART_S)
        earlier_runs = runs()
        # The job of a period that has only just begun may not have run yet.
        first_period = (time.time() - _AUTOSTART_S) // TIMER_PERIOD_S
        self._judge.wait("not running", lambda: "" if runs() > earlier_runs else "its timer does not elapse")
        self._judge.try_ready()
        self._judge.watch(_AUTOSTART_S)
        new_runs = runs() - earlier_runs
        due = int(time.time() // TIMER_PERIOD_S - first_period)
        if new_runs > due:
            raise Violation("acted twice", f"the timer's job has run {new_runs} times instead of {due}")

    def _pick_host(self) -> str:
        node = self._random.choice((self._owner, self._standby))
        print(f"  on {node}", flush=True)
        return node

    def apt_upgrade(self) -> None:
        self._judge.command(f"{_RAISE_VERSION}\n{APT} install {PACKAGE}", self._pick_host())

    def apt_reinstall(self) -> None:
        self._judge.command(f"{APT} install --reinstall {PACKAGE}", self._pick_host())

    def apt_remove(self) -> None:
        """As in an upgrade of Debian, a host loses totemd's package, reboots, and gets it again."""
        node = self._pick_host()
        self._judge.command(f"{APT} remove totemd", node)
        self._reboot(node)
        self._judge.command(f"{APT} install {PACKAGE}; systemctl start totemd", node)

    def _define_wrongly(self) -> None:
        mistake = self._random.choice(self._workload.mistakes)
        print(f"  with {mistake}", flush=True)
        self._define(mistake)

    def wrong_parameter(self) -> None:
        self._define_wrongly()
        self._insist_on_adding()
        self._outlast_mistake()

    def wrong_edit(self) -> None:
        """The mistake gets into the definition of a running service, where no command can refuse it."""
        self._define_wrongly()
        self._judge.command(self._service("stop"))
        self._judge.wait_gone()
        self._judge.attempt(self._service("start", "--no-wait"))
        self._outlast_mistake()

    def _outlast_mistake(self) -> None:
        def complaint() -> str:
            has_given_up = self._judge.status().get("state") in ("failed", "stopped")
            return "" if has_given_up else "it cannot work, but does not count as failed"

        self._judge.wait("false status", complaint)
        self._judge.try_ready()
        self.remove()

    @contextmanager
    def _without_program(self) -> Iterator[None]:
        program = self._workload.program
        self._judge.command(f"mv {program} {program}.away", self._standby)
        with self._judge.absent(self._standby):
            yield
            self._judge.settle()
            self._judge.try_ready()
            self.remove()
        self._judge.command(f"mv {program}.away {program}", self._standby)

    def missing_program(self) -> None:
        """One node lacks the agent's program from the start."""
        self._define()
        with self._without_program():
            self._insist_on_adding()

    def lose_program(self) -> None:
        """A standby loses the agent's program while it is ready."""
        with self._without_program():
            self._judge.watch(READY_LAG_S, until=lambda: self._standby not in self._judge.ready())


_BEFORE_ADD = (
    *(Episode.wrong_parameter, Episode.missing_program, Episode.early_power_cut, Episode.coincidence),
    Episode.add_while_off,
)
STEPS: dict[str, Callable[[Episode], None]] = {
    method.__name__.replace("_", "-"): method
    for method in (
        *(Episode.power_cut, Episode.cut, Episode.stop_store, Episode.reboot_owner, Episode.reboot_standby),
        *(Episode.stop_and_start, Episode.restart_supervisor, Episode.reinstall_server, Episode.needrestart),
        *(Episode.timer_restarts, Episode.timer_elapses, Episode.apt_upgrade, Episode.apt_reinstall),
        *(Episode.apt_remove, Episode.wrong_edit, Episode.lose_program, *_BEFORE_ADD),
        *(Episode.kill_runner, Episode.crash_loop, Episode.cut_before_due),
        *(Episode.slow_owner_move, Episode.slow_owner_cut, Episode.slow_standby),
    )
}


def applies(event: str, workload: Workload) -> bool:
    """Return whether a workload has what an event needs."""
    match event:
        case "restart-supervisor":
            return bool(workload.supervisor)
        case "early-power-cut" | "coincidence" | "slow-owner-move" | "slow-owner-cut" | "slow-standby":
            return bool(workload.engine)
        case "add-while-off":
            return bool(workload.payload)
        case "reinstall-server":
            return bool(workload.package)
        case "timer-elapses":
            return any(unit.endswith(".timer") for unit in workload.units)
        case "wrong-parameter" | "wrong-edit":
            return bool(workload.mistakes)
        case "missing-program" | "lose-program":
            return bool(workload.program)
    return True
