"""The script that keeps the last table in force while totemd is removed, or its Python does not work."""

from pathlib import Path

from totemd.firewall.ruleset import TABLE


def script(*, saved: Path, listing: Path, unloaded: Path, wrap: Path) -> str:
    """Return a script that loads `saved` unless the table matches `listing`. Its caller holds the firewall's lock."""
    return f"""\
# totemd-firewall.service runs this when totemctl fails or is missing.
list() {{
    nft --stateless --terse list table {TABLE} 2>/dev/null | sed 's/# count [0-9]*//g'
}}

[ -e '{saved}' ] || exit 0
[ ! -e '{unloaded}' ] || exit 0
# Loading resets counters and dynamic sets, so an intact table is left alone.
if [ ! -s '{listing}' ] || ! list | cmp -s - '{listing}'; then
    nft -f '{saved}' || exit
    list >'{listing}'
fi
sh '{wrap}' 2>/dev/null || true
"""
