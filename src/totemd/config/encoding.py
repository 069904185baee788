"""Decoding of a configuration file's bytes, whichever editor wrote them.

Files are UTF-8. Invalid bytes are harmless in comments and names, so they are preserved as PEP 383 surrogates, which
`legible` turns into readable escapes.
"""

import codecs
from typing import Final

from totemd.errors import ConfigError

_SAMPLE_BYTES: Final = 64

_BYTE_ORDER_MARKS: Final = (
    # Check UTF-32 first, because its byte-order mark begins with that of UTF-16.
    (codecs.BOM_UTF32_LE, "UTF-32"),
    (codecs.BOM_UTF32_BE, "UTF-32"),
    (codecs.BOM_UTF16_LE, "UTF-16"),
    (codecs.BOM_UTF16_BE, "UTF-16"),
)


def decode(data: bytes, file: str) -> str:
    """Decode the contents of `file` and strip any byte-order mark. Raise ConfigError for UTF-16 and UTF-32."""
    encoding = _wide_encoding(data)
    if encoding:
        raise ConfigError(
            f"the file is encoded in {encoding}, not UTF-8; "
            f"save it as UTF-8, or convert it: iconv -f {encoding} -t UTF-8 {file} > new.conf",
            file=file,
        )
    # A power failure may leave a trailing block of NULs.
    return data.removeprefix(codecs.BOM_UTF8).rstrip(b"\0").decode("utf-8", "surrogateescape")


def _wide_encoding(data: bytes) -> str:
    """Return "UTF-16" or "UTF-32" if `data` is in that encoding, and "" otherwise."""
    for mark, name in _BYTE_ORDER_MARKS:
        if data.startswith(mark):
            return name
    begin = data[:_SAMPLE_BYTES]
    # Without a byte-order mark, UTF-16 shows itself by a NUL in every other byte.
    wide = any(begin[offset::2].count(0) * 2 > len(begin[offset::2]) for offset in (0, 1))
    return "UTF-16" if wide and begin.strip(b"\0") else ""


def legible(text: str) -> str:
    r"""Return `text` with \xNN for each byte that was not valid UTF-8."""
    return octets(text).decode("utf-8", "backslashreplace")


def octets(text: str) -> bytes:
    """Convert text from a configuration file back to its original bytes, including any that were not valid UTF-8."""
    try:
        return text.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        # The text did not come from a file: it has surrogates that do not stand for a byte.
        return text.encode("utf-8", "surrogatepass")
