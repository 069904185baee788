"""Injects the incidents. A fault lasts until the stage is closed, and raises LabError if it did not take effect."""

import os
import re
import shutil
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from totemd_incidents.plan import Incident
from totemd_incidents.stage import HOST_FAULTS, Stage, require
from totemd_lab import proc
from totemd_lab.configuration import write_key
from totemd_lab.faults import Filter, address_stolen, impaired, in_switch, kill_without_notice, port_rejected, silenced
from totemd_lab.namespaces import TotemdNode
from totemd_lab.namespaces.managed import KEYFILE
from totemd_lab.network.relay import Impairment
from totemd_lab.places import PYTHON, LabError, Namespace, run


def inject(stage: Stage, incident: Incident) -> None:
    """Start the incident. For a healed one, return when the node has rejoined."""
    node = stage.nodes[incident.nodes[0] if incident.nodes else stage.plan.observer]
    if not any(group(stage, incident, node) for group in (_cable, _packet_filter, _daemon, _service, _latent, _healed)):
        raise ValueError(f"unknown kind of incident: {incident.kind}")


def _cable(stage: Stage, incident: Incident, node: TotemdNode) -> bool:
    impairment = {
        "loss": Impairment(loss_percent=incident.value),
        "delay": Impairment(delay_s=incident.value / 1000),
        "flapping": Impairment(down_s=stage.plan.silence_ms / 1000 + 1, up_s=incident.value / 1000),
        "mtu": Impairment(mtu_bytes=incident.value),
    }.get(incident.kind)
    if impairment:
        stage.cleanup.enter_context(impaired(stage.lab, node, impairment))
    return impairment is not None


def _packet_filter(stage: Stage, incident: Incident, node: TotemdNode) -> bool:
    hold, address, port = stage.cleanup.enter_context, node.address, stage.lab.settings.port

    def switch_rules(rules: str) -> None:
        hold(_effective(in_switch(stage.lab, rules)))

    match incident.kind:
        case "stolen":
            hold(address_stolen(stage.lab, node))
        case "reject":
            hold(_effective(port_rejected(node, port)))
        case "firewalled":
            hold(_effective(Filter([node.place], input="iifname eth0 meta l4proto udp counter drop")))
        case "one_way":
            switch_rules(f"ip saddr {address} oifname p{incident.nodes[1]} counter drop")
        case "multicast":
            switch_rules("ip daddr 224.0.0.0/4 counter drop")
        case "split":
            far = "{" + ", ".join(f"p{nodeid}" for nodeid in incident.nodes) + "}"
            switch_rules(f"iifname {far} oifname != {far} counter drop; iifname != {far} oifname {far} counter drop")
        case "qnetd":
            switch_rules(f"ip daddr {stage.qnetd_address} counter drop; ip saddr {stage.qnetd_address} counter drop")
        case "nat":
            outside = stage.lab.settings.network.format(150 + node.nodeid)
            node.stop()
            # The node answers ARP for the translated address, as the NAT router would.
            run(node.place, ["ip", "address", "add", f"{outside}/32", "dev", "lo"])
            outbound = f"ip saddr {address} counter ip saddr set {outside}"
            # The address in the nodelist is now a private one, which the peers cannot reach.
            switch_rules(f"{outbound}; ip daddr {address} drop; ip daddr {outside} ip daddr set {address}")
            _start(node)
        case _:
            return False
    return True


def _daemon(stage: Stage, incident: Incident, node: TotemdNode) -> bool:
    lab, hold = stage.lab, stage.cleanup.enter_context
    match incident.kind:
        case "crash":
            node.kill()
        case "silent_crash":
            kill_without_notice(node)
        case "power_off" | "reboot":
            if incident.kind == "reboot":
                _shut_down(stage, node)
            hold(silenced(lab, [node]))
            node.kill()
            stage.kill(node.nodeid, "store", "qdevice")
        case "freeze":
            node.pause()
        case "overload":
            hold(_stalling(node, incident.value / 1000))
        case "clone":
            _clone(stage, node, lab.settings.network.format(100 + node.nodeid))
        case "twin":
            _clone(stage, node, node.address)
        case "no_secauth":
            restart_with(node, r" *secauth: on\n *keyfile: .*\n", "")
        case "wrong_key":
            restart_with(node, r"keyfile: .*", f"keyfile: {write_key(stage.directory / 'other-key')}")
        case _:
            return False
    return True


def _service(stage: Stage, incident: Incident, node: TotemdNode) -> bool:
    match incident.kind:
        case "stores_dead":
            for nodeid in incident.nodes:
                stage.kill(nodeid, "store")
        case "qdevice":
            _stop(stage, node, "qdevice")
        case "slow_disk":
            _add_host_fault(node, delay_s=incident.value)
            require(lambda: _host_faults(node)[2] > 0, "a disk write is delayed")
        case "clock":
            _add_host_fault(node, offset_s=incident.value)
            shown = float(run(node.place, [PYTHON, "-S", "-c", "import time; print(time.time())"]).stdout)
            if abs(shown - time.time() - incident.value) > abs(incident.value) / 2:
                raise LabError("the clock did not jump")
        case _:
            return False
    return True


