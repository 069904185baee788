"""Encodes `totemctl cluster witness takeover` as a special version number of the shared files.

The witness stores the oldest version with which a replica may continue alone, called the floor. A version consists of
an epoch and a counter. A takeover raises the floor above all epochs that the absent node can have used, and sets the
counter to its maximum. The file store recognizes such a floor, and continues in the next epoch.
"""

from typing import Final

_COUNTER_MAX: Final = (1 << 36) - 1
_SKIPPED_EPOCHS: Final = 100_000
_FLOOR_MAX: Final = 2**63 - 1


def takeover_floor(floor: int) -> int:
    """Return a version number for the shared files that is higher than any that the absent node can have written.

    `totemctl cluster witness takeover` stores this number on the witness server, in place of the version `floor`.
    """
    return min(_FLOOR_MAX, (floor | _COUNTER_MAX) + _SKIPPED_EPOCHS * (_COUNTER_MAX + 1))


def is_takeover(floor: int) -> bool:
    """Return whether `floor`, the version of the shared files that the witness has recorded, marks a takeover.

    `totemctl cluster witness takeover` records a special value instead of the version of a committed write.
    """
    return floor & _COUNTER_MAX == _COUNTER_MAX
