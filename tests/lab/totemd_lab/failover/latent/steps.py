"""An episode: inject latent faults, read the predictions, make them come true, and remove the faults."""

import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from random import Random

from totemd_lab.booted import NAMES, others
from totemd_lab.failover import crashes
from totemd_lab.failover.graphs import Service
from totemd_lab.failover.latent import faults, predictions
from totemd_lab.failover.latent.judge import Complaint, Fault, PredictionJudge
from totemd_lab.failover.latent.predictions import Forecast, Reading
from totemd_lab.failover.latent.site import server

TAKEOVER_S = 25.0
"""A takeover that was ruled out must not happen within this time. One takes about 8 s."""
LATECOMER = server(9)
"""The service that is added while the faults are in force."""


class Episode:
    """The faults lie around `service`, and the event hits its owner. The other services show what is left alone."""

    def __init__(self, judge: PredictionJudge, service: Service, random: Random) -> None:
        self._judge = judge
        self._site = judge.site
        self._service = service
        self._random = random
        owner = judge.safety.owner(service)
        self._hosts = [owner, *random.sample(others(owner), 2)]
        self._afterwards = ExitStack()
        """Undoes the event, once the faults are gone."""

    def play(self, fault_name: str, event: str) -> None:
        judge = self._judge
        _say(f"{fault_name}, {event}: {self._service.name} (owner, standby, other: {', '.join(self._hosts)})")
        injected = ExitStack()
        for kind, places in faults.parse(fault_name):
            names = [self._hosts[index] for index in places]
            injected.enter_context(kind.inject(faults.Target(self._site, names, self._service)))
            judge.faults += [Fault(kind, name, self._service.name) for name in names]
            if kind.part == "memory":
                judge.safety.wait_running()
        self._watch_faults()
        _say(f"  predicted: {judge.reading.outline()}")
        STEPS[event](self)
        judge.compare_present()
        _say(f"  outcome: {judge.reading.outline()}")
        injected.close()
        self._afterwards.close()
        judge.await_normal()
        if LATECOMER in judge.services:
            judge.safety.command(self._hosts[0], f"totemctl service remove {LATECOMER.name}")
            judge.services.remove(LATECOMER)
        judge.safety.settle()

    def _watch_faults(self) -> None:
        judge = self._judge
        first = judge.latest_sample()
        with judge.undisturbed(judge.on_sound_hosts()):
            judge.await_notice()
            judge.compare_present(expects_service=True)
        for service in judge.services:
            hosts = judge.hosts_since(first, service)
            if judge.has_no_uplink() and len(hosts) > 1:
                raise judge.violation("disturbed", f"no host has an uplink, but {service.name} has been on {hosts}")

    @property
    def _owner(self) -> str:
        return self._judge.host_of(self._service) or self._hosts[0]

    def _running_on(self, host: str) -> list[Service]:
        reading = self._judge.reading
        return [
            one
            for one in self._judge.services
            if (reading.state(one.name), reading.owner(one.name)) == ("running", host)
        ]

    def _bystanders(self, host: str) -> list[Service]:
        return [service for service in self._judge.on_sound_hosts() if self._judge.host_of(service) != host]

    def _arrivals(self, services: Iterable[Service], source: str, first: int) -> dict[str, str]:
        """Return the hosts that have taken services from `source` since the sample `first`, and serve them."""
        arrivals = {}
        services = list(services)
        answers = self._site.answers(services)
        for service in services:
            successors = others(source, self._judge.hosts_since(first, service))
            # Nobody can know where a program will listen. Health must report it afterwards.
            if successors and "listener" in self._judge.broken(successors[0], service):
                arrivals[service.name] = successors[0]
            elif answers[service.name] not in ("", source):
                arrivals[service.name] = answers[service.name]
        return arrivals

    def _expect_arrivals(self, expected: dict[str, str], source: str, first: int, promise: str) -> None:
        """Wait until services have arrived on their hosts. "" stands for any host."""
        services = [service for service in self._judge.services if service.name in expected]

        def complain() -> Complaint:
            arrivals = self._arrivals(services, source, first)
            for name, host in expected.items():
                if name not in arrivals:
                    return "false ok", f"{promise}, but no new host serves {name}; now {self._look()}"
                if host not in ("", arrivals[name]):
                    raise self._judge.violation("wrong node", f"{promise}, but {name} went to {arrivals[name]}")
            return None

        self._judge.insist(complain)

    def _look(self) -> str:
        status = self._judge.safety.status(self._judge.informant().name)
        return "; ".join(f"{name} is {one['state']} on {one['node']} ({one['reason']})" for name, one in status.items())

    def client(self) -> None:
        """Every episode compares health with what a client gets. This one does nothing else."""

    def move(self) -> None:
        """Try each standby that is ready."""
        judge = self._judge
        name = self._service.name
        for host in judge.reading.ready(name):
            if host not in judge.reading.ready(name):
                continue
            source = self._owner
            first = judge.latest_sample()
            judge.safety.command(
                judge.informant().name, f"totemctl service move {name} {host} --no-wait", "false ready"
            )
            self._expect_arrivals({name: host}, source, first, f"{host} was ready")
            judge.tally.confirmed["ready"] += 1
            judge.compare_present()

    def add(self) -> None:
        """Define a service, for which each host has to write files."""
        judge = self._judge
        if not (judge.has_enough_disks() and judge.sound_hosts(LATECOMER)):
            return
        with judge.undisturbed(judge.on_sound_hosts()):
            judge.services.append(LATECOMER)
            # A host whose disk takes no writes gets no guard.
            unguarded = {NAMES.index(fault.host) + 1 for fault in judge.faults if fault.kind.part == "disk"}
            options = "".join(f" --acknowledge no-guard:{nodeid}" for nodeid in sorted(unguarded))
            judge.safety.command(judge.informant().name, LATECOMER.add_command + options)
            judge.compare_present(expects_service=True)

    def drain(self) -> None:
        judge = self._judge
        host = self._owner
        informant = judge.informant()
        reading = judge.reading
        leaving = self._running_on(host)
        first = judge.latest_sample()
        rehearsed = predictions.drain(informant, host, "--dry-run")
        _say(f"  dry run: {rehearsed}")
        with judge.undisturbed(self._bystanders(host)):
            begun = predictions.drain(informant, host, "--no-wait")
            self._afterwards.callback(self._undrain, host)
            if begun != rehearsed:
                raise judge.violation("other result", f"the dry run said {rehearsed}, and the drain {begun}")
            if rehearsed is None:
                if leaving and judge.has_enough_disks() and all(reading.ready(one.name) for one in leaving):
                    raise judge.violation("false alarm", f"the drain of {host} is refused despite ready standbys")
                judge.tally.confirmed["refused drain"] += 1
                return
            judge.drained = host
            if unplanned := {one.name for one in leaving} - {*rehearsed.destinations, *rehearsed.doomed}:
                raise judge.violation("false ok", f"the drain of {host} has no plan for {unplanned}")
            self._expect_arrivals(rehearsed.destinations, host, first, f"the dry run said {rehearsed}")
            if rehearsed.doomed:
                judge.safety.watch(TAKEOVER_S)
        self._compare_forecast(rehearsed, host)
        judge.tally.confirmed["drain"] += 1

    def _undrain(self, host: str) -> None:
        def complain() -> Complaint:
            status, _ = predictions.ask(self._site.node(host), f"node undrain {host}")
            return ("no recovery", f"`node undrain` exits with {status}") if status else None

        self._judge.insist(complain)
        self._judge.drained = ""

    def _compare_forecast(self, forecast: Forecast, source: str) -> None:
        """Compare the bad news with the outcome: services that are lost, and hosts that are short of memory."""
        for name, answer in self._site.answers(self._judge.services).items():
            if name in forecast.doomed and answer not in ("", source):
                raise self._judge.violation("false alarm", f"{answer} serves {name}, against {forecast}")
        receivers = set(forecast.destinations.values())
        short = self._judge.overcommitted()
        if unsaid := (short & receivers) - forecast.overcommitted:
            raise self._judge.violation("false ok", f"{sorted(unsaid)} got more than their memory holds: {forecast}")
        if roomy := forecast.overcommitted - short:
            raise self._judge.violation("false alarm", f"{sorted(roomy)} have enough memory: {forecast}")
        self._judge.tally.confirmed["overcommitted"] += len(forecast.overcommitted)

    def kill_runner(self) -> None:
        judge = self._judge
        # A host with a fault may be about to give the service up, or unable to start a runner.
        for service in judge.on_sound_hosts()[:1]:
            with judge.undisturbed(judge.on_sound_hosts()):
                node = self._site.node(judge.host_of(service))
                crashes.crash_once(node, service.workers, self._random, judge.safety.watch)

    def crash_loop(self) -> None:
        """The services that have a ready standby must leave."""
        judge = self._judge
        host = self._owner
        if judge.faults and not (judge.has_enough_disks() and host in judge.sound_hosts(self._service)):
            return
        expected = {one.name: "" for one in self._running_on(host) if judge.reading.ready(one.name)}
        first = judge.latest_sample()
        with judge.undisturbed(self._bystanders(host)), crashes.crash_loop(self._site.node(host), self._random):
            self._expect_arrivals(expected, host, first, f"the runner on {host} keeps crashing")

    def power_cut(self) -> None:
        self._cut_power(self._owner)

    def standby_power_cut(self) -> None:
        self._cut_power(self._random.choice(others(self._owner)))

    def _cut_power(self, host: str) -> None:
        judge = self._judge
        reading = judge.reading
        leaving = self._running_on(host)
        forecast = predictions.failure(judge.informant(without=host), host)
        _say(f"  if {host} fails: {forecast}")
        expected = self._promised_takeovers(reading, forecast, leaving)
        first = judge.latest_sample()
        with judge.undisturbed(self._bystanders(host)):
            self._afterwards.enter_context(judge.safety.excused(host, boots=True))
            self._afterwards.callback(self._switch_on, host)
            self._site.cut_power(host)
            cut_at = time.monotonic()
            self._expect_arrivals(expected, host, first, f"a takeover from {host} was promised")
            if len(expected) < len(leaving):
                judge.safety.watch(cut_at + TAKEOVER_S - time.monotonic())
        for name, successor in self._arrivals(leaving, host, first).items():
            if name not in expected:
                raise judge.violation("false alarm", f"{name} had no takeover, but {successor} serves it")
            if successor not in reading.ready(name):
                raise judge.violation("wrong node", f"{name} went to {successor}, which was not ready")
        judge.tally.confirmed["takeover"] += len(expected)
        judge.tally.confirmed["no takeover"] += len(leaving) - len(expected)
        if forecast:
            self._compare_cluster(forecast)
            self._compare_forecast(forecast, host)

    def _promised_takeovers(
        self, reading: Reading, forecast: Forecast | None, leaving: list[Service]
    ) -> dict[str, str]:
        """Return the destinations, if known. Status, health and the forecast must not contradict each other."""
        promised = {}
        for name in (service.name for service in leaving):
            is_promised = reading.promises_takeover(name)
            if not (is_promised or reading.results("service_failover", name)):
                raise self._judge.violation("false ok", f"{name} has no takeover, and health passes it")
            if forecast and is_promised != (name in forecast.destinations):
                raise self._judge.violation("other result", f"the status of {name} contradicts {forecast}")
            if is_promised:
                promised[name] = forecast.destinations[name] if forecast else ""
        return promised

    def _compare_cluster(self, forecast: Forecast) -> None:
        informant = self._judge.informant()

        def complain() -> Complaint:
            status = informant.status()
            if len(status.get("members", ())) == len(self._site.nodes):
                return "false status", "the host that is off is still a member"
            has_quorum = bool(status.get("quorate"))
            has_files = not informant.run("sh", "-c", "date | timeout 10 totemctl files put /written")[0]
            if (has_quorum, has_files) == (forecast.has_quorum, forecast.has_files):
                return None
            kind = "false ok" if forecast.has_quorum > has_quorum or forecast.has_files > has_files else "false alarm"
            return kind, f"quorum: {has_quorum}, writes: {has_files}, against {forecast}"

        self._judge.insist(complain)
        self._judge.tally.confirmed["writable files" if forecast.has_files else "read-only files"] += 1

    def _switch_on(self, host: str) -> None:
        self._site.switch_on(host)
        self._site.wait_for_member(host)


STEPS: dict[str, Callable[[Episode], None]] = {
    "client": Episode.client,
    "move": Episode.move,
    "add": Episode.add,
    "drain": Episode.drain,
    "kill-runner": Episode.kill_runner,
    "crash-loop": Episode.crash_loop,
    "power-cut": Episode.power_cut,
    "standby-power-cut": Episode.standby_power_cut,
}


def _say(text: str) -> None:
    print(f"[{time.monotonic():.1f}] {text}", flush=True)
