"""How a text refers to a node.

People read a node's name, or "node 5" if it has none. Logs and JSON give the id. A `Phrase` serves both: whoever words
it marks the nodes, so nobody has to search for them in a text that may quote a comment or a path.
"""

from collections.abc import Collection, Iterable, Mapping
from string import Formatter, digits
from typing import Any, Final, TypeAlias

Mentions: TypeAlias = tuple[tuple[int, ...], ...]
"""The places in a text that stand for nodes, in order. Each has a start, an end, and then the node ids."""

SHOWN_MAX: Final = 40
"""Maximum number of nodes that a text lists; the rest appear as "and N more" at the end."""

NAMES_MAX: Final = 8
"""A longer list of names is abbreviated for people."""


class Phrase(str):
    """A text that gives nodes by id, and knows where. `say` and `join_texts` keep that; f-strings and `+` do not."""

    mentions: Mentions = ()


def phrase(text: str, mentions: object) -> str:
    """Mark the nodes in `text`. The marks may come from another process: those that do not fit are ignored."""
    valid, position = [], 0
    for each in mentions if isinstance(mentions, list | tuple) else ():
        is_mention = isinstance(each, list | tuple) and len(each) > 2 and all(type(one) is int for one in each)
        if is_mention and position <= each[0] < each[1] <= len(text):
            valid.append(tuple(each))
            position = each[1]
    if not valid:
        return text
    marked = Phrase(text)
    marked.mentions = tuple(valid)
    return marked


def mentions_of(text: str | None) -> list[list[int]]:
    """Return the marks of a text, to send or store beside it."""
    return [list(each) for each in text.mentions] if isinstance(text, Phrase) else []


def mention(*nodeids: int, noun: str = "node") -> str:
    """Refer to nodes as `node 3` or `node 1, 2`."""
    text = f"{noun} {', '.join(map(str, nodeids))}"
    return phrase(text, [(0, len(text), *nodeids)])


def listed(nodes: Collection[int]) -> str:
    """Refer to nodes as `node 3` or `nodes 1, 2`."""
    shown = mention(*sorted(nodes)[:SHOWN_MAX], noun="node" if len(nodes) == 1 else "nodes")
    return say("{} and {} more", shown, len(nodes) - SHOWN_MAX) if len(nodes) > SHOWN_MAX else shown


def join_texts(separator: str, parts: Iterable[str]) -> str:
    """Like `separator.join(parts)`."""
    texts, mentions, position = list(parts), [], 0
    for text in texts:
        mentions += _shifted(text, position)
        position += len(text) + len(separator)
    return phrase(separator.join(texts), mentions)


def excerpt(whole: str, part: str) -> str:
    """Return `part` with the marks that it has within `whole`."""
    return phrase(part, _shifted(whole, -whole.rindex(part))) if part in whole else part


def _shifted(text: str, by: int) -> list[tuple[int, ...]]:
    return [(start + by, end + by, *nodeids) for start, end, *nodeids in mentions_of(text)]


class Wording(Formatter):
    """Fills in a template, and keeps the marks of the values."""

    def say(self, template: str, /, *values: object, **named: object) -> str:
        """Like `template.format(...)`."""
        parts, unnamed = [], iter(values)
        for literal, field, format_spec, conversion in self.parse(template):
            parts.append(literal)
            if field is not None:
                value = self.get_field(field, values, named)[0] if field else next(unnamed)
                parts.append(self.format_field(self.convert_field(value, conversion), format_spec or ""))
        return join_texts("", parts)

    def format_field(self, value: Any, format_spec: str) -> str:
        """Format one value."""
        return value if isinstance(value, Phrase) and not format_spec else format(value, format_spec)


say: Final = Wording().say


def node_name(nodeid: int, name: str | None) -> str:
    """Return the one spelling of a node for people."""
    return name or f"node {nodeid}"


def name_and_id(nodeid: int, name: str | None) -> str:
    """Introduce a node as `ling (id 2)`, where its id is news to the reader."""
    return f"{name} (id {nodeid})" if name else node_name(nodeid, name)


def abbreviated(names: Iterable[str]) -> str:
    """List names for people. A long list becomes `n1 to n30, n32`, or else ends with `and 24 more`."""
    runs = _runs(names)
    text = ", ".join(map(_run_text, runs[:NAMES_MAX]))
    omitted = sum(map(len, runs[NAMES_MAX:]))
    return f"{text} and {omitted} more" if omitted else text


def in_ranges(names: Iterable[str]) -> str:
    """List names like `abbreviated`, but omit none: for a reader who must act on all of them."""
    return ", ".join(map(_run_text, _runs(names)))


def _runs(names: Iterable[str]) -> list[list[str]]:
    complete = list(names)
    if len(complete) <= NAMES_MAX:
        return [[name] for name in complete]
    runs: list[list[str]] = []
    for name in complete:
        if runs and name == _next_name(runs[-1][-1]):
            runs[-1].append(name)
        else:
            runs.append([name])
    return runs


def _next_name(name: str) -> str | None:
    stem = name.rstrip(digits)
    number = name[len(stem) :]
    if not 0 < len(number) <= 10:
        return None
    return stem + str(int(number) + 1).zfill(len(number))


def _run_text(run: list[str]) -> str:
    return f"{run[0]} to {run[-1]}" if len(run) > 2 else ", ".join(run)


def named(text: str, names: Mapping[int, str]) -> str:
    """Put names at the marked places of `text`. The rest stays as it is."""
    parts, position = [], 0
    for start, end, *nodeids in mentions_of(text):
        labels = [node_name(nodeid, names.get(nodeid)) for nodeid in nodeids]
        # After such a list, `listed` has already counted the rest.
        may_be_cut = len(nodeids) == SHOWN_MAX
        parts += [text[position:start], ", ".join(labels) if may_be_cut else abbreviated(labels)]
        position = end
    return "".join([*parts, text[position:]])
