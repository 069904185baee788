"""The names by which a daemon knows the totemd-services process of its node."""

from typing import Final

RUNNERS: Final = b"totemd.services/"
"""The name prefix of the cpg group that each totemd-services process joins. The process appends its own id."""
RUNNER_ENTRY: Final = "totemd.services"
"""The name of a runner's entry in its node's member record."""
RUNNER_VERSION_ENTRY: Final = "services.version"
"""The name of the entry with the runner's version."""
