"""Keeps fencing tokens increasing when a backup is imported into another file system."""

import re
import time

from totemd.client import Files
from totemd.client import files as file_requests
from totemd.client.errors import Refused
from totemd.record import record
from totemd.wire.epochs import REQUESTED_MAX, beyond_lost, clock_problem


@record
class Origin:
    """The version of the shared files, and the time, at which a backup was made; 0 if the backup does not say."""

    version: int = 0
    time_ns: int = 0

    def to_comment(self) -> str:
        """Return the text for the header of a tar archive's top directory."""
        return f"totemd version {self.version} at {self.time_ns}"


def origin_from_comment(comment: str) -> Origin:
    """Parse the result of `Origin.to_comment`. Any other text says nothing."""
    match = re.fullmatch(r"totemd version ([0-9]{1,19}) at ([0-9]{1,19})", comment)
    if match is None or int(match[1]) > REQUESTED_MAX or int(match[2]) >= 2**63:
        return Origin()
    return Origin(int(match[1]), int(match[2]))


def continue_above(files: Files, origin: Origin) -> str:
    """Lift the fencing tokens above those that the backup's cluster can have issued. Return a warning, or ""."""
    now_ns = time.time_ns()
    # With a wrong clock, each needless skip would use up versions.
    if files.status()["version"] < beyond_lost(origin.version, now_ns, origin.time_ns):
        try:
            files.call(file_requests.continue_above(origin.version, origin.time_ns))
        except Refused as error:
            if error.code != "access":
                raise
            return (
                "fencing tokens may be lower than those of the cluster that this data is from. To lift them, run "
                f"`totemctl cluster recover --tokens-above {origin.version}` as root"
            )
    return clock_problem(now_ns, origin.time_ns)
