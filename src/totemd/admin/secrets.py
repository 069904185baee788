"""Masks the secrets in the history, and puts the masked ones back into an edited configuration."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from totemd.client.records import HistoryEvent
from totemd.errors import ConfigError
from totemd.record import replace
from totemd.redaction import MASK, without_secrets
lazy from totemd.managed.editing.editor import BLANKS, EditedText, leading

_SELECTORS: Final = ("nodeid", "linknumber", "subsys", "name")
"""The settings that tell sections of the same name apart. The first one that a section has counts."""


def masked_event(event: HistoryEvent) -> HistoryEvent:
    """Return `event` without secrets. The description of a configuration change can quote the new value."""
    return replace(event, text=without_secrets(event.text)) if event.kind == "configuration" else event


def with_secrets(text: str, current: str, file: str) -> str:
    """Return the configuration `text` with each masked value replaced by the real one in `current`.

    Raise ConfigError for a masked setting that does not stand for exactly one value. `file` names the text in errors.
    """
    if MASK not in text:
        return text
    real = defaultdict(set)
    for _, place, line in _placed_lines(current):
        real[place, without_secrets(line)].add(line)
    lines = text.split("\n")
    for number, place, line in _placed_lines(text):
        # Asterisks are a mask only if masking would put them there.
        if MASK not in line or without_secrets(line.replace(MASK, "x" * 32)) != line:
            continue
        if len(found := real[place, line]) == 1:
            lines[number] = leading(lines[number]) + min(found)
        elif not line.startswith("#"):
            problem = f"{MASK} stands for no single secret in the current configuration: write the real value"
            raise ConfigError(problem, file=file, line=number + 1, key=line.partition(":")[0])
    return "\n".join(lines)


def _placed_lines(text: str) -> Iterator[tuple[int, tuple[str, ...], str]]:
    """Yield each line's index, the sections around it, and its content with normal spacing."""
    edited = EditedText(text)
    starts, ends = {block.start: block for block in edited.blocks}, {block.end for block in edited.blocks}
    place: tuple[str, ...] = ()
    for number, raw in enumerate(edited.lines):
        line = raw.strip(BLANKS)
        if block := starts.get(number):
            place += (f"{block.path} {next(filter(None, map(block.value, _SELECTORS)), '')}",)
        elif number in ends:
            place = place[:-1]
        elif line.startswith("#"):
            yield number, place, line
        elif line:
            key, _, value = line.partition(":")
            yield number, place, f"{key.strip(BLANKS)}: {value.strip(BLANKS)}"
