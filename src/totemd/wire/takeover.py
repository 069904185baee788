"""The file system version that marks a manual takeover by one node of a two-node cluster.

The witness, the cluster's tie-breaker, stores the lowest version that a replica needs in order to continue alone.
`totemctl cluster witness takeover` overwrites the stored version with a marker.

Like any version, the marker consists of an epoch and a counter. Its counter is the maximum, and its epoch is higher
than any that the other node can have used. When totemd-files sees the marker, it continues in the next epoch.
"""

from typing import Final

_COUNTER_MAX: Final = (1 << 36) - 1
_SKIPPED_EPOCHS: Final = 100_000
_FLOOR_MAX: Final = 2**63 - 1


def takeover_floor(floor: int) -> int:
    """Return the file system version that `totemctl cluster witness takeover` stores on the witness server.

    `floor` is the version stored there now. The result is higher than any version that the other node of the two-node
    cluster can have written.
    """
    return min(_FLOOR_MAX, (floor | _COUNTER_MAX) + _SKIPPED_EPOCHS * (_COUNTER_MAX + 1))


def is_takeover(floor: int) -> bool:
    """Return whether `floor`, the file system version stored on the witness, was set by a manual takeover.

    Normally it is the version of a committed write. `totemctl cluster witness takeover` stores a special value instead.
    """
    return floor & _COUNTER_MAX == _COUNTER_MAX
