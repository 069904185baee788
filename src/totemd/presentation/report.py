"""Packs a support report into an archive, with secrets removed."""

import io
import json
import platform
import tarfile
import time
from collections.abc import Mapping

from totemd.admin.secrets import without_secrets
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command_line import version_line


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
