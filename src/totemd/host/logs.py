"""Logging to stderr, syslog and a file. A thread does the writing, so a full pipe or slow disk cannot stop the
token."""

import errno
import os
import queue
import sys
import syslog
import threading
import time
from contextlib import suppress
from dataclasses import replace
from typing import Final, TextIO

from totemd.config.model import SYSLOG_FACILITIES, LogDestinations, LoggingSettings

LEVELS: Final = {
    "emerg": syslog.LOG_EMERG,
    "alert": syslog.LOG_ALERT,
    "crit": syslog.LOG_CRIT,
    "err": syslog.LOG_ERR,
    "warning": syslog.LOG_WARNING,
    "notice": syslog.LOG_NOTICE,
    "info": syslog.LOG_INFO,
    "debug": syslog.LOG_DEBUG,
}
LINES_QUEUED_MAX: Final = 10_000
REPEATS_PER_PERIOD: Final = 10
DIFFERENT_PER_PERIOD: Final = 2000
"""Maximum number of distinct log lines in ten seconds; further lines are dropped.

Without a limit, packets from many unknown addresses could fill the disk with log lines.
"""

PERIOD_S: Final = 10.0


class Logger:
    """The daemon's logger. It never blocks, and reports how many lines it had to drop."""

    def __init__(self, settings: LoggingSettings) -> None:
        self._queue: queue.Queue[tuple[float, str, str, str] | None] = queue.Queue(LINES_QUEUED_MAX)
        self._dropped = 0
        self._recent: dict[tuple[str, str], int] = {}
        self._period_end = 0.0
        self._stderr = _descriptor(sys.stderr)
        self._journal = leads_to_journal(self._stderr)
        self._files: dict[str, TextIO] = {}
        self.file_error = ""
        """Why a log file could not be opened."""
        self._in_force: LoggingSettings | None = None
        self.configure(settings)
        self._thread = threading.Thread(target=self._write_all, name="log", daemon=True)
        self._thread.start()

    def configure(self, settings: LoggingSettings) -> None:
        """Apply new logging settings, starting with the next line that is written.

        A log file that cannot be opened is skipped, and the error goes to the other log destinations.
        """
        self._settings = settings
        levels = ("debug", "debug") if settings.debug else (settings.level, settings.logfile_level)
        self._thresholds = _priorities(*levels)
        self._destinations = dict(settings.places)
        self._by_subsystem = {name: _priorities(*own) for name, *own in settings.subsystems}

    def reopen(self) -> None:
        """Have the log files reopened before the next line is written, as log rotation requires."""
        self._settings = replace(self._settings)
        self._put(time.time(), "notice", "MAIN", "log files were reopened")

    def log(self, level: str, subsystem: str, text: str) -> None:
        """Queue one log line for writing, suppressing more than ten repeats of the same line in ten seconds.

        The number of suppressed repeats is logged later.
        """
        priority = LEVELS.get(level, syslog.LOG_INFO)
        if priority > max(self._by_subsystem.get(subsystem, self._thresholds)):
            return
        if not text.isprintable():
            # The text may contain external input. Keep each event on one line and control sequences off terminals.
            text = text.encode("unicode_escape").decode("ascii")
        now = time.time()
        if time.monotonic() > self._period_end:
            self._summarize(now)
        key = (subsystem, text)
        count = self._recent.get(key, 0) + 1
        if count == 1 and len(self._recent) >= DIFFERENT_PER_PERIOD:
            self._dropped += 1
            return
        self._recent[key] = count
        if count <= REPEATS_PER_PERIOD:
            self._put(now, level, subsystem, text)

    def close(self) -> None:
        """Write the queued log lines and stop the writer thread, giving up after about a second if the output
        blocks.
        """
        self._summarize(time.time())
        try:
            self._queue.put(None, timeout=0.5)
        except queue.Full:
            return
        self._thread.join(timeout=1.0)

    def _summarize(self, now: float) -> None:
        recent, self._recent = self._recent, {}
        self._period_end = time.monotonic() + PERIOD_S
        for (subsystem, text), count in recent.items():
            if count > REPEATS_PER_PERIOD:
                self._put(now, "info", subsystem, f"{text} (repeated {count - REPEATS_PER_PERIOD} more times)")
        if self._dropped:
            dropped, self._dropped = self._dropped, 0
            self._put(now, "warning", "MAIN", f"{dropped} log lines were dropped: too many at once")

    def _put(self, now: float, level: str, subsystem: str, text: str) -> None:
        try:
            self._queue.put_nowait((now, level, subsystem, text))
        except queue.Full:
            self._dropped += 1

    def _write_all(self) -> None:
        while True:
            item = self._queue.get()
            # A logging error must never stop the daemon.
            with suppress(OSError, ValueError):
                if self._settings is not self._in_force:
                    self._open(self._settings)
                if item is not None:
                    self._write(self._settings, *item)
            if item is None:
                return

    def _open(self, settings: LoggingSettings) -> None:
        self._in_force, self.file_error = settings, ""
        files, self._files = self._files, {}
        for file in files.values():
            # Closing flushes, which fails on a full disk.
            with suppress(OSError):
                file.close()
        places: tuple[LoggingSettings | LogDestinations, ...] = (settings, *self._destinations.values())
        if any(destination.to_syslog for destination in places):
            facility = SYSLOG_FACILITIES.get(settings.syslog_facility, SYSLOG_FACILITIES["daemon"]) << 3
            syslog.openlog("totemd", syslog.LOG_PID, facility)
        for path in dict.fromkeys(
            destination.logfile for destination in places if destination.to_logfile and destination.logfile
        ):
            try:
                self._files[path] = open(path, "a", encoding="utf-8", opener=_open_file)  # noqa: SIM115 - kept for life
            except OSError as error:
                self.file_error = text = f"cannot open the log file {path}: {error.strerror}"
                self._write(settings, time.time(), "err", "MAIN", text)

    def _write(self, settings: LoggingSettings, now: float, level: str, subsystem: str, text: str) -> None:
        line = f"{level:7} [{subsystem:6}] {text}\n"
        if settings.timestamp:
            clock = time.strftime("%b %d %H:%M:%S", time.localtime(now))
            line = f"{clock}.{int(now * 1000) % 1000:03d} {line}"
        priority = LEVELS.get(level, syslog.LOG_INFO)
        usual, in_file = self._by_subsystem.get(subsystem, self._thresholds)
        destination = self._destinations.get(subsystem, settings)
        # A closed pipe or full disk on one destination must not affect the others. If both stderr and syslog lead to
        # the journal, use only syslog, so that the line appears once.
        to_stderr = destination.to_stderr and not (destination.to_syslog and self._journal)
        if to_stderr and priority <= usual and self._stderr is not None:
            # The journal adds its own timestamp and takes the priority from this prefix (sd-daemon(3)).
            output = f"<{priority}>[{subsystem}] {text}\n" if self._journal else line
            # Avoid sys.stderr: a thread stuck holding its lock would abort interpreter shutdown.
            with suppress(OSError):
                os.write(self._stderr, output.encode(errors="replace"))
        file = self._files.get(destination.logfile or "") if destination.to_logfile else None
        if file is not None and priority <= in_file:
            with suppress(OSError):
                file.write(line)
                file.flush()
        if destination.to_syslog and priority <= usual:
            syslog.syslog(priority, f"[{subsystem}] {text}")


