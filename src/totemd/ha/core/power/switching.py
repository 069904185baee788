"""Decides which answers of fence agents prove that a host is off (OWN-29)."""

from collections.abc import Mapping, Sequence
from typing import Final

from totemd.ha.core.model.definitions import FenceDevice
from totemd.ha.core.ports import Power
from totemd.ids import NodeId

_SWITCHES_NOTHING: Final = {
    "fence_aws_vpc_net": "confirms that the host's network is blocked",
    "fence_compute": "marks the host as down in OpenStack",
    "fence_crosslink": "takes an unanswered ping for a host that is off",
    "fence_dummy": "writes a file",
    "fence_evacuate": "tells OpenStack to restart the host's instances elsewhere",
    "fence_sbd": "leaves a message on a disk, which the host may never read",
}
"""What these agents do instead. Unlike with fence_scsi or fence_kdump, their meta-data need not reveal it."""


def why_no_switch(agent: str) -> str:
    """Return why an agent's "off" proves nothing, or "" if it is not known for that."""
    if agent not in _SWITCHES_NOTHING:
        return ""
    return f"{agent} does not switch power: it only {_SWITCHES_NOTHING[agent]}"


def with_switches(devices: Mapping[NodeId, FenceDevice]) -> set[NodeId]:
    """Return the nodes whose stored device counts."""
    return {nodeid for nodeid, device in devices.items() if not why_no_switch(device.agent)}


def joint_answer(action: str, answers: Sequence[Power]) -> Power:
    """Return what a node's devices confirm together, given the answer of each."""
    assert answers
    # An outlet that is off under a running host may be the wrong one, and would confirm without any effect.
    if action == "status" and Power.OFF in answers:
        return Power.OFF
    is_unanimous = len(set(answers)) == 1
    return answers[0] if is_unanimous else Power.UNKNOWN
