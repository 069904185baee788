"""Decoding of a configuration file's bytes, whichever editor wrote them.

Files are UTF-8. Invalid bytes are harmless in comments and names, so they are preserved as PEP 383 surrogates, which
`legible` turns into readable escapes.
"""


def decode(data: bytes) -> str:
    """Decode the contents of a file, and strip any byte-order mark."""
    # A power failure may leave a trailing block of NULs.
    return data.rstrip(b"\0").decode("utf-8-sig", "surrogateescape")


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
