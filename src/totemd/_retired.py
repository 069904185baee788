"""Released names that totemd itself no longer uses. `_moved.MOVED_NAMES` serves them from their former modules."""

from struct import unpack
from typing import Final

from totemd.client.protocol import TOTEMD
from totemd.durations import Duration
from totemd.totem.api import MembershipKind
from totemd.wire.epochs import BLOCK, LEGACY_JUMP

# These count wide epochs, the only kind that their releases knew. See totemd.wire.epochs.
EPOCH_BITS: Final = BLOCK.bit_length() - 1
EPOCH_MAX: Final = (1 << 63) // BLOCK - 1
LOST_EPOCHS: Final = LEGACY_JUMP // BLOCK

DEFAULT_SOCKET: Final = TOTEMD.socket
SOCKET_VARIABLE: Final = TOTEMD.variable
NOT_HEARD: Final = 0xFFFF
REGULAR: Final = MembershipKind.REGULAR


def time_up_to(most_s: int, least_s: float = 0) -> Duration:
    """Return an argparse converter for a duration."""
    return Duration(most_s, least_s)


def first_version(epoch: int) -> int:
    """Return the first version of the wide epoch with the number `epoch`."""
    return epoch * BLOCK


def unpack_plain_token(data: bytes) -> tuple[int, ...]:
    """Decode a token without retransmit requests into a tuple of its fields, in wire order."""
    return unpack("<5xIIIIIIIQIIii", data)
