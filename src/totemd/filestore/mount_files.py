"""Files that programs have open in the mount.

What a program writes is kept here and put as one change when it closes the file or wants it on the disk, so nobody
reads half of it. What it reads is of one version from the beginning to the end, and of the present one whenever it
begins anew. At the end it goes on if others have appended something.
"""

import errno
import os
import time
from hashlib import blake2b
from threading import Event, Lock
from typing import Final

from totemd.client import files
from totemd.client.files import FileEntry
from totemd.files.errors import ERRNOS
from totemd.filestore.mount_calls import CHANGE_S, StoreCalls
from totemd.record import record, replace

HELD_BYTES_MAX: Final = 256 * 1024 * 1024
"""Of contents, for all open files together."""

DOUBT_S: Final = 0.05
"""How long one who looks waits to learn whether a file was emptied, or is about to be written."""


@record
class Mark:
    """What a content was that is not kept itself."""

    size: int
    digest: bytes

    def begins(self, data: bytes) -> bool:
        """Whether this begins with it."""
        return len(data) >= self.size and mark_of(data[: self.size]) == self


def mark_of(data: bytes) -> Mark:
    """By which it is known again."""
    return Mark(len(data), blake2b(data, digest_size=16).digest())


class Room:
    """What the contents that are kept here may take. Half of it is for who writes: nobody who only opens files can keep
    others from that."""

    def __init__(self, most_bytes: int = HELD_BYTES_MAX) -> None:
        self._free = most_bytes
        self._for_writers = most_bytes // 2
        self._lock = Lock()

    def take(self, more_bytes: int, *, writes: bool) -> bool:
        """Or give back, if it is less than nothing. False: there is not so much."""
        with self._lock:
            if more_bytes > max(0, self._free - (0 if writes else self._for_writers)):
                return False
            self._free -= more_bytes
            return True


