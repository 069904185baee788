"""The operations on the nodes' fence devices."""

import os
from collections.abc import Sequence
from itertools import combinations
from typing import Final

from totemd.admin.errors import CommandError
from totemd.admin.given_files import read_given
from totemd.admin.operation import Declaration, NodeName, Timeout, operation
from totemd.admin.replica_setup import device_removal
from totemd.admin.session import Session, find_node
from totemd.documents import encode
from totemd.errors import OperatorError, printable
from totemd.files.reserved import FENCE_SECRETS, SECRET_LABEL
from totemd.files.trust import private_directory
from totemd.ha import definitions
from totemd.ha.core.model.definitions import FenceDevice, Fencing
from totemd.ha.core.model.paths import FENCE_DEVICES, ROOT
from totemd.ha.core.placing.risks import why_unfenced
from totemd.ha.core.ports import Power
from totemd.ha.core.power.fence_devices import SAYS_OFF
from totemd.ha.fencing.agent import SEPARATOR, Agent, agents_in, stored_agents
from totemd.ha.status import DeviceStatus, View
from totemd.host.clock import clock
from totemd.ids import NodeId
from totemd.naming import in_ranges
from totemd.record import record, replace
from totemd.written import decode_text

DESCRIPTION_BYTES_MAX: Final = 16384
DEVICES_MAX: Final = 8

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
    session: Session,
    node: NodeName,
    file: str,
    timeout_s: Timeout = 60.0,
    force: bool = False,
    more_files: tuple[str, ...] = (),
) -> DeviceResult:
    """Check and test the description of each fence device of a node, and store them in place of its former ones."""
    view = _current(session)
    nodeid = find_node(view.nodes, node).nodeid
    # An old node without a connected runner is no obstacle: no service counts on its device (`View.fenceable`).
    if old := sorted(view.too_old.intersection(view.present.values())):
        raise CommandError(f"totemd-services on {view.label(*old)} is too old for fencing: upgrade it first", "invalid")
    agents, data = _described((file, *more_files))
    device = FenceDevice(" and ".join(agent.name for agent in agents), timeout_s)
    device.validate()
    for agent in agents:
        agent.check(timeout_s)
    if not force:
        _test(view, nodeid, agents, clock() + timeout_s, ". Nothing was changed; --force skips this test")
    path = f"{FENCE_SECRETS}/{nodeid}"
    session.store.change(
        [
            *private_directory(FENCE_SECRETS),
            {"do": "put", "path": path, "data": data, "mode": 0o600},
            *definitions.approval(path, data),
            *({"do": "directory", "path": top, "may_exist": True, "mode": 0o755} for top in (ROOT, FENCE_DEVICES)),
            {"do": "put", "path": f"{FENCE_DEVICES}/{nodeid}", "data": encode(device), "mode": 0o644},
        ]
    )
    _warn_about_exposure(session, agents)
    if view.ring.quorum_overlap:
        session.warn(f"no node will be fenced, because {view.ring.quorum_overlap}")
    summary = f"{view.label(nodeid)} is now fenced with {device.agent}."
    if nodeid in view.snapshot.fence_devices:
        summary += " This replaces what it had: for several devices, name all their files in one command."
    if others := sorted({one.nodeid for one in view.nodes} - {nodeid, *view.snapshot.fence_devices}):
        summary += f" Still without a device: {view.label(*others)}."
    if nodeid in view.too_old:
        session.warn(f"{view.label(nodeid)} was last seen with an old release: upgrade it, or it is not fenced")
    return DeviceResult(nodeid, summary)


@operation(Declaration("Test a fence device", "fence test NODE", local=_LOCAL))
def try_device(session: Session, node: NodeName) -> DeviceResult:
    """Ask a node's fence device from this host whether the node is on. Nothing is switched."""
    view = _current(session)
    nodeid = _with_device(view, node)
    deadline = clock() + view.snapshot.fence_devices[nodeid].timeout_s
    agents = stored_agents(session.store, nodeid, deadline)
    _warn_about_exposure(session, agents)
    return DeviceResult(nodeid, _test(view, nodeid, agents, deadline))


@operation(Declaration("Remove a fence device", "fence remove NODE", "Services can lose their fencing.", local=_LOCAL))
def remove_device(session: Session, node: NodeName, force: bool = False) -> DeviceResult:
    """Forget a node's fence device, unless a service relies on it."""
    view = _current(session)
    nodeid = _with_device(view, node)
    relying = in_ranges(name for name in view.snapshot.definitions if view.relies_on_device(name, nodeid))
    if relying and not force:
        raise CommandError(
            f"nothing was changed: the device protects {relying}. First use `totemctl service set` to add --watchdog "
            f"with --fencing auto, or to leave {view.label(nodeid)} out of --allow; --force overrides this",
            "invalid",
        )
    session.store.change(device_removal(nodeid))
    for name, definition in view.snapshot.definitions.items():
        if not view.relies_on_device(name, nodeid):
            continue
        loss = f"{name} has no automatic takeover from {view.label(nodeid)}"
        machine = replace(view.machine(nodeid), has_fence_device=False)
        if definition.fencing == Fencing.POWER:
            session.warn(f"{loss}, because it has --fencing power")
        elif cause := why_unfenced(name, definition, view.units_on(name, nodeid), machine):
            session.warn(f"{loss}, because {printable(cause)}")
    return DeviceResult(nodeid, f"{view.label(nodeid)} has no fence device now.")


def _warn_about_exposure(session: Session, agents: Sequence[Agent]) -> None:
    if not session.store.status()["sealed"]:
        session.warn("the ring is unencrypted, so anyone on the network can read the device's parameters")
    for agent in agents:
        if agent.exposed:
            session.warn(
                f"while it runs, {agent.name} shows the secret of {' and '.join(agent.exposed)} to all local users "
                "in the process list, unless /proc is mounted with hidepid"
            )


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


def _described(files: Sequence[str]) -> tuple[list[Agent], bytes]:
    """Return the devices in `files`, and their description as it is stored."""
    agents = []
    texts = []
    for file in files:
        texts.append(_read(file))
        agents += agents_in(file, texts[-1])
    data = SECRET_LABEL + f"\n{SEPARATOR}\n".join(texts).encode()
    if len(agents) > DEVICES_MAX or len(data) > definitions.BYTES_MAX:
        limits = f"{DEVICES_MAX} fence devices, described in {definitions.BYTES_MAX} bytes"
        raise CommandError(f"a node can have at most {limits}", "invalid")
    if any(first.is_same_device(second) for first, second in combinations(agents, 2)):
        raise CommandError("two descriptions are the same: each must name its own device or outlet", "invalid")
    return agents, data


def _test(view: View, nodeid: NodeId, agents: Sequence[Agent], deadline: float, advice: str = "") -> str:
    """Return what each device says about its node. Raise CommandError if one fails or is wrong."""
    sentences = []
    for number, agent in enumerate(agents, 1):
        power, error = agent.call("status", deadline)
        if error and nodeid == view.ring.nodeid:
            error += "; many hosts cannot reach their own management board, so try this on another node"
        if error or (power is Power.OFF and nodeid in view.members):
            device = f"fence device {number}" if len(agents) > 1 else "the fence device"
            raise CommandError(f"{device} of {view.label(nodeid)} fails its test: {error or SAYS_OFF}{advice}")
        sentences.append(f"{agent.name} says that {view.label(nodeid)} is {power.value}.")
    return " ".join(sentences)
