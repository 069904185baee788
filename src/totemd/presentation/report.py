"""Packs a support report into an archive, with secrets removed."""

import io
import json
import os
import platform
import tarfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from totemd.admin.errors import CommandError
from totemd.admin.monitoring.report import Report
from totemd.diagnosis.finding import Finding
from totemd.presentation.findings import explanations
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command_line import version_line
from totemd.redaction import without_secrets


def report_name(nodeid: int) -> str:
    """Return the name of the archive and of the directory in it."""
    return f"totemd-report-{nodeid or platform.node()}-{time.strftime('%Y%m%d-%H%M%S')}"


def about() -> str:
    """Return the versions of the software, the host's name and the time."""
    lines = (version_line("totemctl"), platform.platform(), f"Python {platform.python_version()}", platform.node())
    return "\n".join([*lines, time.strftime("%Y-%m-%d %H:%M:%S %z"), ""])


def pack(directory: str, parts: Mapping[str, object]) -> bytes:
    """Return the diagnostic report as a tar.gz archive. `parts` maps file names to texts or JSON data.

    The files are placed under `directory`. Secrets, such as encryption keys and tickets for joining the cluster, are
    masked.
    """
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name, part in sorted(parts.items()):
            text = part if isinstance(part, str) else json.dumps(jsonable(part), indent=1) + "\n"
            data = without_secrets(text).encode(errors="backslashreplace")
            entry = tarfile.TarInfo(f"{directory}/{name}")
            entry.size, entry.mtime, entry.mode = len(data), int(time.time()), 0o600
            archive.addfile(entry, io.BytesIO(data))
    return packed.getvalue()


def save(collected: Report, findings: Sequence[Finding], output: str | None = None) -> tuple[Path, list[str]]:
    """Write the archive, by default into the current directory. Return its path and the names of its parts."""
    name = report_name(collected.nodeid)
    parts = {**collected.parts, "about.txt": about(), "why.json": explanations(findings)}
    path = Path(output or f"{name}.tar.gz")
    _write(path, pack(name, parts))
    return path, sorted(parts)


def saved_text(path: Path) -> str:
    """Say where the archive is, and what it reveals."""
    return f"Wrote {path}. It contains node names and addresses, but no secrets (keys or join tickets)."


def _write(path: Path, archive: bytes) -> None:
    """Write the archive to a new file that only its owner can read. Raise CommandError on failure."""
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as file:
            file.write(archive)
    except OSError as error:
        raise CommandError(f"cannot write {path}: {error.strerror}; choose another path with --output FILE") from None
