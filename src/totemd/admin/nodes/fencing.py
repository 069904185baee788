"""The operations on the nodes' fence devices."""

import os
from typing import Final

from totemd.admin.errors import CommandError
from totemd.admin.given_files import read_given
from totemd.admin.operation import Declaration, NodeName, Timeout, operation
from totemd.admin.replica_setup import device_removal
from totemd.admin.session import Session, find_node
from totemd.errors import OperatorError
from totemd.files.reserved import FENCE_SECRETS, SECRET_LABEL
from totemd.ha import definitions
from totemd.ha.core.documents import encode
from totemd.ha.core.fence_devices import SAYS_OFF
from totemd.ha.core.model import FENCE_DEVICES, FENCEABLE, ROOT, FenceDevice
from totemd.ha.core.ports import Power
from totemd.ha.fencing.agent import Agent
from totemd.ha.status import DeviceStatus, View, about_unfenced
from totemd.ha.trust import private_directory
from totemd.host.clock import clock
from totemd.ids import NodeId
from totemd.record import record
from totemd.written import decode_text

DESCRIPTION_BYTES_MAX: Final = 16384

_LOCAL: Final = "The agent runs as root, and its parameters are secret."


@record
class FenceDevices:
    """All fence devices, with the results of the nodes' regular tests."""

    devices: tuple[DeviceStatus, ...]

    def __str__(self) -> str:
        lines = []
        for one in self.devices:
            state = f"broken on {one.problem}" if one.problem else "works" if one.tested else "no regular test yet"
            lines.append(f"{one.name}: {one.agent}, timeout {one.timeout_s:g} s, {state}")
        return "\n".join(lines) or "No node has a fence device. See `totemctl fence set --help`."


@record
class DeviceResult:
    """The result of an operation on one node's fence device."""

    nodeid: NodeId
    summary: str

    def __str__(self) -> str:
        return self.summary


@operation(
    Declaration(
        "List the fence devices", "fence list", local="The API has them in the state of the services.", needs_id=False
    )
)
def list_devices(session: Session) -> FenceDevices:
    """Show each node's fence agent, and whether the other nodes can use it."""
    return FenceDevices(session.services.view().fence_devices())


@operation(Declaration("Set a fence device", "fence set NODE FILE", "The node can then be powered off.", local=_LOCAL))
def set_device(
    session: Session, node: NodeName, file: str, timeout_s: Timeout = 60.0, force: bool = False
) -> DeviceResult:
    """Check and test the description of a node's fence device, and store it."""
    view = _current(session)
    nodeid, text = find_node(view.nodes, node).nodeid, _read(file)
    # An old node without a connected runner is no obstacle: no service counts on its device (`View.fenceable`).
    if old := sorted(view.too_old.intersection(view.present.values())):
        raise CommandError(f"totemd-services on {view.label(*old)} is too old for fencing: upgrade it first", "invalid")
    agent = Agent(file, text)
    device = FenceDevice(agent.name, timeout_s)
    device.validate()
    agent.check(timeout_s)
    if not force:
        _test(view, nodeid, agent, timeout_s, ". Nothing was changed; --force skips this test")
    path, data = f"{FENCE_SECRETS}/{nodeid}", SECRET_LABEL + text.encode()
    session.store.change(
        [
            *private_directory(FENCE_SECRETS),
            {"do": "put", "path": path, "data": data, "mode": 0o600},
            *definitions.approval(path, data),
            *({"do": "directory", "path": top, "may_exist": True} for top in (ROOT, FENCE_DEVICES)),
            {"do": "put", "path": f"{FENCE_DEVICES}/{nodeid}", "data": encode(device), "mode": 0o644},
        ]
    )
    session.services.account_for_fence_devices()
    if view.ring.quorum_overlap:
        session.warn(f"no node will be fenced, because {view.ring.quorum_overlap}")
    summary = f"{view.label(nodeid)} is now fenced with {agent.name}."
    if others := sorted({one.nodeid for one in view.nodes} - {nodeid, *view.snapshot.fence_devices}):
        summary += f" Still without a device: {view.label(*others)}."
        reports = (one for other in others for one in view.snapshot.fitness.get(other, {}).values())
        exposed = {
            one.name
            for one in reports
            for risk in one.warnings
            if risk.id.startswith(FENCEABLE) and risk.text in one.warning
        }
        if names := ", ".join(sorted(exposed.intersection(view.names))):
            session.warn(f"from a node without a device, these services no longer fail over automatically: {names}")
    if nodeid in view.too_old:
        session.warn(f"{view.label(nodeid)} was last seen with an old release: upgrade it, or it is not fenced")
    elif nodeid not in {*view.present.values(), *view.snapshot.reports, *view.members}:
        session.warn(f"{view.label(nodeid)} is down. If it has release 0.3.0 or older, upgrade it, or it is not fenced")
    return DeviceResult(nodeid, summary)


