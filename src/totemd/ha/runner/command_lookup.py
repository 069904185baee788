"""Tells whether a shell command could be run on this host, without running it."""

import re
import shlex
from collections.abc import Iterator
from typing import Final

from totemd.ha.runner.checks import run_command

SYNTAX_ERROR: Final = 2
NOT_EXECUTABLE: Final = 126
NOT_FOUND: Final = 127

_QUOTED: Final = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\"""")
_SUBSTITUTION: Final = re.compile(r"\$[({]|`")
_NO_CHAIN: Final = re.compile(r"[;(#\n]|[|>]\||(?<![&<>])&(?!&)")
_PROGRAM: Final = re.compile(r"\s*([\w./+-]+)(?:\s|$)")
# A builtin ends the search: `cd`, `.` or `test` may decide what the later names mean, or whether they matter.
_SCRIPT: Final = f"""
printf %s "$1" | /bin/sh -n || exit
shift
for name; do
    case $name in */*) path=$name ;; *) path=$(command -v -- "$name") || exit {NOT_FOUND} ;; esac
    case $path in */*) ;; *) exit 0 ;; esac
    test -e "$path" || exit {NOT_FOUND}
    test -f "$path" && test -x "$path" || exit {NOT_EXECUTABLE}
    read -r first _ <"$path"
    case $first in '#!/'*) test -e "${{first#??}}" || exit {NOT_FOUND} ;; esac
done
"""


async def look_up(command: str, timeout_s: float) -> int | None:
    """Return the status with which the shell would reject the command, or else 0. None means that it is unknown."""
    arguments = shlex.join([command, *_programs(command)])
    try:
        status = await run_command(f"set -- {arguments}{_SCRIPT}", {}, timeout_s, bytearray())
    except OSError, ValueError:
        return None
    return status if status in (0, SYNTAX_ERROR, NOT_EXECUTABLE, NOT_FOUND) else None


def _programs(command: str) -> Iterator[str]:
    """Yield the programs that a plain chain with `|` and `&&` needs. Any other command may do without some."""
    bare = _QUOTED.sub("$", command)
    if _SUBSTITUTION.search(command) or _NO_CHAIN.search(bare):
        return
    for part in re.split(r"&&|\|", bare):
        if not (found := _PROGRAM.match(part)):
            return
        yield found[1]
