"""The request `files_usage`, and its reply."""

from totemd.client._decoding import decode
from totemd.client.requests import Request
from totemd.record import record


@record
class DirectoryUsage:
    """What lies below a directory, and its quota. A quota of 0 is no limit."""

    path: str
    bytes: int
    entries: int
    quota_bytes: int
    quota_entries: int


@record
class OwnerUsage:
    """What belongs to one user."""

    owner: str
    bytes: int
    entries: int


@record
class FileUsage:
    """Who uses the space below a directory, largest first. `is_cut` means that smaller ones are left out."""

    total: DirectoryUsage
    directories: tuple[DirectoryUsage, ...]
    owners: tuple[OwnerUsage, ...]
    is_cut: bool


def usage(path: str, depth: int) -> Request[FileUsage]:
    """Count what lies below a directory, and below its subdirectories down to `depth` levels."""
    return Request("files_usage", {"path": path, "depth": depth}, lambda value: decode(FileUsage, value))
