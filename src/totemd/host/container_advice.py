"""Advice is written for systemd. In the container image, its commands are replaced on the way to the user."""

import re
from typing import Final

from totemd.host.container import in_image

_UNIT: Final = r"totemd(?:-files|-web|-alerts)?(?:\.service)?(?![\w@-])"
"""The units whose programs the image runs. Advice on any other unit is about a host, and stays."""

_REPLACEMENTS: Final = (
    (r"systemctl (?:start|enable --now) totemd-files(?![\w-])", "docker exec CONTAINER totemd-files serve"),
    (r"systemctl (?:start|enable --now) totemd-web", "docker exec CONTAINER totemctl web serve"),
    (
        r"systemctl (?:start|enable --now) totemd-alerts",
        "docker exec --detach CONTAINER totemctl alerts follow --here --state-dir /var/lib/totemd",
    ),
    (rf"systemctl (?:start|enable --now) {_UNIT}", "docker start CONTAINER"),
    (rf"systemctl stop {_UNIT}", "docker stop CONTAINER"),
    (rf"systemctl (?:restart|kill --signal=CONT)(?: {_UNIT})+", "docker restart CONTAINER"),
    (rf"systemctl thaw {_UNIT}", "docker unpause CONTAINER"),
    (rf"systemctl cat {_UNIT}", "docker inspect CONTAINER"),
    (rf"(?:systemctl status|journalctl -u) {_UNIT}", "docker logs CONTAINER"),
    (r"journalctl (?:-k|--dmesg)", "dmesg"),
)


def suited(advice: str) -> str:
    """Return `advice` with commands that work where this process runs. Other nodes are assumed to run alike."""
    for pattern, replacement in _REPLACEMENTS if in_image() else ():
        # A text that needs no change keeps its type, and with it the places where it mentions nodes.
        if re.search(pattern, advice):
            advice = re.sub(pattern, replacement, advice)
    return advice
