"""Status text about the failure timeout and the failover time.

The failure timeout is how long it takes to detect a failed node. The failover time is how long it takes until the other
nodes resume without it. The text is printed by `totemd -t`, and by totemctl's `status`, `cluster status` and `cluster
doctor`.
"""

from collections.abc import Iterator
from typing import Final

from totemd.client.records import FailureTimeout
from totemd.naming import listed, say
lazy from totemd.config.model import Configuration
lazy from totemd.totem.detector.timing import failover_s

_SOURCES: Final = {
    "silence": "set by totem.silence",
    "token": "the effective token timeout",
    "managed": "the default in a managed cluster",
    "managed_guest": "the default for a virtual machine in a managed cluster",
}


def configured(configuration: Configuration) -> FailureTimeout:
    """Compute the failure timeout and the failover time from a configuration, without asking a daemon.

    The result assumes that all nodes run this version of totemd with the same failure timeout.
    """
    totem = configuration.totem
    return FailureTimeout(
        seconds=totem.silence_s,
        source=totem.silence_source.value,
        ring_seconds=totem.silence_s or None,
        failover_seconds=round(failover_s(totem, totem.silence_s, len(configuration.nodes)), 3),
        without_lease=(),
    )


def timeout_lines(timeout: FailureTimeout | None) -> Iterator[str]:
    """Yield status lines that say how soon a failed node is detected, and how soon the others resume without it.

    If fast failover is unavailable in this ring, the last line says why.
    """
    if timeout is None:
        return
    own = f"{timeout.seconds:g} s" if timeout.seconds else "off"
    text = f"failure timeout: {own} ({_SOURCES.get(timeout.source, 'source unknown')})"
    if timeout.pending:
        text += "; a change is not in force yet"
        if timeout.ring_seconds is not None:
            text += f", and the ring uses {timeout.ring_seconds:g} s"
    elif timeout.ring_seconds is not None and abs(timeout.ring_seconds - timeout.seconds) >= 0.001:
        text += f"; the ring uses {timeout.ring_seconds:g} s, the longest timeout of any member"
    yield text
    yield f"failover: about {timeout.failover_seconds:.1f} s after a host fails, at once after a daemon crashes"
    if timeout.ring_seconds is None:
        yield (
            say(
                "the ring has no quorum lease (fast failure detection) because {}. Failover therefore waits for the "
                "token and consensus timeouts, and a node that is cut off keeps quorum until they expire. Automatic "
                "quarantine of nodes with bad links is off too",
                _why_no_lease(timeout),
            )
        )


def _why_no_lease(timeout: FailureTimeout) -> str:
    nodes = timeout.without_lease
    if not timeout.seconds:
        return "totem.silence is 0"
    if len(nodes) > 1:
        return say("{} run corosync, or have heartbeats turned off (totem.silence: 0)", listed(nodes))
    if nodes:
        return say("{} runs corosync, or has heartbeats turned off (totem.silence: 0)", listed(nodes))
    return "a member runs corosync, or has heartbeats turned off (totem.silence: 0)"
