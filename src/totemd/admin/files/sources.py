"""Sources that can be imported into the shared files: a directory, a tar archive, or Proxmox's pmxcfs database."""

import errno
import grp
import os
import pwd
import sqlite3
import stat
import tarfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from decimal import Decimal
from functools import lru_cache, partial
from pathlib import Path
from typing import IO, Final

from totemd.admin.errors import CommandError
from totemd.admin.files.source_bounds import LARGEST, PADDING_BYTES_MAX, Bounds, open_seekable, open_tar
from totemd.errors import printable
from totemd.files.core.entry import DEPTH_MAX, DIRECTORY, FILE, LINK, MODE_MAX, PRIVATE
from totemd.files.core.marked_groups import is_marked, plain_group
from totemd.files.core.operations import NUMBER_MAX
from totemd.files.core.state import LIMITS_MAX
from totemd.host.bounded_files import TooLarge, read_rest
from totemd.host.paths import path_exists, path_is_dir
from totemd.record import record

SECRET_COMMENT: Final = "totemd secret"
"""The PAX comment of a secret in an archive. Other programs ignore it."""

OTHER: Final = 0
"""The file type code for devices, pipes and sockets, which cannot be uploaded to the shared files."""


@record
class Item:
    """A file, link or directory to upload into the shared files.

    `names` is its path below the upload's destination, split into components. An empty tuple means the destination
    itself.
    """

    names: tuple[str, ...]
    kind: int
    mode: int
    owner: str
    group: str
    mtime_ns: int | None
    """The modification time to give the uploaded file, or None for the time of the upload."""
    size: int = 0
    read: Callable[[], bytes] = bytes
    """A function that returns the file's content or the link's target."""
    unsupported: str = ""
    """A message saying why this file's mode, time or owner cannot be preserved in the upload, or "" if they can."""
    comment: str = ""
    """The comment in a tar archive's extended header."""
    secret: bool = False


@contextmanager
def open_source(place: Path, bounds: Bounds = LARGEST) -> Iterator[list[Item]]:
    """Open a directory, tar archive or pmxcfs database for import, and yield the list of its entries.

    Their contents can be read until the `with` block ends. Raise CommandError or OSError if the source is unusable.
    """
    if path_is_dir(place):
        yield list(read_directory(place, bounds))
        return
    with open_seekable(place, bounds) as file:
        if file.read(16) == b"SQLite format 3\0":
            yield list(_counted(_with_parents(list(_read_pmxcfs(place, bounds))), place, bounds))
            return
        file.seek(0)
        with _open_archive(place, file, bounds) as archive:
            yield list(_counted(_with_parents(list(_read_archive(archive))), place, bounds))


def _counted(items: Iterable[Item], source: Path, bounds: Bounds) -> Iterator[Item]:
    for count, item in enumerate(items, 1):
        bounds.check(source, entries=count)
        yield item


def read_directory(top: Path, bounds: Bounds = LARGEST) -> Iterator[Item]:
    """Yield the entries to upload for the local directory `top`: itself, then everything in it. May raise OSError."""
    yield _item_of(top.resolve(), ())
    count = 0
    for directory, subdirectories, names in os.walk(top, onerror=_raise):
        count += len(subdirectories) + len(names)
        bounds.check(top, entries=count)
        subdirectories.sort()
        for name in [*subdirectories, *sorted(names)]:
            path = Path(directory, name)
            yield _item_of(path, path.relative_to(top).parts)


def _item_of(path: Path, names: tuple[str, ...]) -> Item:
    """Describe the local file, link or directory at `path` as an entry to upload. May raise OSError."""
    found = path.lstat()
    kind = {stat.S_IFREG: FILE, stat.S_IFDIR: DIRECTORY, stat.S_IFLNK: LINK}.get(stat.S_IFMT(found.st_mode), OTHER)
    return Item(
        names,
        kind,
        found.st_mode & MODE_MAX,
        _user(found.st_uid),
        _group(found.st_gid),
        max(0, min(found.st_mtime_ns, NUMBER_MAX)),
        found.st_size if kind in (FILE, LINK) else 0,
        (lambda: os.fsencode(os.readlink(path))) if kind == LINK else partial(_read_same_file, path, found),
        _unsupported(
            found.st_mode, found.st_mtime, (found.st_uid, _user(found.st_uid)), (found.st_gid, _group(found.st_gid))
        ),
    )


def _unsupported(mode: int, mtime_s: float, *owners: tuple[int, str]) -> str:
    """Return a warning if the replicated file system cannot store a file's mode, mtime or owner; otherwise ""."""
    if stat.S_IMODE(mode) > MODE_MAX:
        return "the setuid, setgid and sticky bits are not supported, so they were left out"
    # `owners` holds two pairs: (uid, user name) and (gid, group name).
    # Callers substitute "root" for an id without a name, so a nonzero id called "root" is such an id.
    if any(number and name == "root" for number, name in owners):
        return (
            "the owner or group has only a numeric id, but the shared files need a name; root or the uploading user "
            "is used instead"
        )
    if not 0 <= mtime_s <= NUMBER_MAX / 10**9:
        return "modification times before 1970 or after 2262 are not supported"
    return ""


