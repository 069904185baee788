"""Works out which programs a unit's command lines run, also through a shell. Nothing is executed."""

import os
import re
import shlex
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

FILE_BYTES_MAX: Final = 1 << 18
SHELLS_MAX: Final = 2
"""How many nested shells are followed."""
WORD_LENGTH_MAX: Final = 4096
SETTLE_S: Final = 2.0
"""Two writes this close together may leave a file with the same timestamps."""

_SHELL: Final = re.compile(r"(ba|da)?sh")
_PREFIXES: Final = ("exec", "env", "export", "sudo", "nohup", "command", "if", "then", "elif", "else", "do", "!", "{")
_ASSIGNMENT: Final = re.compile(r"([A-Za-z_]\w*)=(.*)", re.DOTALL)
_VARIABLE: Final = re.compile(r"\$(\w+)|\$\{(\w+)\}")
_OWN_DIRECTORY: Final = re.compile(r'\$\(dirname "?\$0"?\)')
_REDIRECTION: Final = re.compile(r"(?<=\s)[\d&]?>>?&? ?[\w./-]+")


class Command(NamedTuple):
    """A call of a program. A word or directory that still has a "$" is not known."""

    words: Sequence[str]
    directory: str
    environment: dict[str, str]
    is_root: bool = True

    @property
    def program(self) -> str:
        return os.path.basename(self.words[0])

    def path(self, name: str) -> str:
        return os.path.normpath(os.path.join(self.directory, name))


def stamp(path: str | Path) -> object:
    """Return a value that equals a later one only if the file or directory has not changed."""
    try:
        status = os.stat(path)
    except (FileNotFoundError, ValueError):
        return None
    except OSError:
        return object()
    if abs(time.time() - status.st_ctime) < SETTLE_S:
        return object()
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


class Files:
    """Reads small text files, and remembers their stamps and which of them were missing."""

    def __init__(self) -> None:
        self.missing: list[str] = []
        self.stamps: dict[str, object] = {}

    def depend_on(self, path: str) -> None:
        self.stamps.setdefault(path, stamp(path))

    def have_changed(self) -> bool:
        return any(stamp(path) != before for path, before in self.stamps.items())

    def read(self, path: str, *, optional: bool = False) -> str:
        self.depend_on(path)
        with suppress(FileNotFoundError):
            if os.path.isfile(path):
                with Path(path).open(errors="replace") as file:
                    return file.read(FILE_BYTES_MAX)
        # The directory of an optional file may be on a disk that is not mounted.
        self.depend_on(os.path.dirname(path))
        if not (optional and os.path.isdir(os.path.dirname(path))):
            self.missing.append(path)
        return ""

    def variables(self, path: str, *, optional: bool) -> dict[str, str]:
        return assignments(self.read(path, optional=optional).splitlines())


def assignments(lines: Iterable[str]) -> dict[str, str]:
    """Return the variables that lines of the form NAME=VALUE set."""
    matches = (_ASSIGNMENT.fullmatch(line.strip().removeprefix("export ")) for line in lines)
    return {match[1]: match[2].strip("\"'") for match in matches if match}


def unfold(command: Command, files: Files, shells: int = SHELLS_MAX) -> Iterator[Command]:
    """Yield the command with its variables expanded or, if it is a shell or a script, the commands in that."""
    command = _simplify(command)
    if not command.words:
        return
    program, *arguments = command.words
    if shells and _SHELL.fullmatch(command.program):
        operands = [word for word in arguments if not word.startswith("-")]
        if operands and any(re.fullmatch(r"-\w*c\w*", word) for word in arguments):
            yield from _interpret(operands[0], operands[1:], command, files, shells)
        elif operands:
            yield from _interpret(files.read(command.path(operands[0])), operands, command, files, shells)
        return
    is_tool = command.program.removesuffix("-compose") in ("docker", "podman", "virsh")
    text = files.read(command.path(program)) if shells and "/" in program and not is_tool else ""
    if re.match(r"#!.*sh\b", text):
        yield from _interpret(text, command.words, command, files, shells)
    else:
        yield command


def _simplify(command: Command) -> Command:
    """Expand variables, and move the assignments before the program into the environment."""
    environment = dict(command.environment)
    words: list[str] = []
    for word in command.words:
        value = _VARIABLE.sub(lambda match: environment.get(match[1] or match[2], match[0]), word)
        if len(value) > max(len(word), WORD_LENGTH_MAX):
            value = word
        if not words and _ASSIGNMENT.fullmatch(value):
            environment.update(assignments([value]))
        elif words or os.path.basename(value) not in _PREFIXES:
            words += value.split() if _VARIABLE.fullmatch(word) else [value]
    return command._replace(words=words, environment=environment)


def _interpret(text: str, arguments: Sequence[str], shell: Command, files: Files, shells: int) -> Iterator[Command]:
    if arguments:
        own_directory = os.path.dirname(shell.path(arguments[0]))
        text = _OWN_DIRECTORY.sub(lambda _: own_directory, text)
    positional = {str(number): word for number, word in enumerate(arguments)}
    shell = shell._replace(environment=shell.environment | positional)
    for words in _split(text):
        command = _simplify(shell._replace(words=words))
        if not command.words:
            shell = command
        elif command.program in ("cd", "pushd"):
            shell = shell._replace(directory=command.path(command.words[-1]))
        elif command.program in (".", "source"):
            # The runner reads as root, and would pass the values to a program of the script's user.
            if shell.is_root:
                variables = files.variables(command.path(command.words[-1]), optional=True)
                shell = shell._replace(environment=shell.environment | variables)
        elif command.program not in ("echo", "printf", "logger", "set", "fi", "done"):
            yield from unfold(command, files, shells - 1)


def _split(text: str) -> Iterator[list[str]]:
    """Yield the words of each simple command. A line with a subshell, a substitution or an open quote is skipped."""
    for line in text.replace("\\\n", " ").splitlines():
        lexer = shlex.shlex(_REDIRECTION.sub("", line), posix=True, punctuation_chars=";&|()`")
        lexer.whitespace_split = True
        try:
            words = list(lexer)
        except ValueError:
            continue
        if any(re.fullmatch(r"[;&|]*[()`][;&|()`]*", word) for word in words):
            continue
        for is_separator, command in groupby(words, lambda word: bool(re.fullmatch(r"[;&|]+", word))):
            if not is_separator:
                yield list(command)
