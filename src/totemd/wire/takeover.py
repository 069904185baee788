"""The marker that records a manual takeover by one node of a two-node cluster.

The witness, the cluster's tie-breaker, stores a minimum version of the replicated files. A node with older files may
not continue alone. `totemctl cluster witness takeover` overrides this rule by replacing the minimum with a marker.

Like any version, the marker consists of an epoch and a counter. The counter has its maximum value, which identifies the
marker. The epoch jumps far ahead, so that the other node's files count as out of date. totemd-files on the surviving
node continues in the epoch after the marker's.
"""

from typing import Final

_COUNTER_MAX: Final = (1 << 36) - 1
_SKIPPED_EPOCHS: Final = 100_000
_FLOOR_MAX: Final = 2**63 - 1


def takeover_floor(floor: int) -> int:
    """Return the new minimum file version to store on the witness when one node takes over by force.

    The witness, a two-node cluster's tie-breaker, treats replicated files below the minimum version as out of date.
    `floor` is the current minimum. The result skips so many versions that the other node cannot have reached it.
    """
    return min(_FLOOR_MAX, (floor | _COUNTER_MAX) + _SKIPPED_EPOCHS * (_COUNTER_MAX + 1))


def is_takeover(floor: int) -> bool:
    """Return whether `floor`, a minimum file version, was set by `totemctl cluster witness takeover`.

    The witness, a two-node cluster's tie-breaker, treats replicated files below the minimum version as out of date. A
    takeover marks the version by setting all of its low 36 bits.
    """
    return floor & _COUNTER_MAX == _COUNTER_MAX
