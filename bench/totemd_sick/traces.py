"""How promptly messages reached the nodes' recording clients."""

import math
from collections.abc import Mapping

from totemd_lab.judges.quorum import MessageId, Trace


def timely_share(traces: Mapping[int, Trace], begin: float, end: float, deadline_s: float, rate_per_s: float) -> float:
    """The share of the messages offered between `begin` and `end` that reached all these nodes within the deadline.

    A client offers one message at a time. While its daemon refuses that message, the messages that the client would
    have sent count as late too, once they would have missed the deadline. Without any message the share is 0.
    """
    timely, total = 0, 0.0
    for trace in traces.values():
        for message, at in trace.offered.items():
            blocked_until = min(trace.accepted.get(message, math.inf) - deadline_s, end)
            total += max(0.0, blocked_until - max(at, begin)) * rate_per_s
            if begin <= at < end:
                total += 1
                timely += _reached_all(traces, message) - at <= deadline_s
    return timely / total if total else 0.0


def all_delivered_since(traces: Mapping[int, Trace], since: float) -> float | None:
    """When the first message offered after `since` had reached all nodes; None until one from every node has."""
    firsts = [
        min((_reached_all(traces, message) for message, at in trace.offered.items() if at >= since), default=math.inf)
        for trace in traces.values()
    ]
    return min(firsts) if max(firsts) < math.inf else None


def _reached_all(traces: Mapping[int, Trace], message: MessageId) -> float:
    return max(trace.delivered.get(message, math.inf) for trace in traces.values())
