"""The special file system version that lets one node of a two-node cluster take over from the other.

The witness, the cluster's tie-breaker, stores the lowest version that a replica needs in order to continue alone.
`totemctl cluster witness takeover` replaces that version with a special one.

A version consists of an epoch and a counter. The special one has the maximum counter, and an epoch higher than any that
the absent node can have used. totemd-files recognizes it, and continues in the next epoch.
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
    """Return whether `floor`, the file system version stored on the witness, was set by a manual takeover.

    Normally it is the version of a committed write. `totemctl cluster witness takeover` stores a special value instead.
    """
    return floor & _COUNTER_MAX == _COUNTER_MAX