def _read_same_file(path: Path, scanned: os.stat_result) -> bytes:
    """Read a local file for upload. Raise OSError if the file has been replaced since its directory was scanned."""
    # Another user could have swapped the file for a link to a secret.
    with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
        if not os.path.samestat(os.fstat(file.fileno()), scanned):
            raise OSError(errno.ESTALE, "the source file was replaced during the upload; try again", str(path))
        try:
            return read_rest(file, LIMITS_MAX.file_bytes)
        except TooLarge as error:
            error.filename = str(path)
            raise


def _raise(error: OSError) -> None:
    raise error


@lru_cache
def _user(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        # A numeric uid could belong to a different user on other nodes.
        return "root"


@lru_cache
def _group(gid: int) -> str:
    try:
        return grp.getgrgid(gid).gr_name
    except KeyError:
        return "root"


def _open_archive(path: Path, opened: IO[bytes], bounds: Bounds) -> tarfile.TarFile:
    """Open a tar archive and verify that it is complete. Raise CommandError if it is unreadable or damaged."""
    # tarfile follows a chain of extended headers by recursion, and does not check the maps of sparse files.
    read_errors = tarfile.TarError, OSError, ValueError, IndexError, RecursionError
    try:
        archive = open_tar(path, opened, bounds)
    except read_errors:
        text = f"{path} is not a directory, a readable tar archive or a pmxcfs database"
        raise CommandError(text) from None
    try:
        for count, _ in enumerate(archive, 1):
            bounds.check(path, entries=count)
        file = archive.fileobj
        assert file is not None
        # tarfile treats any invalid header as the end of the archive, so check for the real marker: a zero block.
        file.seek(archive.offset)
        if file.read(tarfile.BLOCKSIZE) != bytes(tarfile.BLOCKSIZE):
            raise tarfile.ReadError("the end-of-archive marker is missing")
        # Read to the end, where a compressed stream has its checksum.
        padding = 0
        while chunk := file.read(2**20):
            padding += len(chunk)
            if padding > PADDING_BYTES_MAX:
                raise tarfile.ReadError(f"more than {PADDING_BYTES_MAX} bytes follow the end of the archive")
    except read_errors as error:
        archive.close()
        raise CommandError(f"{path} is damaged: {error}") from None
    return archive


def _read_archive(archive: tarfile.TarFile) -> Iterator[Item]:
    sizes: dict[tuple[str, ...], int] = {}
    for member in archive:
        names = _names_in(member.name)
        if not names and not member.isdir():
            continue
        kind, size = OTHER, 0
        if member.isdir():
            kind = DIRECTORY
        elif member.issym():
            kind, size = LINK, len(os.fsencode(member.linkname))
        elif member.islnk():
            kind, size = FILE, sizes.get(_names_in(member.linkname), 0)
        elif member.isreg():
            kind, size = FILE, member.size
        sizes[names] = size
        comment = member.pax_headers.get("comment", "")
        group = member.gname or "root"
        secret = comment == SECRET_COMMENT or is_marked(group)
        rights = member.mode & MODE_MAX, member.uname or "root", plain_group(group)
        # An owner that the archive names is kept, whatever its number is.
        unnamed = [
            (number, "root") for number, name in ((member.uid, member.uname), (member.gid, member.gname)) if not name
        ]
        unsupported = _unsupported(member.mode & 0o7777, member.mtime, *unnamed)
        yield Item(
            names, kind, *rights, _mtime_ns(member), size, _reader(archive, member), unsupported, comment, secret
        )


def _names_in(path: str) -> tuple[str, ...]:
    return tuple(name for name in path.split("/") if name not in ("", "."))


def _mtime_ns(member: tarfile.TarInfo) -> int:
    # Parse the PAX header's text, because tarfile's float loses the nanoseconds.
    try:
        seconds = Decimal(member.pax_headers.get("mtime", member.mtime))
        return int(min(max(seconds * 10**9, Decimal(0)), Decimal(NUMBER_MAX)))
    except ArithmeticError:
        return 0


def _with_parents(items: list[Item]) -> Iterator[Item]:
    """Yield the entries to import, followed by any parent directories that the archive or database does not list."""
    known = {item.names for item in items}
    yield from items
    for item in items:
        names = item.names[:-1]
        while names and names not in known and len(names) <= DEPTH_MAX:
            known.add(names)
            yield Item(names, DIRECTORY, 0o700 if names[0] == PRIVATE else 0o755, "root", "root", item.mtime_ns)
            names = names[:-1]


def _reader(archive: tarfile.TarFile, member: tarfile.TarInfo) -> Callable[[], bytes]:
    def read() -> bytes:
        if member.issym():
            return os.fsencode(member.linkname)
        try:
            file = archive.extractfile(member)
        except KeyError:
            raise CommandError(f"{printable(member.name)} is a link to an entry that is not in the archive") from None
        try:
            return b"" if file is None else read_rest(file, LIMITS_MAX.file_bytes)
        except TooLarge as error:
            raise CommandError(f"{printable(member.name)} is too large: {error.strerror}", "too_big") from None

    return read


# The group that may read pmxcfs's files, and the entry types in its database.
_PMXCFS_GROUP: Final = "www-data"
_PMXCFS_KINDS: Final = {4: DIRECTORY, 8: FILE}


def _read_pmxcfs(path: Path, bounds: Bounds) -> Iterator[Item]:
    """Yield the files and directories of a Proxmox pmxcfs database, for import into the shared files.

    Secret files get new paths: `priv/X` becomes `private/X`, and `nodes/N/priv/X` becomes `private/nodes/N/X`. Leftover
    pmxcfs locks in `priv/lock` are skipped.
    """
    # SQLite allows any type in any column, and a manual edit usually leaves TEXT.
    numbers = ", ".join(f"CAST(coalesce({name}, 0) AS INTEGER)" for name in ("inode", "parent", "type", "mtime"))
    texts = ", ".join(f"CAST(coalesce({name}, '') AS BLOB)" for name in ("name", "data"))
    try:
        with closing(_open_database(path)) as database:
            _check_database(database, path, bounds)
            rows = database.execute(f"SELECT {numbers}, {texts} FROM tree WHERE inode != 0").fetchall()
    except sqlite3.Error as error:
        raise CommandError(f"{path} is not a pmxcfs database: {error}") from None
    found = {inode: (parent, (name or b"").decode(errors="surrogateescape")) for inode, parent, _, _, name, _ in rows}
    directories = set()
    for inode, _, type_, mtime, _, data in rows:
        names = _names_of(inode, found, path)
        if not names or names[:2] == ("priv", "lock"):
            continue
        names, is_private = _map_pmxcfs_path(names)
        kind, mtime_ns = _PMXCFS_KINDS.get(type_, OTHER), max(0, min(mtime * 10**9, NUMBER_MAX))
        if kind != DIRECTORY:
            mode, group = (0o600, "root") if is_private else (0o640, _PMXCFS_GROUP)
            yield Item(names, kind, mode, "root", group, mtime_ns, len(data or b""), constant(data or b""))
        elif names not in directories:
            # priv/nodes/N and nodes/N/priv become one directory.
            directories.add(names)
            yield Item(names, kind, 0o700 if is_private else 0o755, "root", "root", mtime_ns)


def _check_database(database: sqlite3.Connection, path: Path, bounds: Bounds) -> None:
    # A view could compute rows without end.
    if not database.execute("SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = 'tree'").fetchone():
        raise sqlite3.DatabaseError("no such table: tree")
    sizes = "total(length(CAST(name AS BLOB))) + total(length(data))"
    entries, content_bytes = database.execute(f"SELECT count(*), {sizes} FROM tree").fetchone()
    bounds.check(path, entries, int(content_bytes))


def _open_database(path: Path) -> sqlite3.Connection:
    # The WAL file is beside the database itself, not beside a link to it.
    path = path.resolve()
    address = path.as_uri()
    # Recent writes may still be in the WAL file. Without one, the database can be opened as immutable.
    has_no_wal = not path_exists(path.with_name(path.name + "-wal"))
    return sqlite3.connect(f"{address}?mode=ro{'&immutable=1' if has_no_wal else ''}", uri=True)


def constant(content: bytes) -> Callable[[], bytes]:
    """Return a function that returns `content`, for use as the `read` field of an item to upload."""
    return lambda: content


def _names_of(inode: int, found: dict[int, tuple[int, str]], path: Path) -> tuple[str, ...]:
    names: list[str] = []
    visited: set[int] = set()
    while inode:
        if inode not in found or inode in visited:
            entry_path = "/".join(reversed(names))
            raise CommandError(f"{path} is damaged: the entry {entry_path} cannot be reached from the root directory")
        if len(names) > 2 * DEPTH_MAX:
            raise CommandError(f"{path} has directories that are nested more than {DEPTH_MAX} deep")
        visited.add(inode)
        inode, name = found[inode]
        names.append(name)
    return tuple(reversed(names))


def _map_pmxcfs_path(names: tuple[str, ...]) -> tuple[tuple[str, ...], bool]:
    """Return (path in totemd's file system, whether the file is secret) for a path in Proxmox's pmxcfs."""
    if names[0] == "priv":
        return (PRIVATE, *names[1:]), True
    if names[0] == "nodes" and names[2:3] == ("priv",):
        return (PRIVATE, *names[:2], *names[3:]), True
    return names, False
