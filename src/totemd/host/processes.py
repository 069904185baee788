"""Looks up the name of a process by its pid, in /proc."""

from pathlib import Path


def process_name(pid: int) -> str:
    """Return a process's current name, or "" if it has exited or is in another pid namespace."""
    try:
        name = Path(f"/proc/{pid}/comm").read_bytes()
    except OSError:
        return ""
    return name.rstrip(b"\n").decode(errors="replace").replace("\0", "?")
