"""Carries the table through a start, reload or stop of nftables.service, which usually flushes all tables.

A wrapper is mounted over nft for that unit alone. So it also covers an administrator's own commands and scripts.
"""

from pathlib import Path
from typing import Final

from totemd.firewall.ruleset import REMOVAL, TABLE
from totemd.host.paths import path_exists

UNIT: Final = "nftables.service"
DROP_IN: Final = Path(f"/run/systemd/system/{UNIT}.d/zz-totemd.conf")
"""It sorts last, because another drop-in may reset the list of mounts."""


def _mounts(nft: Path, real_nft: Path, stand_in: Path) -> str:
    return f"BindReadOnlyPaths=-{nft}:{real_nft} -{stand_in}:{nft}"


def is_installed(nft: Path, real_nft: Path, stand_in: Path) -> bool:
    """Return whether the script from `installer` has nothing to do."""
    return path_exists(DROP_IN) and _mounts(nft, real_nft, stand_in) in DROP_IN.read_text(errors="replace").splitlines()


def installer(nft: Path, real_nft: Path, stand_in: Path) -> str:
    """Return a script that makes the unit see `stand_in` at `nft`, and that program at `real_nft`, until a reboot."""
    return f"""\
set -e
mounts='{_mounts(nft, real_nft, stand_in)}'
# The mount would inherit noexec from the wrapper's file system.
executable='ExecPaths=-{nft}'
! grep -qsxF "$mounts" '{DROP_IN}' || exit 0
touch '{real_nft}'
# On a host that forbids the mounts or the wrapper, the drop-in would break the unit.
systemd-run --quiet --collect --property=Type=oneshot --property="$mounts" --property="$executable" '{nft}' --version
mkdir -p '{DROP_IN.parent}'
printf '%s\\n' '[Service]' "$mounts" "$executable" >'{DROP_IN}'
systemctl daemon-reload
"""


def wrapper(nft: Path, saved: Path) -> str:
    """Return a script that stands in for the program `nft`. `saved` is the file that loads the table."""
    return f"""\
#!/bin/sh
# Runs nft and puts totemd's table back in the same transaction, so that no packet passes between the two.
nft='{nft}' saved='{saved}' input= is_piped=
table=$("$nft" list table {TABLE} 2>/dev/null) || exec "$nft" "$@"

combined() {{
    file= commands= next=
    # Only the options stay in "$@".
    for word; do
        shift
        case $next:$word in
        file:*) file=$word next= ;;
        value:*) set -- "$@" "$word"; next= ;;
        :-f | :--file) next=file ;;
        :--file=*) file=${{word#*=}} ;;
        :-f*) file=${{word#-f}} ;;
        :-[a-z]f) set -- "$@" "${{word%f}}"; next=file ;;
        :-[ID] | :--includepath | :--define) set -- "$@" "$word"; next=value ;;
        :-*) set -- "$@" "$word" ;;
        *) commands="$commands $word" ;;
        esac
    done
    case $file in
    '') input=$commands ;;
    - | /dev/stdin) input=$(cat) || exit; commands=$input is_piped=1 ;;
    *)
        # Anything else could be read only once.
        [ -f "$file" ] || return
        case $file in /*) ;; *) file=./$file ;; esac
        input=$(cat "$file") commands="include \\"$file\\"" ;;
    esac
    # Other commands run as they are, since they may add elements to the table's sets.
    case $input in *flush*ruleset* | *include*) ;; *) return 1 ;; esac
    printf '%s\\n' "$commands" '{REMOVAL}' "$table" | "$nft" "$@" -f - 2>/dev/null && return
    # nft cannot read back every element of a dynamic set.
    printf '%s\\n' "$commands" "include \\"$saved\\"" | "$nft" "$@" -f - 2>/dev/null
}}

combined "$@" && exit
if [ "$is_piped" ]; then printf '%s\\n' "$input" | "$nft" "$@"; else "$nft" "$@"; fi || exit
"$nft" list table {TABLE} >/dev/null 2>&1 || "$nft" -f "$saved" || true
"""
