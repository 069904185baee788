"""What a power cut may leave of the files that a program writes.

strace records the program's system calls, so the code under test and its libraries run unchanged. The record is played
on a model with only POSIX's guarantees: fsync(2) covers one file's data or one directory's names, and RWF_DSYNC one
write. Of everything else, any sectors and names may survive, whatever their order was.
"""

import re
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from random import Random
from typing import Final

SECTOR_BYTES: Final = 512

_CALLS: Final = "openat,/^(mkdir|rename|unlink|pwrite),write,ftruncate,fsync,fdatasync,io_submit,io_getevents"
_OUTPUT: Final = "1<" + "".join(f"\\x{byte:02x}" for byte in b"/dev/null")
_STRING: Final = re.compile(r'"([\\x0-9a-f]*)"')
_DESCRIPTOR: Final = re.compile(r"\d<([\\x0-9a-f]+)>")

type Image = dict[Path, bytes | None]
"""Contents by relative path, parents first. A directory has None."""


@dataclass
class Change:
    """A write, a truncation to `offset`, or a change of a directory's names. Times are places in the record."""

    began: int
    ended: float
    offset: int = 0
    data: bytes | None = None
    names: dict[str, Inode | None] = field(default_factory=dict)
    flushed: float = inf


@dataclass
class Inode:
    is_directory: bool
    changes: list[Change] = field(default_factory=list)
    position: int = 0


class FaultyDisk:
    """Runs a program, and records what it does below `root`. It must use absolute paths."""

    def __init__(self, argv: Sequence[str], root: Path, timeout_s: float = 120.0) -> None:
        self.output: list[tuple[int, str]] = []
        """The program's writes to its standard output, with their times."""
        self.moments: list[int] = []
        """The times at which a change, a flush or an output has begun."""
        self.asynchronous_writes = 0
        self._root = Inode(is_directory=True)
        self._inodes = {root: self._root}
        self._submitted: tuple[Change, bool] | None = None
        for path, data in read_image(root).items():
            self._create(root / path, Change(-1, -1, flushed=-1), is_directory=data is None)
            self._inodes[root / path].changes.append(Change(-1, -1, 0, data, flushed=-1))
        log = root.with_suffix(".strace")
        strace = ["strace", "-fyqq", "-xx", "--seccomp-bpf", "-s9999999", f"-o{log}", "--signal=none", f"-e{_CALLS}"]
        subprocess.run([*strace, *argv], check=True, timeout=timeout_s, stdout=subprocess.DEVNULL)
        for name, text, began, ended in _successful_calls(log):
            if self._play(name, text, Change(began, ended)):
                self.moments.append(began)
        log.unlink()
        self.moments.sort()
        assert self.after_cut(self.moments[-1], Random(0), 1.0) == read_image(root), "the model has missed a write"

    def _create(self, path: Path, change: Change, *, is_directory: bool) -> None:
        change.names[path.name] = self._inodes[path] = Inode(is_directory)
        self._inodes[path.parent].changes.append(change)

    def _play(self, name: str, text: str, change: Change) -> bool:
        """Apply a call to the model. Return whether it is of any concern."""
        strings = [_decode(one) for one in _STRING.findall(text)]
        if name.startswith(("open", "mkdir", "rename", "unlink")):
            return self._play_on_path(name, text, [Path(one.decode()) for one in strings], change)
        if name == "write" and text.startswith(_OUTPUT):
            self.output.append((change.began, strings[0].decode()))
            return True
        if name == "io_getevents" and self._submitted:
            write, is_durable = self._submitted
            write.ended, write.flushed = change.ended, change.ended if is_durable else inf
            return True
        found = _DESCRIPTOR.search(text)
        inode = found and self._inodes.get(Path(_decode(found[1]).decode()))
        if inode is None:
            return False
        if name.endswith("sync"):
            for earlier in inode.changes:
                if earlier.ended < change.began:
                    earlier.flushed = min(earlier.flushed, change.ended)
            return True
        change.data = b"".join(strings) if strings else None
        tail = text.rpartition('"')[2]
        if name == "write":
            change.offset, inode.position = inode.position, inode.position + len(strings[0])
        elif name == "io_submit":
            change.offset, change.ended = int(re.findall(r"aio_offset=(\d+)", tail)[0]), inf
            self._submitted = change, "RWF_DSYNC" in text
            self.asynchronous_writes += 1
        else:
            change.offset = int(tail.split(", ")[-2 if name == "pwritev2" else -1])
            change.flushed = change.ended if "RWF_DSYNC" in tail else inf
        inode.changes.append(change)
        return True

    def _play_on_path(self, name: str, text: str, paths: list[Path], change: Change) -> bool:
        path = paths[0]
        if path.parent not in self._inodes:
            return False
        if path not in self._inodes:
            self._create(path, change, is_directory=name != "openat")
        elif name != "openat":
            inode, change.names[path.name] = self._inodes.pop(path), None
            for target in paths[1:]:
                assert target.parent == path.parent
                change.names[target.name] = self._inodes[target] = inode
            self._inodes[path.parent].changes.append(change)
        elif "O_TRUNC" in text:
            self._inodes[path].position = 0
            self._inodes[path].changes.append(change)
        else:
            return False
        return True

    def after_cut(self, moment: int, random: Random, share: float) -> Image:
        """Return the files after a power cut, in which `share` of the unflushed changes survive whole."""
        image: Image = {}
        directories = [(Path(), self._root)]
        for above, directory in directories:
            names: dict[str, Inode | None] = {}
            for change in directory.changes:
                if change.flushed <= moment or (change.began <= moment and random.random() < share):
                    names |= change.names
            for name, inode in names.items():
                if inode and inode.is_directory:
                    image[above / name] = None
                    directories.append((above / name, inode))
                elif inode:
                    image[above / name] = _content(inode, moment, random, share)
        return image


