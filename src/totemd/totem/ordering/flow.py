"""Flow control: how many packets a node may send at one token visit (protocol/, chapter "Ordering")."""

from typing import Final

from totemd.config.model import TotemParameters

BURST_PACKETS: Final = 44
"""Number of packets sent in one burst: as many Ethernet-sized packets as one system call can send."""

WIDE_WINDOW_PACKETS: Final = 4 * BURST_PACKETS
"""Replaces the default of totem.window_size if all members support the sequencer."""


def visit_packets(parameters: TotemParameters, *, wide: bool) -> int:
    """Return how many packets a node may send at once. `wide` means that all members support the sequencer."""
    return BURST_PACKETS if wide and not parameters.limits_messages else parameters.max_messages_packets


def window_packets(parameters: TotemParameters, *, wide: bool) -> int:
    """Return how many packets all nodes together may send per token rotation. The congestion window limits bytes."""
    return WIDE_WINDOW_PACKETS if wide and not parameters.limits_window else parameters.window_size_packets


def allowance(
    *, max_messages: int, window_size: int, fcc: int, token_backlog: int, own_backlog: int, own_previous_backlog: int
) -> int:
    """Return how many packets, including retransmissions, this node may send at this token visit."""
    # The nodes share the ring's flow control window in proportion to their backlogs. If a node's share rounds down to
    # zero, the proportional limit is not applied, so that no node starves.
    allowed = min(max_messages, max(0, window_size - fcc))
    total_backlog = token_backlog + own_backlog - own_previous_backlog
    if total_backlog > 0:
        share = window_size * own_previous_backlog // total_backlog
        if share > 0:
            allowed = min(allowed, share)
    return allowed
