"""Masks the secrets in configuration files, JSON and logs, by their names and their forms."""

import re
from collections.abc import Sequence
from typing import Final

from totemd.limits import SERVICE_LOG_LINE_MAX

MASK: Final = "***"

# Matched against a name in lower case, with its words joined by "_". The ring's token is not a secret.
_SECRET_NAME: Final = re.compile(
    r"passw(or)?d|passphrase|secret|credential|(^|_)(pass|pw|pwd|psk|pin|community|authorization)[0-9]*$"
    r"|key[0-9]*$|(api|auth|access|bearer|bot|refresh|session)_?token$"
)
_PUBLIC_NAME: Final = re.compile(r"(file|path|dir|public_?key)$")
_WORD_BOUNDARY: Final = re.compile(r"[-/]|(?<=[a-z])(?=[A-Z])")

# "set to" is how the configuration history describes a change.
_ASSIGNMENT: Final = re.compile(r"(?<![\w/-])(?:([\w/-]+)(?:[ \t]*[:=][ \t]*| set to )|--([\w-]+)[ \t]+)(?=\S)")
_JSON_MEMBER: Final = re.compile(r"""(["'.]([\w/-]+)["']\s*:\s*)("(?:[^"\\\n]|\\.)*"|[^\s,{}\[]+)""")
_BY_FORM: Final = (
    re.compile(r"(totemd[tw]?[0-9]+-)[A-Za-z0-9_-]{20,}"),
    re.compile(r"(-----BEGIN [A-Z ]*PRIVATE KEY-----)[^-]*"),
    re.compile(r"(://[^\s/:@]*:)[^\s/@]+(?=@)"),
)
"""Tickets and API tokens, private keys, and the password in a URL."""

_KEY_MARKER: Final = re.compile(r"-----(BEGIN|END) [A-Z ]*PRIVATE KEY(?: BLOCK)?-----")
_BASE64: Final = re.compile(r"[A-Za-z0-9+/]{60,}")
"""A full line of a key has 64 to 76 characters."""
_CUT_URL: Final = re.compile(r"(://[^\s/:@]*:)[^\s/@]+$")
_CUT_MEMBER: Final = re.compile(r"""(["'.]([\w/-]+)["']\s*:\s*)("(?:[^"\\]|\\.)*\\?)$""")


def _is_secret(name: str) -> bool:
    name = _WORD_BOUNDARY.sub("_", name).lower()
    return bool(_SECRET_NAME.search(name)) and not _PUBLIC_NAME.search(name)


def _masked_line(line: str) -> str:
    for found in _ASSIGNMENT.finditer(line):
        if _is_secret(found[1] or found[2]):
            return line[: found.end()] + MASK
    return line


def _masked_member(found: re.Match[str]) -> str:
    start, name, value = found.groups()
    # The statistics have counters such as "unknown_key".
    is_counter = name.endswith("_key") and value.isdecimal()
    return f'{start}"{MASK}"' if _is_secret(name) and not is_counter else found[0]


def without_secrets(text: str) -> str:
    """Return `text` with keys, passwords and tickets replaced by asterisks."""
    for secret in _BY_FORM:
        text = secret.sub(rf"\1{MASK}", text)
    return _JSON_MEMBER.sub(_masked_member, "\n".join(map(_masked_line, text.split("\n"))))


def masked_log(lines: Sequence[str]) -> list[str]:
    """Return an excerpt of a log without secrets, line for line. The excerpt may begin or end inside a private key."""
    masked: list[str] = []
    after_marker = 0
    for line in lines:
        marker = _KEY_MARKER.search(line)
        if marker and marker[1] == "END":
            # A key's last line is too short to be known by its form.
            masked[after_marker:] = [MASK] * (len(masked) - after_marker)
            line = MASK + line[marker.start() :]
        masked.append(_masked_log_line(line))
        if marker:
            after_marker = len(masked)
    return masked


def _masked_log_line(line: str) -> str:
    if len(line) == SERVICE_LOG_LINE_MAX:
        # The cut may have taken the "@" or the quote by which a secret is recognized.
        line = _CUT_URL.sub(rf"\1{MASK}", line)
        line = _CUT_MEMBER.sub(_masked_member, line)
    return without_secrets(_BASE64.sub(_masked_base64, line))


def _masked_base64(found: re.Match[str]) -> str:
    text = found[0]
    # Digests and the ids of containers are hexadecimal, in a single case.
    is_mixed_case = text not in (text.lower(), text.upper())
    return MASK if is_mixed_case else text
