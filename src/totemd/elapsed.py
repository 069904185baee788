"""Time that has been seen to pass (protocol/, chapter "Irreversible actions", section "Wrong clocks").

A wall clock can be wrong by years, so the difference between two of its readings proves nothing. Here, `now` is always
a reading of a monotonic clock, in seconds.
"""

from collections.abc import Hashable, Iterable, Sequence
from math import floor, inf
from typing import Any, Final
from zlib import crc32

import msgpack

from totemd.record import record

DRIFT: Final = 1.01
"""How much faster than true time a monotonic clock may run."""
STEP_MIN_S: Final = 5.0
SLEW_MAX: Final = 0.11
"""The share by which NTP can change the rate of the wall clock."""
SKEW_S: Final = 60.0
"""How far a date may be off before it counts as wrong."""
EARLIEST_DATE: Final = 1_767_225_600
"""The start of 2026, which every right clock has passed."""
SETTINGS_MAX: Final = 64
READING_ERROR_S: Final = 0.01
"""The two clocks are not read at the same instant."""


class Ages[K: Hashable]:
    """How long each of some things has been seen to exist. That is never more than its true age."""

    def __init__(self) -> None:
        self._first_seen: dict[K, float] = {}

    def see(self, key: K, now: float, earlier_s: float = 0.0) -> float:
        """Return the age of `key`. A new one starts at `earlier_s`, the age that an earlier process has stored."""
        return now - self._first_seen.setdefault(key, now - earlier_s)

    def keep_only(self, keys: Iterable[K]) -> None:
        """Forget all other things."""
        self._first_seen = {key: self._first_seen[key] for key in keys if key in self._first_seen}


def storing_interval_s(lifetime_s: float) -> float:
    """Return how often the age of a credential is stored while its date is ahead."""
    return max(SKEW_S / 2, lifetime_s / 100)


def must_store_age(age_s: float, stored_s: float, by_date_s: float, lifetime_s: float) -> bool:
    """Return whether a restart would lengthen a credential's life, because it is older than its date says."""
    is_date_ahead = age_s / DRIFT > by_date_s + SKEW_S
    return is_date_ahead and age_s - stored_s >= storing_interval_s(lifetime_s)


class ClockSteps:
    """Tells the steps of a wall clock from the passing of time."""

    def __init__(self) -> None:
        self.total_s = 0.0
        """The sum of all steps. The wall clock minus this is a steady time, which follows only NTP's slews."""
        self._last: tuple[float, float] | None = None

    def observe(self, unix_time: float, now: float) -> float:
        """Take a reading of both clocks. Return the step since the last one: 0 for none, and negative if backwards."""
        last_unix_time, last_now = self._last or (unix_time, now)
        self._last = unix_time, now
        passed_s = now - last_now
        step_s = unix_time - last_unix_time - passed_s
        if abs(step_s) <= min(SKEW_S, STEP_MIN_S + SLEW_MAX * abs(passed_s)):
            return 0.0
        self.total_s += step_s
        return step_s


class ClockSetting:
    """How the wall clock stood between two steps of over SKEW_S."""

    def __init__(self, total_s: float) -> None:
        self.total_s = total_s
        """The sum of the steps that led to it."""
        self.behind_s = 0.0
        """How far behind it has turned out to be; negative if ahead."""


@record
class Boot:
    """A boot of the host. Its date moves with each step of the wall clock, and with nothing else."""

    ident: str = ""
    """Empty if unknown."""
    date: float = 0.0


Dated = tuple[ClockSetting, Sequence[Any]]
"""A setting, and the caller's plain description of something that it has dated under it."""


def _checksum(boot: Boot, body: bytes) -> bytes:
    return crc32(f"format 1 of {boot.ident}".encode() + body).to_bytes(4)


class ClockSettings(ClockSteps):
    """Tells the correction of a wall clock from its other steps ([IRR-4]).

    A step alone proves nothing: it may be a mistake, or make up for a pause of the host. A correction is a step that
    returns to an earlier setting, or to the last of the dates, `reached` before this process started, that lay ahead.
    """

    def __init__(self, *reached: float) -> None:
        super().__init__()
        self._reached = (EARLIEST_DATE, *reached)
        self._set_back_s = inf
        """How far the clock was behind at least at the start, until it has made up for that."""
        self.made_up_s = 0.0
        """The sum of the corrections forwards."""
        self._unrefuted = [ClockSetting(0.0)]
        self.is_suspect = False
        """Whether the clock has stepped, or started behind. Until then, no date can turn out to be wrong."""

    @property
    def setting(self) -> ClockSetting:
        """The setting at the last reading."""
        return self._unrefuted[-1]

    def observe(self, unix_time: float, now: float) -> float:
        if self._last is None:
            for date in self._reached:
                if unix_time < date - SKEW_S:
                    self._set_back_s = date - unix_time
                    self.is_suspect = True
        step_s = super().observe(unix_time, now)
        if abs(step_s) > SKEW_S:
            former = self.setting
            self._change_setting()
            self.made_up_s += max(0.0, former.behind_s)
        self.setting.total_s = self.total_s
        return step_s

    def hand_over(self, boot: Boot, dated: Sequence[Dated]) -> bytes:
        """Encode what the next process of this boot needs to correct `dated`. Call this right after `observe`."""
        settings = list(dict.fromkeys([*self._unrefuted, *(setting for setting, _ in dated)]))
        offsets = [(setting.total_s - self.total_s, setting.behind_s) for setting in settings]
        rows = [(settings.index(setting), row) for setting, row in dated]
        body: bytes = msgpack.packb((boot.date, self._set_back_s - self.total_s, len(self._unrefuted), offsets, rows))
        return _checksum(boot, body) + body

    def take_over(self, boot: Boot, data: bytes) -> list[Dated]:
        """Continue from `hand_over`, unless `data` is damaged or of another boot. Call this right after `observe`."""
        if not boot.ident or data[:4] != _checksum(boot, data[4:]):
            return []
        boot_date, set_back_s, unrefuted, offsets, rows = msgpack.unpackb(data[4:])
        step_s = boot.date - boot_date
        former_total_s = self.total_s - step_s
        settings = []
        for offset_s, behind_s in offsets:
            setting = ClockSetting(former_total_s + offset_s)
            setting.behind_s = behind_s
            settings.append(setting)
        self._unrefuted = settings[:unrefuted]
        self._set_back_s = former_total_s + set_back_s
        self.is_suspect = True
        if abs(step_s) > SKEW_S:
            self._change_setting()
        self.setting.total_s = self.total_s
        return [(settings[index], row) for index, row in rows]

    def _change_setting(self) -> None:
        self.is_suspect = True
        for index, earlier in enumerate(self._unrefuted):
            if abs(earlier.total_s - self.total_s) <= SKEW_S:
                self._refute_from(index + 1)
                return
        if self.total_s >= self._set_back_s:
            self._set_back_s = inf
            self._refute_from(0)
        self._unrefuted.append(ClockSetting(self.total_s))
        del self._unrefuted[:-SETTINGS_MAX]

    def _refute_from(self, index: int) -> None:
        for wrong in self._unrefuted[index:]:
            wrong.behind_s = self.total_s - wrong.total_s
        del self._unrefuted[index:]

    def correction_s(self, setting: ClockSetting) -> int:
        """Return what to add to a date that was read under `setting`. A step that undoes a correction undoes this."""
        stepped_s = self.total_s - setting.total_s
        least_s, most_s = sorted((0.0, setting.behind_s))
        return floor(min(max(stepped_s, least_s), most_s) + READING_ERROR_S)
