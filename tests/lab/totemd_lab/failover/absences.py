"""Gives a service its enabled units, or takes them away, while one host is off. That host's boot must add no copy."""

import shlex
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

from totemd_lab import faults
from totemd_lab.booted import NAMES, others
from totemd_lab.failover.graphs import DAEMON, Service
from totemd_lab.judges.services import Judge, Violation

PowerCut = Callable[[str], AbstractContextManager[None]]
"""Keeps a host off, and starts it on exit."""

_STAND_IN = "stand-in.service"
_SAVED = "/lab/out/definition"
_START_S = 6
"""A start that nothing holds back shows within this time."""


class Absence:
    """One event. The host `absent` is off during the change, and the service is defined as before afterwards."""

    def __init__(self, judge: Judge, service: Service, absent: str, power_cut: PowerCut | None = None) -> None:
        self._judge = judge
        self._cluster = judge.cluster
        self._service = service
        self._absent = absent
        self._desk = others(absent)[0]
        """The host on which the commands are typed."""
        self._power_cut = power_cut or (lambda node: faults.powered_off(judge.cluster, judge.cluster.node(node)))
        self._remove = f"totemctl service remove {service.name} --timeout 60"

    def add_while_off(self) -> None:
        self._release(self._remove)
        self._try_while_off(self._service.add_command)

    def edit_while_off(self) -> None:
        name = self._service.name
        self._cluster.install_units({_STAND_IN: DAEMON})
        # An edit that drops a unit of an absent owner is refused for that reason, before the guards matter.
        self._release(f"{self._remove}; totemctl service add {name} --unit {_STAND_IN} --prefer {self._desk}")
        self._try_while_off(f"{self._service.add_command} --replace")

    def import_while_off(self) -> None:
        path = f"/totemd-services/definitions/{self._service.name}"
        self._release(f"totemctl files get {path} >{_SAVED}; {self._remove}")
        with self._off():
            self._judge.command(self._desk, f"totemctl files put {path} <{_SAVED}")
            self._judge.watch(_START_S)

    def remove_while_off(self) -> None:
        with self._off():
            self._judge.command(self._desk, self._remove)
        self._wait_until_unguarded()
        # The first boot still had the guards.
        with self._off():
            pass
        self._judge.watch(3)
        if started := self._service.parts & self._judge.held(self._absent):
            raise Violation("two copies", f"{self._absent} has started {sorted(started)} at boot, as every host would")
        self._judge.command(self._desk, self._service.add_command)

    def _release(self, command: str) -> None:
        """Leave the units as they were before the service had them: enabled, stopped, and free to start."""
        self._judge.command(self._desk, command)
        self._wait_until_unguarded()
        for node in NAMES:
            self._cluster.shell(node, f"rm -f /etc/systemd/system/*.d/zz-totemd-hold.{self._service.name}.conf")
            self._cluster.shell(node, "systemctl daemon-reload")
            self._cluster.node(node).flush()

    def _wait_until_unguarded(self) -> None:
        guards = f"/etc/systemd/system/*.d/zz-totemd-service.conf | grep -v {_STAND_IN}"
        script = f"grep -ls {shlex.quote(f'/{self._service.name}.owner')} {guards}"

        def remaining() -> str:
            return "".join(self._cluster.shell(node, script, check=False) for node in NAMES)

        self._judge.wait("command failed", remaining)

    def _try_while_off(self, command: str) -> None:
        """The command may refuse, if it says how to accept the risk. It must succeed once the host is back."""
        with self._off():
            status, output = self._cluster.node(self._desk).run("sh", "-c", command, timeout_s=90)
            if status and "--acknowledge no-guard:" not in output:
                raise Violation("command failed", f"{self._desk}# {command}: status {status}: {output}")
        if status:
            self._judge.command(self._desk, f"{command} --timeout 60")

    @contextmanager
    def _off(self) -> Iterator[None]:
        with self._judge.excused(self._absent, boots=True):
            with self._power_cut(self._absent):
                self._cluster.wait_for_member(self._desk, others(self._absent))
                self._judge.command(self._desk, "totemctl files wait")
                yield
            self._cluster.node(self._absent).run("timeout", "20", "systemctl", "is-system-running", "--wait")
        self._cluster.wait_for_member(self._absent)
        self._judge.command(self._absent, "totemctl files wait")


EVENTS: dict[str, Callable[[Absence], None]] = {
    method.__name__.replace("_", "-"): method
    for method in (Absence.add_while_off, Absence.edit_while_off, Absence.import_while_off, Absence.remove_while_off)
}
