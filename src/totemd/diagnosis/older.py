"""The adapter for older daemons and stored events, which give some facts only as part of a sentence.

No other module takes totemd's sentences apart. `names.with_names` only puts names into them.
"""

import re
from typing import Final

from totemd.client.records import ClusterWarning

_NO_REMEDY: Final = {
    "options": "start the nodes that have not confirmed, with the same nodelist and quorum options as this node",
    "quarantine": "check the cables, switches and firewalls between the nodes",
}
"""The remedies for the warnings that have none."""
_WITH_COLON: Final = ("loss", "processor", "deaf", "unheard")
_DISK_FAULTS: Final = {
    "Read-only file system": "disk.read_only",
    "Operation not permitted": "disk.immutable",
    "Permission denied": "disk.owner",
    "Input/output error": "disk.error",
}


def problem_and_remedy(warning: ClusterWarning) -> tuple[str, str]:
    """Return the two parts of a warning."""
    problem, remedy = warning.problem or warning.text, warning.remedy
    if not warning.problem and warning.kind not in _NO_REMEDY:
        before, _, after = problem.rpartition(": " if warning.kind in _WITH_COLON else "; ")
        problem, remedy = (before, after) if before else (problem, "")
    return problem, remedy or _NO_REMEDY.get(warning.kind, "read the daemon's log on these nodes: journalctl -u totemd")


def failed_write(text: str) -> tuple[str, str] | None:
    """Return the code of the fault and the directory that a "disk_failed" event names, if it names both."""
    match = re.search(r"cannot write (/.+)/[^/:]+: ([^;]+)", text)
    return (_DISK_FAULTS[match[2]], match[1]) if match and match[2] in _DISK_FAULTS else None


def unwritable_database(error: str) -> str | None:
    """Return the directory of a database with an I/O error. SQLite reports an immutable file in this way."""
    match = re.match(r"(/.+)/[^/]+: disk I/O error", error)
    return match[1] if match else None


def service_of(text: str) -> str | None:
    """Return the service that the text of a "service_*" event names."""
    match = re.search(r" service ([^\s:]+)", text)
    return match[1] if match else None


def plain_reason(reason: str) -> str:
    """Reword the reason for a membership change: name no node twice, and write "node" before each list of ids."""
    repeated = r"^(node ([0-9]+) (?:joins|left|crashed)\b[^;]*); (?:joined|left with a goodbye|crashed): \2(?=;|$)"
    return re.sub(r"(?<=: )[0-9]+(?:, [0-9]+)*(?=;|$)", r"node \g<0>", re.sub(repeated, r"\1", reason))
