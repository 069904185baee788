"""Released names that totemd itself no longer uses. `_moved.MOVED_NAMES` serves them from their former modules."""

from typing import Final

from totemd.wire.epochs import BLOCK, LEGACY_JUMP

# These count wide epochs, the only kind that their releases knew. See totemd.wire.epochs.
EPOCH_BITS: Final = BLOCK.bit_length() - 1
EPOCH_MAX: Final = (1 << 63) // BLOCK - 1
LOST_EPOCHS: Final = LEGACY_JUMP // BLOCK


def first_version(epoch: int) -> int:
    """Return the first version of the wide epoch with the number `epoch`."""
    return epoch * BLOCK