def _content(file: Inode, moment: int, random: Random, share: float) -> bytes:
    content = bytearray()
    for change in file.changes:
        if change.began > moment:
            continue
        is_whole = change.flushed <= moment or random.random() < share
        if not is_whole and (not share or random.random() < 0.5):
            continue
        start, end = change.offset, change.offset + len(change.data or b"")
        content += bytes(max(0, end - len(content)))
        if change.data is None:
            del content[start:]
        elif is_whole:
            content[start:end] = change.data
        else:
            for sector in range(start - start % SECTOR_BYTES, end, SECTOR_BYTES):
                if random.random() < 0.5:
                    first, last = max(start, sector), min(end, sector + SECTOR_BYTES)
                    content[first:last] = change.data[first - start : last - start]
    return bytes(content)


def _successful_calls(log: Path) -> Iterator[tuple[str, str, int, int]]:
    """Yield each call's name and arguments, and the times at which it began and ended."""
    unfinished: dict[str, tuple[int, str]] = {}
    for number, line in enumerate(log.read_text().splitlines()):
        thread, text = line.split(maxsplit=1)
        began = 2 * number
        if text.endswith(" <unfinished ...>"):
            unfinished[thread] = began, text.removesuffix(" <unfinished ...>")
            continue
        if text.startswith("<..."):
            began, head = unfinished.pop(thread)
            text = head + text.partition("resumed>")[2]
        call, _, result = text.rpartition(" = ")
        if call and result[0].isdigit():
            name, _, arguments = call.rstrip().removesuffix(")").partition("(")
            yield name, arguments, began, 2 * number + 1


def _decode(text: str) -> bytes:
    return bytes.fromhex(text.replace("\\x", ""))


def read_image(root: Path) -> Image:
    """Return all that is below `root`."""
    return {path.relative_to(root): None if path.is_dir() else path.read_bytes() for path in sorted(root.rglob("*"))}


def write_image(image: Image, root: Path) -> None:
    """Create the directory `root` with these files."""
    root.mkdir()
    for path, data in image.items():
        if data is None:
            (root / path).mkdir()
        else:
            (root / path).write_bytes(data)
