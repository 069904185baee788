"""Decides which node runs each highly available service, without IO (protocol/, chapter "Service ownership")."""

from typing import Final

# Defined here so that the daemon need not load the rest of this package.
RUNNERS: Final = b"totemd.services/"
"""Each runner joins a process group whose name is this prefix followed by the runner's instance id."""
