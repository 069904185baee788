"""Checks that a DRBD resource cannot lose acknowledged writes, as it runs and as its file describes it (DRBD-1)."""

import os
import re
import shutil
import sys
from collections.abc import Iterable, Mapping
from typing import Final
from xml.etree import ElementTree

from totemd.errors import OperatorError
from totemd.ha.definitions import Unsafe
from totemd.ha.storage.drbd.resource import Resource, run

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


def _corrections(volumes: Iterable[Mapping[str, str]]) -> list[str]:
    """Return the sections that would make these volumes' options safe."""
    given, lines = [{**_UNSAFE_DEFAULTS, **one} for one in volumes], []
    for section, options in SAFE.items():
        wrong = [key for key, safe in options.items() if any(one.get(key, safe[0]) not in safe for one in given)]
        if wrong:
            lines.append(f"{section} {{ {' '.join(f'{key} {options[key][0]};' for key in wrong)} }}")
    return lines


def _running(shown: str) -> list[dict[str, str]]:
    head, *volumes = re.split(r"\bvolume \d+ \{", shown)
    # A detached disk has no options.
    detached = "".join(f"\n{key} {safe[0]};" for key, safe in SAFE["disk"].items())
    texts = (head + (one if "meta-disk" in one else detached) for one in volumes)
    return [{key: value or "yes" for key, value in re.findall(r"(?m)^\s*([\w-]+)\s*([\w-]*);", one)} for one in texts]


def _configured(name: str) -> list[dict[str, str]]:
    try:
        root = ElementTree.fromstring(run("drbdadm", "dump-xml", "all"))
    except ElementTree.ParseError as error:
        raise OperatorError(f"cannot parse the output of `drbdadm dump-xml all`: {error}") from None
    resource, me, found = f"resource[@name='{name}']", os.uname().nodename, []
    for host in root.findall(f"{resource}/host"):
        for volume in host.findall("volume") if me in host.get("name", "").split() else ():
            options = {}
            for place in (*root.findall("common"), *root.findall(resource), host, volume):
                for option in place.findall("section/option"):
                    key = option.get("name", "")
                    options[key.removeprefix("no-")] = option.get("value", "no" if key.startswith("no-") else "yes")
            found.append(options)
    if not found:
        raise OperatorError(f"DRBD's configuration has no resource {name} with a section `on {me}`")
    return found


def _handler_corrections(options: Mapping[str, str]) -> list[str]:
    beside = os.pathsep.join(["/usr/local/sbin", os.path.dirname(sys.executable)])
    ours = _PROGRAM if shutil.which(_PROGRAM, path=HANDLER_PATH) else shutil.which(_PROGRAM, path=beside) or _PROGRAM
    lines = []
    for handler in ("fence-peer", "unfence-peer", "local-io-error"):
        match = re.fullmatch(rf"\s*((?:/\S*/)?{_PROGRAM})\s+drbd\s+{handler}\s*", options.get(handler, ""))
        if not (match and shutil.which(match[1], path=HANDLER_PATH)):
            lines.append(f'{handler} "{ours} drbd {handler}";')
    return [f"handlers {{ {' '.join(lines)} }}"] if lines else []


def check(resource: Resource) -> None:
    """Raise Unsafe with the lines to add, or OperatorError if the settings are unknown. Passes while it is down."""
    name, shown = resource.name, resource.show()
    lines = running = _corrections(_running(shown))
    try:
        if shown:
            volumes = _configured(name)
            lines = _corrections(volumes) + _handler_corrections(volumes[0])
    except OperatorError:
        if not running:
            raise
    if lines:
        raise Unsafe(f"DRBD resource {name} could lose writes: set `{' '.join(lines)}` and run `drbdadm adjust {name}`")
    if running:
        raise Unsafe(f"DRBD resource {name} runs without `{' '.join(running)}`: run `drbdadm adjust {name}`")


def review(name: str) -> None:
    """Raise OperatorError unless the resource is up, with safe settings."""
    check(resource := Resource(name))
    resource.look()
