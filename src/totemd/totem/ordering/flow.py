"""Flow control: how many packets a node may send at one token visit (protocol/, chapter "Ordering")."""

from typing import Final

from totemd.config.model import TotemParameters

BURST_PACKETS: Final = 44
"""Number of packets sent in one burst: as many Ethernet-sized packets as one system call can send."""

# Members support it if they support the sequencer. WIDE_WINDOW_BYTES reduces the window if packets are large.
WIDE_WINDOW_PACKETS: Final = 4 * BURST_PACKETS
"""The size of totemd's enlarged flow control window, in packets per token rotation.

It replaces a smaller totem.window_size if all members support the enlarged window.
"""

WIDE_WINDOW_BYTES: Final = 1 << 19
"""totemd enlarges the flow control window beyond totem.window_size only up to this many bytes per token rotation.

The value is half the size of a node's receive buffer.
"""


def visit_packets(parameters: TotemParameters, *, wide: bool) -> int:
    """Return how many packets a node may send each time it has the token. This is normally totem.max_messages.

    `wide` means that all members support totemd's higher flow control limits. The result is then the larger of
    totem.max_messages and BURST_PACKETS, the number that fits into one system call (protocol rule [SEQ-22]).
    """
    return max(parameters.max_messages_packets, BURST_PACKETS) if wide else parameters.max_messages_packets


def window_packets(parameters: TotemParameters, *, wide: bool) -> int:
    """Return the flow control window: how many packets all nodes together may send per token rotation.

    `wide` means that all members support totemd's higher limits, so the result may exceed totem.window_size.
    """
    if not wide:
        return parameters.window_size_packets
    fitting = WIDE_WINDOW_BYTES // parameters.netmtu_bytes
    return max(parameters.window_size_packets, min(WIDE_WINDOW_PACKETS, fitting))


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
