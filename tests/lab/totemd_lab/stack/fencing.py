"""Failover of one pacemaker resource on three nodes with watchdog fencing (diskless sbd), and its safety margin.

All times are wall-clock times, the clock that the resource agent and the watchdog file's timestamp share.
"""

import shlex
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass

from totemd_lab import faults
from totemd_lab.beside import wait_ready
from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import NamespaceCluster, NamespaceNode
from totemd_lab.places import LabError, run
from totemd_lab.stack import sbd
from totemd_lab.stack.pacemaker import Pacemaker
from totemd_lab.waiting import wait_until

STONITH_WATCHDOG_TIMEOUT_S = 2 * sbd.WATCHDOG_TIMEOUT_S
"""What pacemaker's documentation recommends."""

SETTLE_S = 3.0
"""sbd reads the CIB every 2.5 s, and fences a node without quorum only after it has seen it with quorum."""

AGENT = """\
#!/bin/sh
record() {{ echo "$1 $(date +%s.%N)" >>{events}; }}
case $1 in
start) record started; touch /run/resource ;;
stop) [ ! -e /run/resource ] || {{ record stopping; sleep {stop_s}; rm /run/resource; record stopped; }} ;;
monitor) [ -e /run/resource ] || exit 7 ;;
meta-data) echo '<resource-agent name="Recorder"><version>1.1</version><parameters/><actions/></resource-agent>' ;;
*) exit 3 ;;
esac
"""

INSTALL_AGENT = """\
mount -t tmpfs lab /usr/lib/ocf/resource.d
install -D /dev/stdin /usr/lib/ocf/resource.d/lab/Recorder
"""

RESOURCE = """\
<configuration>
<resources><primitive id="service" class="ocf" provider="lab" type="Recorder">
<operations><op id="stop" name="stop" interval="0" timeout="300s"/></operations></primitive></resources>
<constraints><rsc_location id="preferred" rsc="service" node="{node}" score="100"/></constraints>
</configuration>"""

OWN_PROCESSES = ("unshare", "--pid", "--uts", "--mount-proc", "--kill-child")
"""Killing this command ends all processes under it at once, and pacemaker cannot signal another node's sbd."""


@dataclass(frozen=True)
class Fault:
    """What happens to the node that runs the resource."""

    crash: bool = False
    """kill -9 of the membership daemon; otherwise the node loses its network."""
    on_dc: bool = False
    """Whether that node is pacemaker's designated controller."""
    stop_s: int = 0
    """How long the resource takes to stop."""


@dataclass(frozen=True)
class Failover:
    """What was observed, in seconds after the fault. None: it did not happen."""

    stopped_s: float | None
    """The resource finished stopping on the old node."""
    reset_s: float | None
    """The old node's watchdog expired."""
    started_s: float
    """The resource started on another node."""

    @property
    def margin_s(self) -> float:
        """The time for which the resource ran nowhere. Negative: it ran on two nodes for that long."""
        return self.started_s - min(end for end in (self.stopped_s, self.reset_s) if end is not None)


def ring_settings(token_ms: int | None, silence_ms: int | None) -> RingSettings:
    """A knet ring with these timeouts; None leaves the key out."""
    totem = {} if silence_ms is None else {"silence": str(silence_ms)}
    return RingSettings(transport="knet", token_ms=token_ms, totem=totem)


def measure_failover(lab: NamespaceCluster, fault: Fault) -> Failover:
    """Start the lab's nodes with sbd and pacemaker, place the resource, inject the fault and watch the failover.

    Raises LabError if the cluster does not form, a healthy node is reset, or the resource does not move.
    """
    sbd.unpack()
    lab.start()
    wait_ready(lab)
    with ExitStack() as stack:
        hosts = [stack.enter_context(closing(_Host(lab, node, fault.stop_s))) for node in lab.nodes]
        victim = _place_resource(hosts, on_dc=fault.on_dc)
        survivors = [host for host in hosts if host is not victim]
        if fault.crash:
            # The signal acts at once, but waiting for the exit can take seconds on a busy machine.
            fault_at = time.time()
            victim.node.kill()
        else:
            lab.hold(faults.firewalled(victim.node))
            fault_at = time.time()

        def finished() -> bool:
            for host in hosts:
                host.reset_if_expired()
            if any(host.reset_at is not None for host in survivors):
                raise LabError(f"a healthy node was reset by its watchdog\n{_describe(hosts)}")
            return victim.reset_at is not None and any("started" in host.events() for host in survivors)

        if not wait_until(finished, 30, 0.02):
            raise LabError(f"the old node was not reset, or the resource did not move\n{_describe(hosts)}")
        assert victim.reset_at is not None
        stopped_at = victim.events().get("stopped")
        started_at = min(events["started"] for host in survivors if "started" in (events := host.events()))
        stopped_s = None if stopped_at is None else stopped_at - fault_at
        return Failover(stopped_s, victim.reset_at - fault_at, started_at - fault_at)


