"""What the kernel asks of the mount, by paths, as changes and questions of the store.

Nothing that the store said is remembered, here or in the kernel, but by a program that is reading a file: what was
answered on any node is seen by whoever looks next. The kernel judges rights, by what `getattr` says, and the mount once
more what it then finds.
"""

import errno
import os
import time
from collections.abc import Callable, Iterator, Mapping
from itertools import count
from math import inf
from typing import Final

from totemd.client import files
from totemd.client.requests import Request
from totemd.files.entry import ROOT
from totemd.files.errors import ERRNOS
from totemd.files.rights import READ, SEARCH, WRITE
from totemd.filestore.mount_callers import Process
from totemd.filestore.mount_calls import AGAIN_S, CHANGE_S, StoreCalls
from totemd.filestore.mount_files import OpenFile, Room
from totemd.filestore.mount_owners import TYPES, Attributes, attributes, group_name, user_name
from totemd.record import record, replace

ATTRIBUTES_S: Final = 0.01
"""One system call has the kernel look a name up, open what is there, and ask what that is: the first answer does for
all."""

LOOKS_MAX: Final = 1000
"""Of these that are kept."""

STATUS_S: Final = 0.1
"""For so long a program goes on writing before it is looked again whether that can come to anything."""

RENAME_NOREPLACE: Final = 1
"""Of renameat2(2)."""

FMODE_EXEC: Final = 0x20
"""Among the flags of a file that the kernel opens to execute it."""


@record
class Space:
    """The limits of all files together, and what is left of them."""

    bytes_: int
    free_bytes: int
    entries: int
    free_entries: int


@record
class Look:
    """What a caller was told of a path."""

    path: str
    entry: files.FileEntry
    asked_at: float
    file_bytes: int | None = None
    """How large a file could be then; None: not known, or nothing could be changed."""


