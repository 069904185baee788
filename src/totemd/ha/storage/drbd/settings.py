"""Checks that a DRBD resource cannot lose acknowledged writes, as it runs and as its file describes it (DRBD-1)."""

import os
import re
import shutil
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Final
from xml.etree import ElementTree

from totemd.errors import OperatorError
from totemd.ha.definitions import Unsafe
from totemd.ha.storage.drbd import layout
from totemd.ha.storage.drbd.resource import Resource

HANDLER_PATH: Final = "/sbin:/usr/sbin:/bin:/usr/bin"
"""The PATH that the kernel gives to handlers."""
SAFE: Final[Mapping[str, Mapping[str, tuple[str, ...]]]] = {
    "options": {"on-no-data-accessible": ("suspend-io",)},
    "net": {
        "protocol": ("C",),
        "allow-two-primaries": ("no",),
        "after-sb-0pri": ("disconnect", "discard-zero-changes"),
        "after-sb-1pri": ("disconnect", "consensus"),
        "after-sb-2pri": ("disconnect",),
        "rr-conflict": ("disconnect",),
        "on-congestion": ("block",),
        # In seconds and in tenths. Together they stay below HANDSHAKE_S.
        "ping-int": ("10", *map(str, range(1, 21))),
        "ping-timeout": ("5", *map(str, range(1, 51))),
    },
    "disk": {
        "fencing": ("resource-and-stonith",),
        "on-io-error": ("call-local-io-error",),
        "disk-flushes": ("yes",),
        "md-flushes": ("yes",),
    },
}
"""The allowed values by section. The first is DRBD's default, except for these:"""
_UNSAFE_DEFAULTS: Final = {"fencing": "dont-care", "on-no-data-accessible": "io-error", "on-io-error": "detach"}

_PROGRAM: Final = "totemd-services"
_HANDLERS: Final = ("fence-peer", "unfence-peer", "local-io-error")


def _corrections(volumes: Sequence[Mapping[str, str]]) -> list[str]:
    """Return the sections that would make these volumes' options safe."""
    sections = []
    for section, options in SAFE.items():
        statements = []
        for key, allowed in options.items():
            recommended = allowed[0]
            default = _UNSAFE_DEFAULTS.get(key, recommended)
            if any(volume.get(key, default) not in allowed for volume in volumes):
                statements.append(f"{key} {recommended};")
        if statements:
            sections.append(_section(section, statements))
    return sections


def _section(name: str, statements: list[str]) -> str:
    return f"{name} {{ {' '.join(statements)} }}"


def _running(shown: str) -> list[dict[str, str]]:
    """Return each volume's options in the output of `drbdsetup show`."""
    shared_text, *volume_texts = re.split(r"\bvolume \d+ \{", shown)
    volumes = []
    for text in volume_texts:
        options = _shown_options(shared_text)
        if "meta-disk" in text:
            options |= _shown_options(text)
        else:
            # A detached disk has no options, so none of them is wrong.
            options |= {key: allowed[0] for key, allowed in SAFE["disk"].items()}
        volumes.append(options)
    return volumes


def _shown_options(text: str) -> dict[str, str]:
    statements = re.findall(r"(?m)^\s*([\w-]+)\s*([\w-]*);", text)
    return {key: value or "yes" for key, value in statements}


def _configured(name: str, root: ElementTree.Element) -> list[dict[str, str]]:
    """Return the options and handlers that DRBD's files give to each of this host's volumes."""
    resource = f"resource[@name='{name}']"
    hostname = os.uname().nodename
    shared = root.findall("common") + root.findall(resource)
    volumes = []
    for host in root.findall(f"{resource}/host"):
        if hostname in host.get("name", "").split():
            volumes += [_inherited_options([*shared, host, volume]) for volume in host.findall("volume")]
    if not volumes:
        raise OperatorError(f"DRBD's configuration has no resource {name} with a section `on {hostname}`")
    return volumes


def _inherited_options(outermost_first: list[ElementTree.Element]) -> dict[str, str]:
    options = {}
    for element in outermost_first:
        for option in element.findall("section/option"):
            key = option.get("name", "")
            implied = "no" if key.startswith("no-") else "yes"
            options[key.removeprefix("no-")] = option.get("value", implied)
    return options


def _handler_corrections(options: Mapping[str, str]) -> list[str]:
    """Return the section that would make DRBD call our handlers, unless it does."""
    statements = []
    for handler in _HANDLERS:
        match = re.fullmatch(rf"\s*(?P<program>(?:/\S*/)?{_PROGRAM})\s+drbd\s+{handler}\s*", options.get(handler, ""))
        would_run = match and shutil.which(match["program"], path=HANDLER_PATH)
        if not would_run:
            statements.append(f'{handler} "{_handler_program()} drbd {handler}";')
    if not statements:
        return []
    return [_section("handlers", statements)]


def _handler_program() -> str:
    """Return the name or the path by which the kernel finds our program."""
    if shutil.which(_PROGRAM, path=HANDLER_PATH):
        return _PROGRAM
    elsewhere = os.pathsep.join(["/usr/local/sbin", os.path.dirname(sys.executable)])
    return shutil.which(_PROGRAM, path=elsewhere) or _PROGRAM


def check(resource: Resource, read_files: Callable[[], ElementTree.Element] = layout.read_files) -> str:
    """Raise Unsafe with the lines to add, or OperatorError if the settings are unknown. Passes while it is down.

    Return a warning about settings that lose no write, but can stop all writing; or "".
    """
    name = resource.name
    shown = resource.show()
    if not shown:
        return ""
    running = _running(shown)
    kernel_lacks = _corrections(running)
    try:
        volumes = _configured(name, read_files())
        # All volumes have the same handlers.
        file_lacks = _corrections(volumes) + _handler_corrections(volumes[0])
    except OperatorError:
        # An unreadable file must not hide that the running settings are unsafe.
        if not kernel_lacks:
            raise
        file_lacks = kernel_lacks
    adjust = f"run `drbdadm adjust {name}`"
    if file_lacks:
        raise Unsafe(f"DRBD resource {name} could lose writes: set `{' '.join(file_lacks)}` and {adjust}")
    if kernel_lacks:
        raise Unsafe(f"DRBD resource {name} runs without `{' '.join(kernel_lacks)}`: {adjust}")
    if any(options.get("ko-count") == "0" for options in running + volumes):
        danger = "so it waits forever for a standby whose disk hangs"
        return f"DRBD resource {name} has `ko-count 0`, {danger}: remove that line and {adjust}"
    return ""


def review(name: str) -> None:
    """Raise OperatorError unless the resource is up, with safe settings."""
    resource = Resource(name)
    check(resource)
    resource.look()
