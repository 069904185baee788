"""`totemctl report`: collect diagnostic data into one archive, with secrets removed."""

import os
from argparse import Namespace
from pathlib import Path

from totemd.admin.errors import CommandError
from totemd.admin.monitoring.report import download_report
from totemd.cli.monitoring.why import reason
from totemd.presentation.report import about, pack, report_name
from totemd.presentation.terminal.command import print_result
from totemd.presentation.terminal.operations import local_session


def report(arguments: Namespace) -> int:
    """Run `totemctl report`."""
    with local_session(arguments) as session:
        session.progress("collecting data from the daemon and this host")
        why, collected = reason(arguments), download_report(session, arguments.config)
    name, parts = report_name(collected.nodeid), {**collected.parts, "about.txt": about(), "why.json": why}
    path = Path(arguments.output or f"{name}.tar.gz")
    _write(path, pack(name, parts))
    text = f"Wrote {path}. It contains node names and addresses, but no secrets (keys or join tickets)."
    print_result(arguments, text, file=str(path), parts=sorted(parts))
    return 0


def _write(path: Path, archive: bytes) -> None:
    """Write the archive to a new file that only its owner can read. Raise CommandError on failure."""
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as file:
            file.write(archive)
    except OSError as error:
        raise CommandError(f"cannot write {path}: {error.strerror}; choose another path with --output FILE") from None
