"""The operations on the older versions of single files: list, read, compare and restore."""

from collections.abc import Iterator
from contextlib import suppress
from difflib import Match, SequenceMatcher
from typing import Final

from totemd.admin.errors import CommandError
from totemd.admin.files import elections
from totemd.admin.files.changes import FilePath, Version, Written
from totemd.admin.files.paths import ancestors, find, no_more_open, normalized
from totemd.admin.files.staging import is_staged
from totemd.admin.operation import Declaration, Stale, operation
from totemd.admin.session import Session
from totemd.client import FileEntry, Files, OldVersion
from totemd.client import files as requests
from totemd.client.errors import Refused
from totemd.errors import printable
from totemd.files.core.marked_groups import marked_group
from totemd.record import record, replace

DIFF_LINES_MAX: Final = 2000
"""The longest stretch between the first and the last difference that is compared. The time grows with its square."""


@record
class FileDiff:
    """The difference between two versions of a file. `diff` is in unified format, or empty if `binary` is set."""

    path: str
    version: int
    to: int
    author: str
    to_author: str
    binary: bool
    diff: str


@operation(Declaration("List older versions", "files old PATH", route="GET /file-versions/{path*}", right="files_old"))
def list_file_versions(session: Session, path: FilePath, stale: Stale = False) -> tuple[OldVersion, ...]:
    """List the earlier versions of the files at or below a path, including deleted files, newest first.

    Only versions that this node still keeps are listed. `author` is empty if this node did not see who made one.
    """
    session.check_current(stale)
    return tuple(one for one in session.store.old_versions(path) if not is_staged(one.path))


def file_at(
    files: Files, path: str, version: int | None, *, consistent: bool = False, stale: bool = False
) -> FileEntry:
    """Return a file with its content at `version`, which may be the current one. None means the current one."""
    present = None
    try:
        present = files.get(path, consistent=consistent, stale=stale)
        if version in (None, present.version):
            return present
    except Refused as error:
        if version is None or error.code not in ("not_found", "is_a_directory"):
            raise
    old = _old(files, path, version)
    rights = _mode_now(old, present), old.owner, old.group
    data = files.old_content(old.path, old.version)
    return FileEntry(
        old.path, old.kind, old.version, old.size, *rights, old.mtime_ns, ident=0, data=data, secret=old.secret
    )


def _mode_now(old: OldVersion, present: FileEntry | None) -> int:
    """A file that was closed later may have had its password before that."""
    return no_more_open(old.mode, present.mode) if present and present.kind == "file" else old.mode


def _old(files: Files, path: str, version: int | None) -> OldVersion:
    for old in files.old_versions(path):
        if (old.path, old.version) == (normalized(path), version):
            return old
    raise Refused(
        "not_found",
        f"version {version} of {printable(normalized(path))} is not kept on this node "
        "(`totemctl files old` lists the available versions)",
    )


@operation(Declaration("Compare versions", "files diff PATH", route="GET /file-diff/{path*}", right="files_old"))
def diff_file(session: Session, path: FilePath, version: Version, to: Version = 0, stale: Stale = False) -> FileDiff:
    """Show what changed in a file between `version` and `to`, by default the current version, and who made each."""
    session.check_current(stale)
    files = session.store
    before, after = file_at(files, path, version), file_at(files, path, to or None)
    if before.kind != "file" or after.kind != "file":
        raise CommandError(f"{printable(after.path)} is not a regular file in both versions", "not_a_file")
    authors = {one.version: one.author for one in files.old_versions(path)}
    for one in (before, after):
        authors[one.version] = authors.get(one.version) or files.call(requests.author(path, one.version))
    old, new, diff = as_text(before.data or b""), as_text(after.data or b""), ""
    if old is not None and new is not None and old != new:
        name = printable(after.path)
        heads = f"--- {name}\tversion {before.version}\n", f"+++ {name}\tversion {after.version}\n"
        diff = "".join([*heads, *_hunks(old, new)])
    names = authors[before.version], authors[after.version]
    return FileDiff(after.path, before.version, after.version, *names, old is None or new is None, diff)