class _Host:
    """sbd, pacemaker, the resource agent and the watchdog of one node."""

    def __init__(self, lab: NamespaceCluster, node: NamespaceNode, stop_s: int) -> None:
        self._lab, self.node = lab, node
        self.reset_at: float | None = None
        self._events = node.directory / "resource.log"
        self._events.touch()
        self.watchdog = sbd.Watchdog(node.directory / "watchdog")
        agent = AGENT.format(events=shlex.quote(str(self._events)), stop_s=stop_s)
        run(node.place, ["sh", "-ec", INSTALL_AGENT], text_in=agent)
        run(node.place, ["mount", "-t", "overlay", "lab", "-o", f"lowerdir={sbd.UNPACKED}:/usr/sbin", "/usr/sbin"])
        prepare = f'hostname {node.name}; mount -o remount,bind,ro /proc; exec "$@"'
        # The shell stays as the namespace's first process: the node lives on if pacemakerd exits.
        services = f'{shlex.join(sbd.watch_command(self.watchdog.path))}; "$@" & sleep infinity'
        self.pacemaker = Pacemaker(
            node,
            options={"stonith-watchdog-timeout": f"{STONITH_WATCHDOG_TIMEOUT_S}s"},
            environment=sbd.ENVIRONMENT,
            prefix=[*OWN_PROCESSES, "sh", "-ec", prepare, "prepare", *sbd.NO_REBOOT, "sh", "-ec", services, "services"],
        )

    def events(self) -> dict[str, float]:
        """When the resource first "started", began "stopping" and "stopped" here."""
        lines = reversed(self._events.read_text().splitlines())
        return {event: float(at) for event, at in map(str.split, lines)}

    def reset_if_expired(self) -> None:
        """Act as the watchdog hardware."""
        if self.reset_at is None and self.watchdog.expired():
            self.reset_at = time.time()
            self.close()
            # A host that is reset sends no last will.
            self._lab.hold(faults.firewalled(self.node))
            self.node.kill()

    def close(self) -> None:
        """Kill sbd, pacemaker and the resource. Idempotent."""
        self.pacemaker.close()


def _place_resource(hosts: list[_Host], *, on_dc: bool) -> _Host:
    """Wait for the cluster, start the resource on the DC or on another node, and return that node."""
    names = [host.node.name for host in hosts]
    pacemaker = hosts[0].pacemaker
    if not wait_until(lambda: pacemaker.online() == names, 40, 1.0):
        raise LabError(f"pacemaker did not form a cluster\n{_describe(hosts)}")
    dc = pacemaker.dc()
    chosen = next(host for host in hosts if (host.node.name == dc) == on_dc)
    resource = RESOURCE.format(node=chosen.node.name)
    output = pacemaker.command("cibadmin", "--modify", "--scope=configuration", f"--xml-text={resource}")
    if not wait_until(lambda: "started" in chosen.events(), 20):
        raise LabError(f"the resource did not start: {output}\n{_describe(hosts)}")
    time.sleep(SETTLE_S)
    if pacemaker.dc() != dc or any(host.watchdog.feeds == 0 or host.watchdog.expired() for host in hosts):
        raise LabError(f"the cluster is not stable before the fault\n{_describe(hosts)}")
    return chosen


def _describe(hosts: list[_Host]) -> str:
    return "\n".join(
        f"{host.node!r}: {host.events()}, reset at {host.reset_at}\n{host.pacemaker.log.read_text()[-2000:]}"
        for host in hosts
    )
