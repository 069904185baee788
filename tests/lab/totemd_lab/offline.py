"""Fetches what an installation needs on booted hosts, which have no external network."""

import re
import subprocess
import tempfile
from pathlib import Path

from totemd_lab.requirements import refuse


def fetched(*argv: str | Path) -> None:
    """Run a command that needs network access."""
    done = subprocess.run(list(map(str, argv)), capture_output=True, text=True, check=False, timeout=400)
    if re.search("Failed to establish a new connection|Could not (resolve|connect)|Unable to locate", done.stderr):
        refuse(f"needs pip's index and Debian's archive: {done.stderr[-300:]}")
    assert done.returncode == 0, done.stdout + done.stderr


def fetch_wheels(source: Path, python: str, directory: Path, *more: str) -> None:
    """Fill a directory with the wheels that `make install` of this source needs, without compiling."""
    with tempfile.TemporaryDirectory() as environment:
        fetched(python, "-m", "venv", environment)
        pip = ("env", "TOTEMD_COMPILE=0", f"{environment}/bin/pip", "wheel", "--quiet", "--wheel-dir", directory)
        fetched(*pip, "--constraint", source / "constraints.txt", f"{source}[web]", "hatchling", "shtab", *more)
