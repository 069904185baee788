"""Flow control: how many packets a node may send at one token visit (protocol/, chapter "Ordering")."""

from typing import Final

from totemd.config.model import TotemParameters

BURST_PACKETS: Final = 44
"""Number of packets of the usual size that fit into one system call, and so are sent as one burst."""

WIDE_WINDOW_PACKETS: Final = 4 * BURST_PACKETS
"""The enlarged flow control window, in packets per token rotation, if all members support totemd's token lending.
WIDE_WINDOW_BYTES lowers it for large packets.
"""

WIDE_WINDOW_BYTES: Final = 1 << 19
"""The limit of the enlarged flow control window, in bytes per token rotation: half of each receiver's buffer."""


def visit_packets(parameters: TotemParameters, *, wide: bool) -> int:
    """Return the maximum packets per token visit. `wide` raises it if all members support token lending ([DIR-22])."""
    return max(parameters.max_messages_packets, BURST_PACKETS) if wide else parameters.max_messages_packets


def window_packets(parameters: TotemParameters, *, wide: bool) -> int:
    """Return the maximum packets that all nodes together send in one rotation."""
    if not wide:
        return parameters.window_size_packets
    fitting = WIDE_WINDOW_BYTES // parameters.netmtu_bytes
    return max(parameters.window_size_packets, min(WIDE_WINDOW_PACKETS, fitting))


def allowance(
    *, max_messages: int, window_size: int, fcc: int, token_backlog: int, own_backlog: int, own_previous_backlog: int
) -> int:
    """Return how many packets, including retransmissions, may be sent at this visit.

    The window applies to the whole ring per rotation, and is shared in proportion to the backlogs. A share that rounds
    down to zero is ignored, so that no node starves.
    """
    allowed = min(max_messages, max(0, window_size - fcc))
    total_backlog = token_backlog + own_backlog - own_previous_backlog
    if total_backlog > 0:
        share = window_size * own_previous_backlog // total_backlog
        if share > 0:
            allowed = min(allowed, share)
    return allowed
