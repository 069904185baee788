"""Reads text that a person wrote, whichever editor saved it and wherever it was pasted from.

Line numbers are kept. Errors never quote the text, which may hold secrets. corosync.conf uses only `wide_encoding`,
because it has to be read as corosync reads it.
"""

import codecs
import re
from collections.abc import Iterator
from typing import Final

from totemd.errors import OperatorError

_SAMPLE_BYTES: Final = 64
_INVISIBLE: Final = "\ufeff\u200b\u200e\u200f\u2060"
_BLANK: Final = rf"(?:[^\S\n]|[{_INVISIBLE}])"
_SHELL_TOKEN: Final = rf"""(?x)
    (?P<continued> \\ (?:{_BLANK}++ (?:\#.*)?)? \n )
  | (?P<blank> \s )
  | '(?P<single> [^'\n]* )'
  | "(?P<double> (?:[^"\\\n] | \\[\s\S])* )"
  | \\(?P<escaped> . )
  | (?P<invisible> [{_INVISIBLE}] )
  | (?P<plain> [^\s'"\\{_INVISIBLE}]+ )
"""
_OPEN_CURLY_QUOTE: Final = "(?:^|=)[\u2018\u201c\u201e][^\u2018\u2019\u201c\u201d]*$"


def wide_encoding(data: bytes) -> str:
    """Return a name such as "UTF-16-LE" if `data` is in UTF-16 or UTF-32, and "" otherwise."""
    # UTF-32 comes first, because its byte-order mark begins with that of UTF-16.
    for name in ("UTF-32-LE", "UTF-32-BE", "UTF-16-LE", "UTF-16-BE"):
        if data.startswith(getattr(codecs, f"BOM_UTF{name[4:6]}_{name[7:]}")):
            return name
    begin = data[:_SAMPLE_BYTES]
    # Without a byte-order mark, UTF-16 shows itself by a NUL in every other byte.
    for half, name in ((begin[1::2], "UTF-16-LE"), (begin[::2], "UTF-16-BE")):
        if half.count(0) * 2 > len(half) and begin.strip(b"\0"):
            return name
    return ""


def decode_loosely(data: bytes) -> str:
    """Return normalized text, with U+FFFD for what cannot be decoded."""
    return normalized(data.decode(wide_encoding(data) or "utf-8", "replace"))


def decode_text(data: bytes, source: str) -> str:
    """Return the normalized text of UTF-8, UTF-16 or UTF-32. Raise OperatorError, which names `source`.

    Other encodings are not guessed, but pass where they cannot matter: in lines that are comments.
    """
    text = decode_loosely(data)
    for number, line in enumerate(text.split("\n"), 1):
        if "\0" in line:
            raise OperatorError(f"{source} is not UTF-8 text: line {number} contains a null byte")
        if line.lstrip().startswith("\x1b["):
            raise OperatorError(f"{source}, line {number}: remove the terminal's colour codes")
        if "\ufffd" in line and not line.lstrip().startswith("#"):
            raise OperatorError(f"{source} is not UTF-8 text: correct line {number}, or save the file as UTF-8")
    return text


def normalized(text: str) -> str:
    """Return `text` with Unix line ends, and without byte-order marks and the like at the ends of its lines."""
    lines = re.split(r"\r{0,2}\n|\r", text.removesuffix("\x1a"))
    return "\n".join(line.strip(_INVISIBLE) for line in lines)


def plain_spaces(text: str) -> str:
    """Replace no-break and other spaces by plain ones, and drop invisible characters, except in double quotes."""

    def plain(found: re.Match[str]) -> str:
        return found[1] or ("" if found[0] in _INVISIBLE else " ")

    spaced = re.sub(rf'("[^"]*"|#.*|\t)|{_BLANK}', plain, text)
    return re.sub(r'("[^"]*"|#.*)|\\[ \t]+(?=\n)', lambda found: found[1] or "\\", spaced)


def shell_words(text: str, source: str) -> Iterator[list[tuple[int, str]]]:
    """Yield the words of each line, each with its line number. Raise OperatorError, which names `source`.

    Quotes, `#` at the start of a word and a backslash at the end of a line work as in a shell. Nothing expands.
    """
    # shlex would also start a comment within a word, as in a URL or a password.
    text, pattern = normalized(text) + "\n\n", re.compile(_SHELL_TOKEN)
    words: list[tuple[int, str]] = []
    position, number, in_word = 0, 1, False
    while position < len(text):
        if text[position] == "#" and not in_word:
            position = text.index("\n", position)
        token = pattern.match(text, position)
        if token is None:
            raise OperatorError(f"{source}, line {number}: a quote is not closed")
        kind = token.lastgroup or ""
        piece = token[kind]
        if kind == "plain" and re.search(_OPEN_CURLY_QUOTE, piece):
            raise OperatorError(f"{source}, line {number}: replace the typographic quotes by straight ones")
        if kind == "double":
            piece = re.sub(r'\\(["\\])|\\\n', r"\1", piece)
        if kind == "blank":
            in_word = False
            if piece == "\n" and words:
                yield words
                words = []
        elif kind not in ("continued", "invisible"):
            begun_at, begun = words.pop() if in_word else (number, "")
            words.append((begun_at, begun + piece))
            in_word = True
        position, number = token.end(), number + token[0].count("\n")