class Operations:
    """Each method may be called by several threads at once. `who` says whose request it is: user, group and process.
    A `file` is the number under which one is open."""

    def __init__(
        self, calls: StoreCalls, who: Callable[[], tuple[int, int, int]], log: Callable[[str, str], None]
    ) -> None:
        self._calls = calls
        self._who = who
        self._log = log
        self._room = Room()
        self._files: dict[int, OpenFile] = {}
        self._numbers = count(1)
        self._looked: dict[int, Look] = {}
        """What each caller was told last."""
        self._most_bytes = 0
        self._refusal = ""
        """How large a file may be, or why nothing can be changed; until `_status_until`."""
        self._status_until = 0.0

    def _file_bytes(self, until: float = inf) -> int:
        """How large a file may be. OSError: nothing can be changed now. What was true at `until` will do."""
        if until > self._status_until:
            deadline = time.monotonic() + CHANGE_S
            while (status := self._calls.ask(files.status()))["reason"] == "comparing":
                # What comes of that has to be known now: a shell does not look what becomes of the file it closes.
                if time.monotonic() > deadline:
                    raise OSError(errno.EAGAIN, status["text"])
                time.sleep(AGAIN_S)
            self._note_status(int(status["limits"]["file_bytes"]), status["text"] if status["reason"] else "")
        if self._refusal:
            raise OSError(ERRNOS["no_quorum"], self._refusal)
        return self._most_bytes

    def _note_status(self, file_bytes: int, refusal: str = "") -> None:
        self._most_bytes, self._refusal = file_bytes, refusal
        self._status_until = time.monotonic() + STATUS_S

    # What is there

    def look_up(self, path: str) -> Attributes:
        """What lies there now. What a program has written it finds at once, others when they could read it."""
        return self._attributes(self._look(_text(path)))

    def getattr(self, path: str | None, number: int = 0) -> Attributes:
        """For stat(2), which has just looked the name up, and for fstat(2); by the `number` of an open file if any."""
        file = self._files.get(number)
        if file is None:
            if path is None:
                raise OSError(errno.ESTALE, "it has lost its name")
            return self._attributes(self._just_looked(path) or self._look(path))
        try:
            entry = file.entry if self._is_fresh(file.asked_at) else self._calls.ask(files.stat(file.ident))
        except FileNotFoundError:
            # It was removed, and here it is open yet.
            return attributes(file.entry, file.size, links=0)
        return _as_written(entry, file)

    def _attributes(self, look: Look) -> Attributes:
        written, pid = self._written(look.entry.ident), self._who()[2]
        file = next((one for one in written if one.pid == pid), None)
        if file is None and any(one.wait_settled() for one in written):
            look = self._look(look.path)
        self._remember(look)
        return _as_written(look.entry, file)

    def _look(self, path: str) -> Look:
        asked_at = time.monotonic()
        entry, file_bytes = self._calls.ask(files.stat_to_write(path))
        return Look(path, entry, asked_at, file_bytes)

    def _remember(self, look: Look) -> None:
        if len(self._looked) > LOOKS_MAX:
            self._looked.clear()
        self._looked[self._who()[2]] = look

    def _is_fresh(self, asked_at: float) -> bool:
        """Whether an answer is of a moment ago, and nothing was changed here since."""
        return self._calls.changed_at < asked_at and time.monotonic() < asked_at + ATTRIBUTES_S

    def _just_looked(self, path: str) -> Look | None:
        """What the caller was told of that path a moment ago."""
        look = self._looked.get(self._who()[2])
        return look if look is not None and look.path == path and self._is_fresh(look.asked_at) else None

    def _written(self, ident: int) -> list[OpenFile]:
        """Open files of which programs here have made something else than the store has."""
        return [file for file in list(self._files.values()) if file.ident == ident and file.own_size is not None]

    def opendir(self, path: str) -> int:
        """The ident of a directory that the caller may read."""
        entry = self._calls.ask(files.stat(path))
        self._process().check(entry, READ)
        return entry.ident

    def readdir(self, ident: int) -> Iterator[tuple[str, int, int]]:
        """What lies in a directory: names, kinds as in a mode, and idents."""
        # Whoever lists a directory leaves out what has no number; nobody uses those of these two.
        for name in (".", ".."):
            yield name, TYPES["directory"], ROOT
        for entry in self._calls.entries(ident):
            yield entry.path.rpartition("/")[2], TYPES[entry.kind], entry.ident

    def readlink(self, path: str) -> str:
        """Where a link leads."""
        return self._calls.ask(files.stat(path)).to or ""

    def statfs(self) -> Space:
        """For df(1)."""
        status = self._calls.ask(files.status())
        total_bytes, entries = status["limits"]["total_bytes"], status["limits"]["entries"]
        return Space(total_bytes, max(0, total_bytes - status["bytes"]), entries, max(0, entries - status["entries"]))

    # Open files

    def open(self, path: str, flags: int) -> int:
        """The number under which the file is open."""
        changes = flags & os.O_ACCMODE != os.O_RDONLY or flags & os.O_TRUNC
        look = self._just_looked(path)
        if look is not None and look.file_bytes is not None:
            file_bytes = look.file_bytes
            self._note_status(file_bytes)
        else:
            file_bytes = self._file_bytes() if changes else 0
        request = files.stat if flags & os.O_TRUNC else files.get
        entry, asked_at = (look.entry, look.asked_at) if look and flags & os.O_TRUNC else self._told(request(path))
        if any(one.wait_settled() for one in self._written(entry.ident)):
            entry, asked_at = self._told(request(path))
        self._process().check(entry, _wanted(flags))
        # With its content it would take room that nobody counts.
        self._remember(Look(path, replace(entry, data=None), asked_at))
        return self._opened(entry, flags, file_bytes, asked_at)

    def _told(self, request: Request[files.FileEntry]) -> tuple[files.FileEntry, float]:
        """An answer, and when it was asked for."""
        asked_at = time.monotonic()
        return self._calls.ask(request), asked_at

    def _opened(self, entry: files.FileEntry, flags: int, file_bytes: int, asked_at: float) -> int:
        number = next(self._numbers)
        self._files[number] = OpenFile(self._calls, self._room, entry, flags, self._who()[2], file_bytes, asked_at)
        return number

    def create(self, path: str, mode: int, flags: int) -> int:
        """The same for a file that was not there a moment ago."""
        file_bytes = self._file_bytes()
        put = {"do": "put", "path": path, "data": b"", "if_version": 0, "mode": mode & 0o777, **self._owner()}
        try:
            ident = self._change(put)
        except FileExistsError:
            # Another node was faster.
            if flags & os.O_EXCL:
                raise
            return self.open(path, flags)
        entry, asked_at = self._told(files.get(ident))
        return self._opened(entry, flags & ~os.O_TRUNC, file_bytes, asked_at)

    def _owner(self) -> dict[str, str]:
        """Whose is what the caller makes."""
        uid, gid, _ = self._who()
        return {"owner": user_name(uid), "group": group_name(gid)}

    def read(self, file: int, size: int, offset: int) -> bytes:
        """At most `size` bytes."""
        return self._files[file].read(size, offset)

    def write(self, file: int, data: bytes, offset: int) -> int:
        """How much was written: all."""
        # Whoever has just opened it needs not ask again.
        self._file_bytes(time.monotonic())
        return self._files[file].write(data, offset)

    def truncate(self, path: str | None, length: int, file: int = 0) -> None:
        """For ftruncate(2), and without a file for truncate(2)."""
        self._file_bytes()
        if file:
            self._files[file].truncate(length)
            return
        assert path is not None
        file = self.open(path, os.O_WRONLY)
        try:
            self._files[file].truncate(length)
            self._files[file].sync()
        finally:
            self.release(path, file)

    def flush(self, file: int) -> None:
        """For close(2), which tells its program what comes of it."""
        self._files[file].flush()

    def fsync(self, file: int) -> None:
        """For fsync(2)."""
        self._files[file].sync()

    def release(self, path: str, file: int) -> None:
        """Nobody has it open any more, and no program hears of an error."""
        try:
            self._files[file].close()
        except OSError as error:
            self._log("warning", f"{path} was emptied, and still has its content: {error.strerror}")
        finally:
            del self._files[file]

    # Changes

    def _process(self) -> Process:
        return Process(*self._who())

    def _change(self, *steps: Mapping[str, object]) -> int:
        """Change names, with the rights that the caller has as it is done: whatever the kernel has looked at may be
        elsewhere by now."""
        return self._calls.change(*steps, caller=self._process().names())

    def _owned(self, path: str) -> int:
        """The ident of what lies there. OSError: it is not the caller's."""
        entry = self._calls.ask(files.stat(path))
        self._process().check_owner(entry)
        return entry.ident

    def mkdir(self, path: str, mode: int) -> None:
        """A new directory."""
        self._change({"do": "directory", "path": path, "mode": mode & 0o777, **self._owner()})

    def symlink(self, path: str, to: str) -> None:
        """A new link; the store refuses those that lead out of the files."""
        self._change({"do": "link", "path": path, "to": _text(to)}, {"do": "rights", "path": path, **self._owner()})

    def remove(self, path: str) -> None:
        """Have a file, a link or an empty directory no more."""
        self._change({"do": "remove", "path": path})

    def rename(self, path: str, to: str, flags: int) -> None:
        """Have it elsewhere."""
        if flags & ~RENAME_NOREPLACE:
            raise OSError(errno.EINVAL, "two files cannot change places")
        self._change({"do": "rename", "path": path, "to": to, "replaces": not flags})

    def chmod(self, path: str, mode: int) -> None:
        """Change what others may do."""
        self._calls.change({"do": "rights", "path": self._owned(path), "mode": mode & 0o777})

    def chown(self, path: str, uid: int, gid: int) -> None:
        """Change whose it is; -1: not that."""
        rights = {"owner": None if uid == -1 else user_name(uid), "group": None if gid == -1 else group_name(gid)}
        self._calls.change({"do": "rights", "path": self._owned(path), **rights})

    def utimens(self, path: str, mtime_ns: int) -> None:
        """Change its time."""
        entry, process = self._calls.ask(files.stat(path)), self._process()
        own = [file for file in self._written(entry.ident) if file.pid == process.pid]
        if not own:
            try:
                process.check_owner(entry)
            except PermissionError:
                # Who may write it may say that it is of now.
                process.check(entry, WRITE)
            self._calls.change({"do": "rights", "path": entry.ident, "mtime_ns": max(0, mtime_ns)})
            return
        self._file_bytes()
        for file in own:
            file.mtime_ns = max(0, mtime_ns)


def _as_written(entry: files.FileEntry, file: OpenFile | None) -> Attributes:
    """Its attributes for the program that has it open so."""
    size = None if file is None else file.own_size
    return attributes(entry, entry.size if size is None else size)


def _wanted(flags: int) -> int:
    """The rights to a file that somebody needs who opens it so."""
    access = flags & os.O_ACCMODE
    if access == os.O_RDONLY:
        wanted = SEARCH if flags & FMODE_EXEC else READ
    else:
        wanted = WRITE if access == os.O_WRONLY else READ | WRITE
    return wanted | (WRITE if flags & os.O_TRUNC else 0)


def _text(path: str) -> str:
    """Names are text in UTF-8. The kernel looks for each before it does anything with it, so others come no further."""
    try:
        path.encode()
    except UnicodeEncodeError:
        raise OSError(errno.EILSEQ, "names are text in UTF-8") from None
    return path
