"""Interprets what the daemon of a managed cluster reports about this node's corosync.conf."""

from totemd.client.config_records import ConfigurationVersion
from totemd.errors import printable


def has_manual_edits(version: ConfigurationVersion) -> bool:
    """Return whether the daemon could read this node's corosync.conf and found manual edits in it."""
    # The daemon also sets `edited` for a file that it cannot read. Only `problem` tells the two cases apart.
    return version.edited and not version.problem.startswith(("cannot read ", "cannot be read"))


def file_problem(version: ConfigurationVersion) -> str:
    """Return the problem that the daemon reports for this node's corosync.conf, as a sentence that names the file."""
    names_file = version.problem.startswith("cannot read ")
    return printable(version.problem if names_file else f"{version.file} {version.problem}")
