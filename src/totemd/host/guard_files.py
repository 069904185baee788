"""Where the guards of the services' units are. `ha` writes them, and the daemon, which may not import it, looks too."""

from pathlib import Path
from typing import Final

UNITS: Final = Path("/etc/systemd/system")
DROP_IN: Final = "zz-totemd-service.conf"
"""The file name of totemd's systemd drop-in. It sorts after override.conf, and so takes precedence over it."""
GUARDS: Final = f"*.d/{DROP_IN}"
"""Matches all guards in UNITS."""