def _priorities(level: str, logfile_level: str) -> tuple[int, int]:
    """Return the numeric syslog priorities for `level` (syslog and stderr) and `logfile_level` (the log file)."""
    return LEVELS[level], LEVELS[logfile_level]


def _open_file(path: str, flags: int) -> int:
    """Open a log file without following another user's symbolic link, which could point at a privileged file."""
    try:
        return os.open(path, flags | os.O_NOFOLLOW, 0o666)
    except OSError as error:
        if error.errno != errno.ELOOP:
            raise
    if os.lstat(path).st_uid not in (0, os.geteuid()):
        raise OSError(errno.ELOOP, "the path is a symbolic link created by another user, which is unsafe to follow")
    return os.open(path, flags, 0o666)


def leads_to_journal(descriptor: int | None) -> bool:
    """Return whether systemd connected `descriptor` to the journal, which also receives syslog (systemd.exec(5))."""
    named = os.environ.get("JOURNAL_STREAM", "")
    if descriptor is None or not named:
        return False
    with suppress(OSError):
        status = os.fstat(descriptor)
        return named == f"{status.st_dev}:{status.st_ino}"
    return False


def _descriptor(stream: TextIO | None) -> int | None:
    """Return the file descriptor of a stream such as stderr, or None if the stream is closed."""
    # Do not assume the usual number, such as 2: once the stream is closed, another file may reuse it.
    try:
        return None if stream is None else stream.fileno()
    except OSError, ValueError:
        return None
