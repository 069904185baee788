"""The list of all management operations. totemctl does not import it, so that it loads only the one that it runs."""

from functools import cache
from importlib import import_module
from typing import Any, Final

from totemd.admin.operation import Declaration, Operation

AREAS: Final[dict[str, tuple[str, ...]]] = {
    "management": (
        "nodes.tickets",
        "nodes.nodelist",
        "nodes.daemons",
        "nodes.power",
        "nodes.fencing",
        "nodes.tokens",
        "hosts",
        "web_access",
        "firewall",
    ),
    "monitoring": ("monitoring.doctor", "monitoring.report"),
    "configuration": (
        "configuration.versions",
        "configuration.settings",
        "configuration.links",
        "configuration.witness",
        "disasters.backup",
    ),
    "files": (
        "files.changes",
        "files.secrecy",
        "files.versions",
        "files.restoring",
        "files.archives",
        "files.importing",
        "files.space",
        "files.replicas",
    ),
    "services": (
        "services",
        "service_files",
        "guests",
        "disasters.lost_disk",
    ),
}
"""The modules below `totemd.admin` that declare operations, by their tag in the OpenAPI document.

A module may also have `LOCAL`, the declarations of commands that work on this host only and need no `Session`.
"""


@cache
def operations(area: str | None = None) -> tuple[Operation[..., Any], ...]:
    """Return the operations of one area, or of all."""
    members = (member for module in _modules(area) for member in module.values())
    return tuple(dict.fromkeys(member for member in members if isinstance(member, Operation)))


def declarations() -> tuple[Declaration, ...]:
    """Return the declarations of all operations and local commands."""
    local = (each for module in _modules(None) for each in module.get("LOCAL", ()))
    return (*(each.declared for each in operations()), *local)


def _modules(area: str | None) -> list[dict[str, Any]]:
    names = [name for tag, names in AREAS.items() if area in (None, tag) for name in names]
    return [vars(import_module(f"totemd.admin.{name}")) for name in names]
