"""Fetches the list of the units and payloads that a joining host must guard (JOIN-35).

The daemon knows nothing about highly available services, so a child process reads them from the shared files.
"""

import subprocess
import sys
from pathlib import Path
from typing import Final

from totemd.errors import OperatorError
from totemd.files.reserved import SERVICES_FLAG
from totemd.host.guard_files import GUARDS, UNITS
from totemd.host.paths import find_visible_paths, path_exists
from totemd.managed.join.messages import GUARDS_MAX

FLAG: Final = Path("/run/totemd-files", SERVICES_FLAG)
COMMAND: Final = (sys.executable, "-P", "-m", "totemd.cli.cluster.guards")
TIMEOUT_S: Final = 40.0
"""Shorter than the joining host waits for an answer."""


def read_guards() -> bytes:
    """Return the list, which is empty if this node knows of no service. Blocks, and raises OperatorError."""
    try:
        # The flag goes when the store stops, but the guards stay.
        if not (path_exists(FLAG) or any(find_visible_paths(UNITS, GUARDS))):
            return b""
        done = subprocess.run(COMMAND, stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT_S, check=False)
    except subprocess.TimeoutExpired:
        raise OperatorError(f"totemd-files has not answered within {TIMEOUT_S:g} s") from None
    except OSError as error:
        raise OperatorError(str(error)) from None
    if done.returncode:
        last_line = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise OperatorError(last_line[:500] or f"exit status {done.returncode}")
    if len(done.stdout) > GUARDS_MAX:
        raise OperatorError(f"their list has more than {GUARDS_MAX} bytes")
    return done.stdout