@operation(Declaration("Test a fence device", "fence test NODE", local=_LOCAL))
def try_device(session: Session, node: NodeName) -> DeviceResult:
    """Ask a node's fence device from this host whether the node is on. Nothing is switched."""
    view = _current(session)
    nodeid = _with_device(view, node)
    path = f"{FENCE_SECRETS}/{nodeid}"
    agent = Agent(path, definitions.read_from(session.store, path, check=definitions.check_author))
    power = _test(view, nodeid, agent, view.snapshot.fence_devices[nodeid].timeout_s)
    return DeviceResult(nodeid, f"{agent.name} says that {view.label(nodeid)} is {power.value}.")


@operation(Declaration("Remove a fence device", "fence remove NODE", "Services can lose their fencing.", local=_LOCAL))
def remove_device(session: Session, node: NodeName, force: bool = False) -> DeviceResult:
    """Forget a node's fence device, unless a service relies on it."""
    view = _current(session)
    nodeid = _with_device(view, node)
    relying = ", ".join(name for name in view.snapshot.definitions if view.relies_on_device(name, nodeid))
    if relying and not force:
        raise CommandError(
            f"nothing was changed: the device protects {relying}. First use `totemctl service set` to add --watchdog, "
            f"or to leave {view.label(nodeid)} out of --allow; --force overrides this",
            "invalid",
        )
    session.services.account_for_fence_devices(without=nodeid)
    session.store.change(device_removal(nodeid))
    for name, definition in view.snapshot.definitions.items():
        if definition.needs_fence_device and view.relies_on_device(name, nodeid):
            session.warn(f"{name} has no automatic takeover from {view.label(nodeid)}, because {about_unfenced(name)}")
    return DeviceResult(nodeid, f"{view.label(nodeid)} has no fence device now.")


def _current(session: Session) -> View:
    if os.geteuid():
        raise CommandError("only root may use fence devices: use sudo", "access")
    session.store.barrier()
    return session.services.view()


def _with_device(view: View, node: str) -> NodeId:
    # A removed node has only its id.
    nodeid = int(node) if node in map(str, view.snapshot.fence_devices) else find_node(view.nodes, node).nodeid
    if nodeid not in view.snapshot.fence_devices:
        raise CommandError(f"{view.label(nodeid)} has no fence device: see `totemctl fence set --help`", "not_exist")
    return nodeid


def _read(file: str) -> str:
    data = read_given(file, DESCRIPTION_BYTES_MAX)
    try:
        return decode_text(data, file)
    except OperatorError as error:
        raise CommandError(str(error), "invalid") from None


def _test(view: View, nodeid: NodeId, agent: Agent, timeout_s: float, advice: str = "") -> Power:
    power, error = agent.call("status", clock() + timeout_s)
    if error and nodeid == view.ring.nodeid:
        error += "; many hosts cannot reach their own management board, so try this on another node"
    if error or (power is Power.OFF and nodeid in view.members):
        raise CommandError(f"the fence device of {view.label(nodeid)} fails its test: {error or SAYS_OFF}{advice}")
    return power
