"""What the kernel asks of the mount, by paths, as changes and questions of the store.

Nothing that the store said is remembered, here or in the kernel, but by a program that is reading a file: what was
answered on any node is seen by whoever looks next. The kernel judges rights, by what `getattr` says, and the mount once
more what it then finds. Locks are refused: one that holds on this node alone would be worse than none, and a lease can
end while its program goes on.
"""

import errno
import fcntl
import os
import time
from collections.abc import Callable, Iterator, Mapping
from itertools import count
from math import inf
from typing import Any, Final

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

PAGE_BYTES: Final = 4096

HIDDEN: Final = ".fuse_hidden"
"""What the names begin with that the library gives to open files which have none any more."""

GETATTR: Final = 3
UNLINK: Final = 10
"""The kernel's numbers for these requests."""


@record
class Look:
    """What a caller was told of a path."""

    path: str
    entry: files.FileEntry
    asked_at: float
    file_bytes: int | None = None
    """How large a file could be then; None: not known, or nothing could be changed."""


class Operations:
    """Each method is one of the library's, and may be called by several threads at once. `who` says whose request it
    is: user, group and process; and `asked` what the kernel wants: the request's kind, and its names. `began` is called
    when the kernel has greeted."""

    use_ns = True

    def __init__(
        self,
        calls: StoreCalls,
        who: Callable[[], tuple[int, int, int]],
        asked: Callable[[], tuple[int, bytes]],
        began: Callable[[], None],
        log: Callable[[str, str], None],
    ) -> None:
        self._calls = calls
        self._who = who
        self._asked = asked
        self._began = began
        self._log = log
        self._room = Room()
        self._files: dict[int, OpenFile] = {}
        self._hidden: dict[str, int] = {}
        """Open files that were removed or replaced here: their idents by the names that the library knows them by."""
        self._numbers = count(1)
        self._looked: dict[int, Look] = {}
        """What each caller was told last."""
        self._most_bytes = 0
        self._refusal = ""
        """How large a file may be, or why nothing can be changed; until `_status_until`."""
        self._status_until = 0.0

    def init(self, path: str) -> None:
        """The kernel is there."""
        self._began()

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

    def getattr(self, path: str | None, fh: int | None = None) -> Attributes:
        """For stat(2). What a program has written it finds at once, others when they could read it."""
        file = self._files.get(fh or 0) or self._nameless(path)
        if file is not None and path is not None and _name(path) in self._hidden:
            return attributes(file.entry, file.size, links=0)
        if file is None:
            return self._attributes_at(_text(path))
        try:
            entry = file.entry if self._is_fresh(file.asked_at) else self._calls.ask(files.stat(file.ident))
        except FileNotFoundError:
            # On another node it was removed, and here it is open yet.
            return attributes(file.entry, file.size, links=0)
        return _as_written(entry, file)

    def _attributes_at(self, path: str) -> Attributes:
        # A name is looked up by another request. This one follows that, or comes of fstat(2).
        look = (self._just_looked(path) if self._asked()[0] == GETATTR else None) or self._look(path)
        written, pid = self._written(look.entry.ident), self._who()[2]
        file = next((one for one in written if one.pid == pid), None)
        if file is None and any(one.wait_settled() for one in written):
            look = self._look(path)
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

    def _nameless(self, path: str | None) -> OpenFile | None:
        """The open file that has lost its name, if it is meant."""
        ident = self._hidden.get(_name(path or ""))
        return next((file for file in list(self._files.values()) if file.ident == ident), None)

    def _written(self, ident: int) -> list[OpenFile]:
        """Open files of which programs here have made something else than the store has."""
        return [file for file in list(self._files.values()) if file.ident == ident and file.own_size is not None]

    def opendir(self, path: str) -> int:
        """The number under which a directory is open: its ident."""
        entry = self._calls.ask(files.stat(path))
        self._process().check(entry, READ)
        return entry.ident

    def readdir(self, path: str | None, fh: int) -> Iterator[tuple[str, dict[str, int], int]]:
        """What lies in a directory."""
        # Whoever lists a directory leaves out what has no number; nobody uses those of these two.
        for name in (".", ".."):
            yield name, {"st_mode": TYPES["directory"], "st_ino": ROOT}, 0
        for entry in self._calls.entries(fh):
            yield entry.path.rpartition("/")[2], {"st_mode": TYPES[entry.kind], "st_ino": entry.ident}, 0

    def readlink(self, path: str) -> str:
        """Where a link leads."""
        return self._calls.ask(files.stat(path)).to or ""

    def statfs(self, path: str) -> dict[str, int]:
        """For df(1): the limits of all files together."""
        status = self._calls.ask(files.status())
        limits = status["limits"]
        free = max(0, limits["total_bytes"] - status["bytes"]) // PAGE_BYTES
        left = max(0, limits["entries"] - status["entries"])
        return {
            "f_bsize": PAGE_BYTES,
            "f_frsize": PAGE_BYTES,
            "f_blocks": limits["total_bytes"] // PAGE_BYTES,
            "f_bfree": free,
            "f_bavail": free,
            "f_files": limits["entries"],
            "f_ffree": left,
            "f_favail": left,
            "f_namemax": 255,
        }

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

    def read(self, path: str | None, size: int, offset: int, fh: int) -> bytes:
        """At most `size` bytes."""
        return self._files[fh].read(size, offset)

    def write(self, path: str | None, data: bytes, offset: int, fh: int) -> int:
        """How much was written: all."""
        # Whoever has just opened it needs not ask again.
        self._file_bytes(time.monotonic())
        return self._files[fh].write(data, offset)

    def truncate(self, path: str | None, length: int, fh: int | None = None) -> None:
        """For ftruncate(2), and without a number for truncate(2)."""
        self._file_bytes()
        if fh:
            self._files[fh].truncate(length)
            return
        number = self.open(_text(path), os.O_WRONLY)
        try:
            self._files[number].truncate(length)
            self._files[number].sync()
        finally:
            self.release(path, number)

    def flush(self, path: str | None, fh: int) -> None:
        """For close(2), which tells its program what comes of it."""
        self._files[fh].flush()

    def fsync(self, path: str | None, datasync: int, fh: int) -> None:
        """For fsync(2)."""
        self._files[fh].sync()

    def release(self, path: str | None, fh: int) -> None:
        """Nobody has it open any more, and no program hears of an error."""
        try:
            self._files[fh].close()
        except OSError as error:
            self._log("warning", f"{path} was emptied, and still has its content: {error.strerror}")
        finally:
            del self._files[fh]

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

    def unlink(self, path: str) -> None:
        """Have a file or a link no more."""
        if self._hidden.pop(_name(path), None) is not None:
            # Nobody has it open any more.
            return
        self._change({"do": "remove", "path": path})

    def rmdir(self, path: str) -> None:
        """Have an empty directory no more."""
        self.unlink(path)

    def rename(self, path: str, to: str, flags: int) -> None:
        """Have it elsewhere. If a file that is open here loses its name, the library first gives it another one, which
        nobody knows but the library and this mount: else the kernel could ask nothing about it any more."""
        kind, names = self._asked()
        if _name(to).startswith(HIDDEN) and _name(to).encode() not in names:
            ident = self._calls.ask(files.stat(path)).ident
            if kind == UNLINK:
                self._change({"do": "remove", "path": path})
            # Else it is replaced next, in one step.
            self._hidden[_name(to)] = ident
            return
        if flags & ~RENAME_NOREPLACE:
            raise OSError(errno.EINVAL, "two files cannot change places")
        self._change({"do": "rename", "path": path, "to": to, "replaces": not flags})

    def chmod(self, path: str, mode: int) -> None:
        """Change what others may do."""
        if self._nameless(path) is not None:
            # It goes with the file.
            return
        self._calls.change({"do": "rights", "path": self._owned(path), "mode": mode & 0o777})

    def chown(self, path: str, uid: int, gid: int) -> None:
        """Change whose it is; -1: not that."""
        if self._nameless(path) is not None:
            # It goes with the file.
            return
        rights = {"owner": None if uid == -1 else user_name(uid), "group": None if gid == -1 else group_name(gid)}
        self._calls.change({"do": "rights", "path": self._owned(path), **rights})

    def utimens(self, path: str, mtime_ns: int) -> None:
        """Change its time."""
        if self._nameless(path) is not None:
            # It goes with the file.
            return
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

    # What there is not

    def link(self, path: str, to: str) -> None:
        """A second name for a file."""
        raise OSError(errno.EPERM, "each file has one name")

    def mknod(self, path: str, mode: int, device: int) -> None:
        """Devices and pipes."""
        raise OSError(errno.EPERM, "there are files, directories and links")

    def lock(self, path: str | None, fh: int, command: int, lock: Any) -> None:
        """For fcntl(2)."""
        if lock.contents.l_type != fcntl.F_UNLCK:
            raise OSError(errno.ENOLCK, "no lock here would hold on other nodes")

    def flock(self, path: str, fh: int, operation: int) -> None:
        """For flock(2)."""
        if not operation & fcntl.LOCK_UN:
            raise OSError(errno.ENOLCK, "no lock here would hold on other nodes")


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


def _name(path: str) -> str:
    return path.rpartition("/")[2]


def _text(path: str | None) -> str:
    """Names are text in UTF-8. The kernel looks for each before it does anything with it, so others come no further."""
    try:
        (path or "").encode()
    except UnicodeEncodeError:
        raise OSError(errno.EILSEQ, "names are text in UTF-8") from None
    return path or ""
