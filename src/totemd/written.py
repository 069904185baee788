"""Reads text that a person wrote, whichever editor saved it and wherever it was pasted from.

Line numbers are kept. Errors never quote the text, which may hold secrets. corosync.conf is not read here,
because it has to be read as corosync reads it.
"""

import re
from collections.abc import Iterator
from typing import Final

from totemd.errors import OperatorError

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


def decode_text(data: bytes, source: str) -> str:
    """Return the normalized text of a file in UTF-8. Raise OperatorError, which names `source`."""
    try:
        text = normalized(data.decode())
    except UnicodeDecodeError as error:
        number = normalized(data[: error.start].decode()).count("\n") + 1
        raise OperatorError(f"{source} is not UTF-8 text: correct line {number}, or save the file as UTF-8") from None
    for number, line in enumerate(text.split("\n"), 1):
        if "\0" in line:
            raise OperatorError(f"{source} is not UTF-8 text: line {number} contains a null byte; save it as UTF-8")
        if line.lstrip().startswith("\x1b["):
            raise OperatorError(f"{source}, line {number}: remove the terminal's colour codes")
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