class OpenFile:
    """A file as one program has it open; `pid` is that program's, and `file_bytes` is how large it may become."""

    def __init__(
        self,
        calls: StoreCalls,
        room: Room,
        entry: FileEntry,
        flags: int,
        pid: int,
        file_bytes: int,
        asked_at: float = 0.0,
    ) -> None:
        self.asked_at = asked_at
        """When the store was asked for the entry."""
        self.ident = entry.ident
        self.entry = replace(entry, data=None)
        """As it was when the file was opened."""
        self.pid = pid
        self.mtime_ns: int | None = None
        """What its program has set after it wrote, as `cp -p` does: it goes with the content."""
        self._calls = calls
        self._room = room
        self._held_bytes = 0
        self._file_bytes = file_bytes
        self._appends = bool(flags & os.O_APPEND)
        self._lock = Lock()
        self._data: bytes | None = None
        """The store's content in that version. None: it is asked for each time, as there is no room."""
        self._seen: Mark | None = None
        """Then what it was."""
        self._version = entry.version
        self._own: bytearray | None = None
        """The content as this program has made it, until the store has that."""
        self._doubtful: list[Mark] = []
        """Own contents of which nobody knows whether the store has got them."""
        self._replaces = False
        """Whether the own content is what it is whatever was there before."""
        self._is_changed = False
        self._is_emptied = False
        """Opened to be written from the beginning, and nothing has been written yet."""
        self._settled: Event | None = None
        """While it is not known whether it stays empty."""
        self._is_closed = False
        if flags & os.O_TRUNC:
            self._own = bytearray()
            self._replaces = self._is_emptied = True
        else:
            self._keep(entry)

    def _hold(self, bytes_: int, *, writes: bool = False) -> bool:
        if not self._room.take(bytes_ - self._held_bytes, writes=writes):
            return False
        self._held_bytes = bytes_
        return True

    def _need(self, bytes_: int) -> None:
        if not self._hold(bytes_, writes=True):
            raise OSError(errno.ENOMEM, "open files hold too much already")

    def _keep(self, entry: FileEntry) -> bytes:
        data = entry.data or b""
        is_held = self._hold(len(data))
        self._data, self._seen = (data, None) if is_held else (None, mark_of(data))
        self._version = entry.version
        return data

    def _newer(self) -> FileEntry | None:
        """What the store has now. None: that is what is kept here. What was removed lives on until it is closed."""
        try:
            if self._data is None or self._calls.ask(files.stat(self.ident)).version != self._version:
                return self._calls.ask(files.get(self.ident))
        except FileNotFoundError:
            if self._data is None:
                raise OSError(errno.ESTALE, "it was removed") from None
        return None

    def _present(self) -> bytes:
        """The content that the store has now."""
        newer = self._newer()
        return (self._data or b"") if newer is None else self._keep(newer)

    def _following(self) -> bytes:
        """The present content if it begins with what was read so far, else that: nobody reads a mix of two."""
        newer, before = self._newer(), self._data
        if newer is None:
            return before or b""
        data = newer.data or b""
        if before is None:
            if self._seen is not None and not self._seen.begins(data):
                raise OSError(errno.ESTALE, "it was changed while it was read, and there was no room to keep it")
        elif not data.startswith(before):
            return before
        return self._keep(newer)

    @property
    def size(self) -> int:
        """How large it is for its program."""
        own = self._own
        return len(own if own is not None else self._data or b"")

    @property
    def own_size(self) -> int | None:
        """How large its program has made it; None: it is as the store has it."""
        own = self._own
        return None if own is None else len(own)

    def read(self, size: int, offset: int) -> bytes:
        """At most `size` bytes from there on."""
        with self._lock:
            if self._own is not None:
                return bytes(self._own[offset : offset + size])
            data = self._data
            if offset == 0:
                data = self._present()
            elif data is None or offset >= len(data):
                data = self._following()
            return data[offset : offset + size]

    def write(self, data: bytes, offset: int) -> int:
        """Have this there, or in a file that is appended to at its end."""
        with self._lock:
            own = self._begin_own()
            if self._appends:
                offset = len(own)
            self._resize(own, max(len(own), offset + len(data)))
            own[offset : offset + len(data)] = data
            return len(data)

    def truncate(self, size: int) -> None:
        """Have `size` bytes, the last of them zeros if it had fewer."""
        with self._lock:
            self._resize(self._begin_own(), size)
            self._replaces = self._replaces or not size

    def _begin_own(self) -> bytearray:
        if self._own is None:
            data = self._present()
            self._need(2 * len(data))
            self._data, self._own = data, bytearray(data)
        return self._own

    def _resize(self, own: bytearray, size: int) -> None:
        if size > self._file_bytes:
            raise OSError(errno.EFBIG, f"a file has at most {self._file_bytes} bytes")
        self._need(len(self._data or b"") + size)
        if size < len(own):
            del own[size:]
        else:
            own.extend(bytes(size - len(own)))
        self._is_changed, self._is_emptied, self.mtime_ns = True, False, None
        self._settle()

    def _settle(self) -> None:
        settled = self._settled
        if settled is not None:
            settled.set()

    def flush(self) -> None:
        """A descriptor is closed. A shell closes one before the first byte comes: that nothing was written yet does not
        mean that the file is to be empty."""
        with self._lock:
            if self._is_changed:
                self._put()
            elif self._is_emptied:
                self._settled = self._settled or Event()
                self._settled.clear()

    def sync(self) -> None:
        """Its program wants it on the disks."""
        with self._lock:
            if self._is_changed or self._is_emptied:
                self._put()

    def close(self) -> None:
        """The last descriptor is gone. Only now it is known of a file that was emptied that it stays so."""
        self._is_closed = True
        try:
            with self._lock:
                if self._is_emptied:
                    self._put()
        finally:
            self._hold(0)
            self._settle()

    def wait_settled(self) -> bool:
        """If it was emptied and closed, wait until the store knows that: whoever did it may look at it next. Whether
        it was so."""
        settled = self._settled
        if settled is None or settled.is_set():
            return False
        if not settled.wait(DOUBT_S):
            if self._is_closed:
                settled.wait(CHANGE_S)
            # Else it is still open, and the next one who looks need not wait.
            settled.set()
        return True

    def _put(self) -> None:
        assert self._own is not None
        deadline = time.monotonic() + CHANGE_S
        while not self._try_put(bytes(self._own)):
            if time.monotonic() > deadline:
                raise OSError(errno.EAGAIN, "others write it all the time")
        self._own = self.mtime_ns = None
        self._replaces = self._is_changed = self._is_emptied = False
        self._doubtful.clear()

    def _try_put(self, data: bytes) -> bool:
        """False: others have changed it since, and what was appended lies behind that now. OSError: it is refused, or
        others have changed what this program has changed as well."""
        put: dict[str, object] = {"do": "put", "path": self.ident, "data": data}
        if not self._replaces:
            put["if_version"] = self._version
        steps = [put]
        if self.mtime_ns is not None:
            steps.append({"do": "rights", "path": self.ident, "mtime_ns": self.mtime_ns})
        try:
            self._version = self._calls.change(*steps)
        except FileNotFoundError:
            # It was removed while it was open: what is written to it goes with it.
            pass
        except OSError as error:
            if error.errno == ERRNOS["open"]:
                self._doubtful.append(mark_of(data))
            if error.errno != ERRNOS["conflict"]:
                raise
            self._merge()
            return False
        self._data = data
        self._hold(len(data))
        return True

    def _merge(self) -> None:
        """The store has another version than the one that the own content was made of."""
        before, own, newer = self._data, self._own, self._newer()
        assert own is not None
        assert before is not None
        if newer is None:
            return
        data = newer.data or b""
        # A shell does not look what becomes of a file it closes, and goes on writing to it with its next program. What
        # the store did get must not be put behind itself.
        if self._doubtful:
            known = [mark.size for mark in (mark_of(before), *self._doubtful) if mark.begins(data)]
            before = data[: max(known)] if known else before
        if self._appends and own.startswith(before):
            self._need(2 * len(data) + len(own) - len(before))
            own[: len(before)] = data
        elif data != before:
            raise OSError(errno.ESTALE, "it was changed elsewhere meanwhile")
        self._data, self._version = data, newer.version
        self._doubtful.clear()