def as_text(data: bytes) -> str | None:
    """Decode `data` as text, or return None if it is binary."""
    with suppress(UnicodeDecodeError):
        return None if b"\0" in data else data.decode()
    return None


class _Comparison(SequenceMatcher[str]):
    """Compares only the lines between the first and the last difference, and only if there are few enough."""

    def __init__(self, old: list[str], new: list[str]) -> None:
        self._start = _common(old, new)
        self._end = _common(old[self._start :][::-1], new[self._start :][::-1])
        self._old, self._new = (lines[self._start : len(lines) - self._end] for lines in (old, new))
        is_short = max(len(self._old), len(self._new)) <= DIFF_LINES_MAX
        super().__init__(None, *((self._old, self._new) if is_short else ([], [])))

    def get_matching_blocks(self) -> list[Match]:
        start, end = self._start, self._end
        middle = [Match(a + start, b + start, size) for a, b, size in super().get_matching_blocks()[:-1]]
        return [Match(0, 0, start), *middle, Match(start + len(self._old), start + len(self._new), end)]


def _hunks(old_text: str, new_text: str) -> Iterator[str]:
    old, new = _lines(old_text), _lines(new_text)
    for group in _Comparison(old, new).get_grouped_opcodes():
        yield f"@@ -{_range(group[0][1], group[-1][2])} +{_range(group[0][3], group[-1][4])} @@\n"
        for kind, old_start, old_end, new_start, new_end in group:
            yield from (f"{' ' if kind == 'equal' else '-'}{line}" for line in old[old_start:old_end])
            yield from (f"+{line}" for line in new[new_start:new_end] if kind != "equal")


def _range(start: int, end: int) -> str:
    return f"{start + (end > start)},{end - start}"


def _lines(text: str) -> list[str]:
    *lines, rest = text.split("\n")
    return [f"{line}\n" for line in lines] + ([f"{rest}\n\\ No newline at end of file\n"] if rest else [])


def _common(old: list[str], new: list[str]) -> int:
    pairs = enumerate(zip(old, new, strict=False))
    return next((number for number, (one, other) in pairs if one != other), min(len(old), len(new)))


@operation(
    Declaration(
        "Restore a version",
        "files restore --version V PATH",
        risk="The current content becomes an older version.",
        route="POST /file-versions/{path*}",
        right="files_old_get",
    )
)
def restore_file(session: Session, path: FilePath, version: Version, if_version: int | None = None) -> Written:
    """Restore an earlier version of a file, with its owner, permissions and any deleted parent directories.

    An existing file does not become more open than it is.
    """
    files, path = session.store, normalized(path)
    old = _old(files, path, version)
    if old.kind != "file":
        raise Refused("not_found", f"version {version} of {printable(path)} is not a regular file")
    if (entry := find(files, path)) and entry.lease:
        raise Refused("leased", f"{printable(path)} is now a leased file: try again when its lease has ended")
    if entry and elections.is_election(files, path, entry):
        raise Refused("invalid", elections.refusal(path))
    if (mode := _mode_now(old, entry)) != old.mode:
        session.warn(f"{printable(path)} gets the mode {mode:o}, not {old.mode:o}: a restore does not open a file")
        old = replace(old, mode=mode)
    steps: list[dict[str, object]] = []
    for above in reversed(ancestors(path)[:-1]):
        known = (_rights(one) for one in files.old_versions(above) if (one.path, one.kind) == (above, "directory"))
        # A directory whose permissions are no longer known must not expose the file.
        steps.append({"do": "directory", "may_exist": True, **next(known, {"path": above, "mode": 0o700})})
    steps.append({"do": "put", "data": files.old_content(path, version), "if_version": if_version, **_rights(old)})
    return Written((path,), files.change([*steps, {"do": "rights", **_rights(old)}]))


def _rights(old: OldVersion) -> dict[str, object]:
    return {"path": old.path, "mode": old.mode, "owner": old.owner, "group": marked_group(old.group, old.secret)}
