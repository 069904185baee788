"""Carries the table through a start, reload or stop of nftables.service, which usually flushes all tables."""

import re
from pathlib import Path
from typing import Final

from totemd.firewall.ruleset import REMOVAL, TABLE

UNIT: Final = "nftables.service"
DROP_IN: Final = Path(f"/run/systemd/system/{UNIT}.d/00-totemd.conf")
"""It sorts first, so that an administrator's drop-ins still take effect."""

WRAPPER: Final = f"""\
# Usage: sh THIS SAVED_TABLE NFT ARGUMENT...
# Runs an nft command and puts totemd's table back in the same transaction, so that no packet passes between the two.
saved=$1 nft=$2
shift 2
table=$("$nft" list table {TABLE} 2>/dev/null) || exec "$nft" "$@"
commands=$*
[ "$#$1" = 2-f ] && commands="include \\"$2\\""
printf '%s\\n' "$commands" '{REMOVAL}' "$table" | "$nft" -f - 2>/dev/null && exit
# nft cannot read back every element of a dynamic set.
printf '%s\\n' "$commands" "include \\"$saved\\"" | "$nft" -f - 2>/dev/null && exit
"$nft" "$@" || exit
"$nft" -f "$saved" || true
"""


def overrides() -> list[Path]:
    """Return the administrator's drop-ins that replace the unit's commands, and so the wrapper."""
    files = sorted(Path(f"/etc/systemd/system/{UNIT}.d").glob("*.conf"))
    return [
        one for one in files if one.is_file() and re.search(rb"(?m)^Exec(Start|Reload|Stop)=\s*$", one.read_bytes())
    ]


def drop_in(unit: str, wrapper: str) -> str:
    """Return the settings that put `wrapper` before each nft command in the text of a unit; "" if it has none."""
    lines, unit = [], unit.replace("\\\n", " ")
    for key in ("ExecStart", "ExecReload", "ExecStop"):
        commands = re.findall(rf"(?m)^[ \t]*{key}[ \t]*=[ \t]*(.*)", unit)
        wrapped = [re.sub(r"^(-?)((/\S*/)?nft\s)", rf"\1{wrapper} \2", command) for command in commands]
        if wrapped != commands:
            lines += [f"{key}={command}\n" for command in ("", *wrapped)]
    return "".join(["[Service]\n", *lines]) if lines else ""
