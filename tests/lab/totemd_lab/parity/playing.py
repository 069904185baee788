"""Plays a round on one cluster, of corosync or of totemd."""

import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from signal import SIGUSR1

from totemd_lab import faults, tools, upstream
from totemd_lab.configuration import RingSettings, write_key
from totemd_lab.namespaces import NamespaceCluster
from totemd_lab.namespaces.managed import write_managed
from totemd_lab.parity.records import Client, Played, Record
from totemd_lab.parity.rules import RETURN_S
from totemd_lab.parity.schedule import COEFFICIENT_MS, DEFAULT_TOKEN_MS, Outage, Reload, Restart, Round, Stall, Step
from totemd_lab.places import PYTHON, LabError, Process

SOURCE = Path(__file__).with_name("writers.c")
START_S = 60.0
PATIENCE_S = RETURN_S + 10
POLL_S = 0.1
RUN_UP_S = 0.1
"""How long the writers hurry before a cut."""
FIXED_PINGS = {"knet_ping_interval": "400", "knet_ping_timeout": "1000"}


@dataclass(frozen=True)
class Setup:
    """What all rounds of a run share."""

    client: Path
    """The compiled writers.c."""
    python: str = PYTHON
    totem: dict[str, str] = field(default_factory=dict)
    """Further keys for the totem section of both clusters."""
    deadline: float = inf
    """No step begins later, on time.monotonic()."""


def play(plan: Round, kind: str, directory: Path, setup: Setup) -> Record:
    """Play the round on daemons of this kind, until a step from which the cluster does not recover."""
    with NamespaceCluster(directory, kind * len(plan.nodes)) as lab:
        return _Player(plan, lab, setup).play()


class _Player:
    def __init__(self, plan: Round, lab: NamespaceCluster, setup: Setup) -> None:
        self._plan = plan
        self._lab = lab
        self._setup = setup
        self._record = Record(plan, {node: Client() for node in sorted(plan.nodes)})
        self._keyfile = write_key(lab.directory / "authkey")
        self._version = 0
        self._timeout_s = plan.timeout_s(plan.token_ms)
        self._is_managed = plan.managed and bool(lab.totemds)
        if self._is_managed:
            self._configure_managed()
        else:
            self._configure(plan.token_ms)
        for daemon in lab.totemds:
            daemon.python = setup.python
        self._programs = []
        self._outputs = {}
        for node, writers in zip(lab.nodes, plan.writers, strict=True):
            argv = [str(setup.client), str(writers), str(plan.seed * 10 + node.nodeid)]
            program = lab.hold(closing(Process(node.place, argv, node.directory / "events")))
            self._programs.append(program)
            self._outputs[node.nodeid] = lab.hold(program.output.open())

    def play(self) -> Record:
        self._lab.start()
        if not self._wait_whole(time.monotonic(), START_S) and not upstream.aborted(self._lab):
            raise LabError(f"the cluster has not formed:\n{self._lab.describe()}")
        for step in self._plan.steps:
            if time.monotonic() > self._setup.deadline:
                break
            played = self._play(step)
            if upstream.aborted(self._lab):
                break
            self._record.played.append(played)
            with (self._lab.directory / "steps").open("a") as steps:
                print(played, file=steps)
            if not played.recovered:
                break
        return self._record

    def _configure(self, token_ms: int | None) -> None:
        """Write the next version of the files, as Proxmox does."""
        self._version += 1
        totem = {"config_version": str(self._version), "ip_version": "ipv4-6"}
        link = {}
        if self._plan.transport == "knet":
            link = FIXED_PINGS if self._plan.fixed_pings else {}
            totem |= {"secauth": "on", "keyfile": self._keyfile, "link_mode": "passive"}
        totem |= self._setup.totem
        settings = RingSettings(
            self._plan.transport, token_ms=token_ms, token_coefficient_ms=COEFFICIENT_MS, totem=totem, knet_link=link
        )
        for node in self._lab.nodes:
            self._lab.configure(node, settings)

    def _configure_managed(self) -> None:
        """Write the files of a managed cluster, with the timing that corosync's file has by default."""
        settings = RingSettings(
            token_ms=self._plan.token_ms or DEFAULT_TOKEN_MS,
            token_coefficient_ms=COEFFICIENT_MS,
            totem={"quarantine_wait": "0"} | self._setup.totem,
        )
        write_managed(self._lab.nodes, settings, self._plan.transport)

    def _reload(self, step: Reload) -> None:
        self._timeout_s = self._plan.timeout_s(step.token_ms)
        if self._is_managed:
            token_ms = step.token_ms or DEFAULT_TOKEN_MS
            node = self._lab.totemds[step.node - 1]
            done = node.ctl("cluster", "config", "set", "totem.token", str(token_ms), check=None)
            if done.returncode:
                raise LabError(f"{step} has failed: {done.stderr}")
        else:
            self._configure(step.token_ms)
            tools.transcript(self._lab, tools.reload(step.node))

    def _play(self, step: Step) -> Played:
        time.sleep(step.rest_s)
        begun = time.monotonic()
        if isinstance(step, Reload):
            self._reload(step)
        else:
            with self._fault(step):
                time.sleep(step.seconds)
        repaired = time.monotonic()
        recovered = self._wait_whole(repaired, PATIENCE_S)
        return Played(step, self._timeout_s, begun, repaired, time.monotonic(), recovered)

    def _fault(self, step: Outage | Restart | Stall) -> AbstractContextManager[None]:
        if isinstance(step, Outage):
            return self._cut(step)
        node = self._lab.node(step.node)
        if isinstance(step, Stall):
            return faults.paused(node)
        return faults.crashed(node) if step.killed else faults.stopped(node)

    @contextmanager
    def _cut(self, step: Outage) -> Iterator[None]:
        sides = [[self._lab.node(node) for node in side] for side in step.sides]
        if step.hurried:
            for program in self._programs:
                program.signal(SIGUSR1)
            time.sleep(RUN_UP_S)
        ports = [f"{{ {', '.join(map(self._lab.port, side))} }}" for side in sides]
        rules = "; ".join(f"ether type ip iifname {side} oifname != {side} drop" for side in ports)
        with faults.partitioned(self._lab, *sides) if step.ragged else faults.in_switch(self._lab, rules):
            yield

    def _wait_whole(self, since: float, patience_s: float) -> bool:
        """Wait until every client has had a write from every node, with quorum, and nothing has changed since."""
        while time.monotonic() < since + patience_s and not upstream.lies_aborted(self._lab):
            time.sleep(POLL_S)
            for node, output in self._outputs.items():
                self._record.clients[node].feed(output.read())
            if all(client.senders_since(since) == self._plan.nodes for client in self._record.clients.values()):
                return True
        return False
