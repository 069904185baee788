"""Reads a proposed configuration."""

from totemd.admin.errors import CommandError
from totemd.admin.given_files import read_given
from totemd.config.encoding import decode, legible
from totemd.config.parser import FILE_SIZE_MAX
from totemd.errors import ConfigError


def read_text(path: str) -> str:
    """Return the text of a file, or of standard input for "-". Raise CommandError or ConfigError if unusable."""
    data = read_given(path, FILE_SIZE_MAX)
    if not data.strip():
        raise CommandError(f"{path if path != '-' else 'standard input'} is empty")
    text = decode(data)
    for number, line in enumerate(text.split("\n"), 1):
        if legible(line) != line:
            # Reject the text rather than guess its encoding and send the guess to all nodes.
            raise ConfigError(
                f'"{legible(line).strip()}" is not UTF-8, which a replicated configuration requires; save the file as '
                f"UTF-8, or convert it, for example: iconv -f WINDOWS-1252 -t UTF-8 {path} > new.conf",
                file=path,
                line=number,
            )
    return text