def _latent(stage: Stage, incident: Incident, node: TotemdNode) -> bool:
    match incident.kind:
        case "broken_file":
            node.conf.write_text(node.conf.read_text().rpartition("nodelist")[0] + "nodelist {\n")
        case "changed_key":
            # The nodes share one key file, so this node gets its own first.
            own = shutil.copy(stage.directory / "key", node.directory)
            restart_with(node, r"keyfile: .*", f"keyfile: {own}")
            stage.lab.wait_formed()
            write_key(Path(own))
        case "lost_identity":
            (node.state / "identity").unlink()
        case "lost_replica":
            (node.store_state / "files.sqlite").unlink()
        case _:
            return False
    return True


def _healed(stage: Stage, incident: Incident, node: TotemdNode) -> bool:
    lab = stage.lab
    others = [other for other in lab.nodes if other is not node]
    match incident.kind:
        case "healed_crash":
            node.kill()
            lab.wait_formed(others)
        case "healed_cut" | "healed_reboot":
            if incident.kind == "healed_reboot":
                _shut_down(stage, node)
            with silenced(lab, [node]):
                lab.wait_formed(others)
                time.sleep(2.0)
        case _:
            return False
    if not node.running():
        stage.boot(node.nodeid)
    lab.wait_formed()
    rejoined = time.monotonic()

    def is_healthy() -> bool:
        return any(
            each.get("verdict") == "ok" and each["began"] > rejoined for each in stage.records(stage.plan.observer)
        )

    require(is_healthy, "the cluster is healthy after the earlier incident")
    return True


@contextmanager
def _effective(rules: Filter) -> Iterator[None]:
    """Install a filter. On exit, check that it has matched packets."""
    with rules:
        yield
        if not any(rules.matched()):
            raise LabError(f"no packet matched {rules.chains}")


@contextmanager
def _stalling(node: TotemdNode, stall_s: float) -> Iterator[None]:
    """Suspend the daemon and its crash notifier repeatedly, as an overloaded hypervisor does.

    Real CPU load would also hit the other nodes on this host.
    """
    pids = [node.pid, *proc.children(node.pid)]
    ended = threading.Event()

    def stall() -> None:
        while not ended.is_set():
            for number, duration_s in ((signal.SIGSTOP, stall_s), (signal.SIGCONT, 0.3)):
                for pid in pids:
                    with suppress(ProcessLookupError):
                        os.kill(pid, number)
                ended.wait(duration_s)

    thread = threading.Thread(target=stall)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def _clone(stage: Stage, node: TotemdNode, address: str) -> None:
    place = stage.cleanup.enter_context(closing(Namespace()))
    stage.lab.bridge.attach(place, f"{address}/{stage.lab.settings.prefix_length}")
    clone = TotemdNode(replace(node.member, address=address), place, stage.directory / f"clone{node.nodeid}")
    stage.cleanup.callback(clone.close)
    shutil.copytree(node.state, clone.state, dirs_exist_ok=True)
    clone.conf.write_text(node.conf.read_text().replace(f"{node.address}\n", f"{address}\n"))
    if stage.plan.ring == "managed":
        shutil.copy(f"/proc/{node.pid}/root{KEYFILE}", f"/proc/{place.pid}/root{KEYFILE}")
    _start(clone)


def restart_with(node: TotemdNode, pattern: str, replacement: str) -> None:
    """Restart the daemon with an edited configuration file."""
    text, count = re.subn(pattern, replacement, node.conf.read_text())
    assert count == 1, pattern
    node.stop()
    node.conf.write_text(text)
    _start(node)


def _start(node: TotemdNode) -> None:
    node.start()
    require(node.socket.exists, f"the daemon in {node.directory} has started")


def _stop(stage: Stage, node: TotemdNode, service: str) -> None:
    if process := stage.services[node.nodeid].get(service):
        process.signal(signal.SIGTERM)
        process.wait(20.0)


def _shut_down(stage: Stage, node: TotemdNode) -> None:
    _stop(stage, node, "store")
    _stop(stage, node, "qdevice")
    node.stop()


def _host_faults(node: TotemdNode) -> tuple[int, ...]:
    return HOST_FAULTS.unpack((node.directory / "host_faults").read_bytes())


def _add_host_fault(node: TotemdNode, *, offset_s: int = 0, delay_s: int = 0) -> None:
    old_offset_s, old_delay_s, delayed = _host_faults(node)
    # The node's processes have mapped the file, so it must not be truncated.
    with (node.directory / "host_faults").open("r+b") as file:
        file.write(HOST_FAULTS.pack(old_offset_s + offset_s, old_delay_s + delay_s, delayed))
