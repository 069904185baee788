"""The extra time that the checkers allow because a schedule makes something scarce. Without scarcity there is none."""

from math import inf
from typing import Final

from simulator.scarcity.cpu import BYTE_S, PERIOD_S, RECEIVE_S, SEND_S, SHARE_MIN, WAKE_S
from simulator.scarcity.ports import FRAME_MAX
from simulator.schedules.schedule import Schedule
from totemd.ids import NodeId

_PAYLOAD_PER_PACKET: Final = 1000
"""A low estimate, which leaves room for headers and for ports that are not fully used."""
_SAFE_HOPS: Final = 4


def slow_port_periods(schedule: Schedule) -> list[tuple[NodeId, float, float]]:
    """Return the periods in which a node's port had a speed limit, as (node id, start, end)."""
    periods = []
    ends: dict[NodeId, float] = {}
    for action in reversed(schedule.actions):
        if action.verb == "port":
            if any(map(float, action.arguments[:2])):
                periods.append((action.node, action.at_s, ends.get(action.node, schedule.calm_s)))
            ends[action.node] = action.at_s
    return periods


def scarce_delivery_s(schedule: Schedule) -> float:
    """Return how long the slowest member may need for all bulk and the largest other message, which may be queued."""
    megabits, share, bulk, largest = inf, inf, 0.0, 0.0
    for action in schedule.actions:
        if action.verb == "port":
            megabits = min(megabits, *(float(word) or inf for word in action.arguments[:2]))
        elif action.verb in ("cpu", "budget"):
            share = min(share, (float(action.arguments[0]) or inf) if action.verb == "cpu" else SHARE_MIN)
        elif action.verb == "stream" and not float(action.arguments[2]):
            bulk += float(action.arguments[0]) * float(action.arguments[1])
        elif action.verb in ("send", "burst"):
            largest = max(largest, float(action.arguments[0]) * float(action.arguments[1]))
    copies = schedule.nodes - 1
    wire_s = copies * FRAME_MAX * 8 / (megabits * 1e6)
    cpu_s = (WAKE_S + RECEIVE_S + copies * (SEND_S + FRAME_MAX * BYTE_S)) / share
    throttled_s = _SAFE_HOPS * PERIOD_S if share < 1 else 0.0
    return (bulk + largest) / _PAYLOAD_PER_PACKET * (wire_s + cpu_s) + throttled_s
