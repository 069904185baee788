"""How the versions of the shared files, and with them all fencing tokens, are numbered (FIL-32 to FIL-34).

Each round of the replicas begins an *epoch*, a range of versions above all earlier ones. An epoch is named by its first
version. The numbers are divided into blocks of 2^36. A *wide* epoch takes a whole block, and is the only kind that
older releases know. A *narrow* epoch takes 2^20 versions. Narrow epochs avoid the first sixteenth of each block,
so a version shows which kind it belongs to.

A recovery has to pass versions that nobody can tell it about. It skips to the epoch that the time of day stands for.
That epoch advances much faster than a cluster uses epochs, so no lost cluster can be ahead of it.
"""

from typing import Final

from totemd import migrations

BLOCK: Final = 1 << 36
NARROW: Final = 1 << 20
_WIDE_ONLY: Final = BLOCK // 16
_NARROW_PER_BLOCK: Final = (BLOCK - _WIDE_ONLY) // NARROW

EXACT_MAX: Final = 1 << 53
"""JavaScript and jq round larger numbers."""
EPOCH_MAX: Final = (1 << 63) - 2 * BLOCK
"""No epoch begins above this, so every version fits a signed 64-bit integer."""
REQUESTED_MAX: Final = 1 << 62
"""The largest version that an operator may skip to."""

EPOCHS_PER_S: Final = 4
_YEAR_S: Final = 31_557_600
_ORIGIN_S: Final = 1_704_067_200  # 2024-01-01
_EARLIEST_S: Final = _ORIGIN_S + 2 * _YEAR_S
_LATEST_S: Final = _ORIGIN_S + 46 * _YEAR_S
_IDLE_MAX_S: Final = 10 * _YEAR_S

_SKEW_S: Final = 60
"""How far the versions may be ahead of a clock that still counts as right."""
_LEAST_EPOCHS: Final = 16
"""The skip right after another recovery. It is small, because versions ahead of the clock lose its protection."""
_BLIND_JUMP_S: Final = 6 * 86_400
"""The clock time whose epochs a recovery skips if the clock is wrong: about two million."""
_WIDE_JUMP: Final = 1000 * BLOCK
"""The least that a recovery skips after a wide epoch, since the lost replicas may have gone on with wide ones."""


def is_narrow(version: int) -> bool:
    """Return whether `version` belongs to a narrow epoch."""
    return version % BLOCK >= _WIDE_ONLY


def epoch_of(version: int) -> int:
    """Return the first version of the epoch that contains `version`."""
    return version - version % (NARROW if is_narrow(version) else BLOCK)


def epoch_end(version: int) -> int:
    """Return the first number after the epoch that contains `version`."""
    return epoch_of(version) + (NARROW if is_narrow(version) else BLOCK)


def next_epoch(version: int, *, narrow: bool) -> int:
    """Return the first epoch of that kind after the one that contains `version`."""
    if not narrow:
        return version - version % BLOCK + BLOCK
    end = epoch_end(version)
    return end if is_narrow(end) else end + _WIDE_ONLY


def clock_problem(time_ns: int, last_write_ns: int = 0) -> str:
    """Return why a recovery cannot rely on the time of day `time_ns`, or "" if it can.

    `last_write_ns` is when the data to recover last changed; 0 if unknown.
    """
    now_s, last_s = time_ns // 10**9, last_write_ns // 10**9
    if now_s < _EARLIEST_S:
        fault = "shows a time before 2026"
    elif now_s > _LATEST_S:
        fault = "shows a time after 2069"
    elif _EARLIEST_S <= last_s < now_s - _IDLE_MAX_S:
        fault = "is more than 10 years ahead of the last write"
    else:
        return ""
    return (
        f"this host's clock {fault}, so fencing tokens advance by a fixed amount, which does not cover an earlier "
        "recovery whose data is lost. Set the clock, then run `totemctl cluster recover`"
    )


def beyond_lost(known: int, time_ns: int, last_write_ns: int = 0) -> int:
    """Return a version above any that lost replicas can have reached. `known` is the highest that is known."""
    position = migrations.since_last_jump(known)
    by_clock = 0 if clock_problem(time_ns, last_write_ns) else _epochs_by_clock(time_ns)
    reached = _narrow_epochs_before(position)
    if known and not is_narrow(known):
        target = max(by_clock, _narrow_epochs_before(position + _WIDE_JUMP))
    elif by_clock and by_clock + _SKEW_S * EPOCHS_PER_S > reached:
        target = max(by_clock, reached + _LEAST_EPOCHS)
    else:
        target = reached + _BLIND_JUMP_S * EPOCHS_PER_S
    blocks, epochs = divmod(target, _NARROW_PER_BLOCK)
    return min(EPOCH_MAX, known - position + blocks * BLOCK + _WIDE_ONLY + epochs * NARROW)


def may_span_recovery(earlier: int, later: int) -> bool:
    """Return whether two versions are far enough apart for a recovery to lie between them."""
    return _narrow_epochs_before(later) - _narrow_epochs_before(earlier) >= _LEAST_EPOCHS


def _epochs_by_clock(time_ns: int) -> int:
    return (time_ns - _ORIGIN_S * 10**9) * EPOCHS_PER_S // 10**9


def _narrow_epochs_before(version: int) -> int:
    blocks, rest = divmod(version, BLOCK)
    return blocks * _NARROW_PER_BLOCK + max(0, rest - _WIDE_ONLY) // NARROW


def range_warning(before: int, after: int, time_ns: int) -> str:
    """Return what an operator has to know if the versions move from `before` to `after`; normally ""."""
    for limit, verb in ((EXACT_MAX, "have passed"), (EXACT_MAX - EXACT_MAX // 16, "are approaching")):
        if before < limit <= after:
            return (
                f"file versions and fencing tokens {verb} 2^53, above which JavaScript and jq round numbers. "
                "They keep increasing: make sure that your programs read them as 64-bit integers"
            )
    expected = max(_narrow_epochs_before(before), _epochs_by_clock(time_ns))
    years = (_narrow_epochs_before(after) - expected) // (EPOCHS_PER_S * _YEAR_S)
    if years < 1:
        return ""
    return (
        f"a recovery has used up {years} years' worth of fencing tokens. "
        "Check the clocks of the nodes and of the witness"
    )


def takeover_floor(floor: int, time_ns: int = 0) -> int:
    """Return a witness's floor after a takeover: the last version of an epoch beyond the former holder's."""
    target = beyond_lost(floor, time_ns)
    # A wide floor may come from older stores, which recognize only the end of a block.
    marker = (epoch_end(target) if is_narrow(floor) else next_epoch(target, narrow=False)) - 1
    return max(floor, marker)


def is_takeover(floor: int) -> bool:
    """Return whether a witness's floor was set by a takeover. No operation gets the last version of an epoch."""
    return floor + 1 == epoch_end(floor)
