"""`totemd-files mount` as a process."""

import subprocess
import sys
from contextlib import contextmanager

from totemd.files.mount.mountpoint import FILES, mounted_source
from totemd_lab.waiting import wait_until


@contextmanager
def mounted(socket, directory):
    """Mount the files of the store at `socket`; yields the main process."""
    process = subprocess.Popen(
        [sys.executable, "-m", "totemd.cli.files_daemon", "mount", directory, "--socket", socket]
    )
    try:
        assert wait_until(lambda: mounted_source(directory) == FILES, 30)
        # Blocks until the second process answers.
        directory.stat()
        yield process
    finally:
        process.terminate()
        process.wait(30)
