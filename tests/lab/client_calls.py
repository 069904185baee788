"""Every way in which programs can call what the installed client offers, as JSON: python client_calls.py

By the dotted name: whether its answer is awaited, and calls, each with the number of its arguments by place and the
names of the others.
"""

import inspect
import json
from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec
from typing import Any

MODULES = ("", ".blocking", ".config_records", ".errors", ".records", ".requests", ".files", ".metrics")
"""The first release lacks the last two."""


def offered() -> Iterator[tuple[str, Any]]:
    """Public functions, classes and their methods, with dotted names."""
    for module in (import_module(f"totemd.client{name}") for name in MODULES if find_spec(f"totemd.client{name}")):
        own = [name for name, value in vars(module).items() if getattr(value, "__module__", None) == module.__name__]
        for name in {*own, *getattr(module, "__all__", ())}:
            value = getattr(module, name)
            if not name.startswith("_") and (inspect.isfunction(value) or inspect.isclass(value)):
                yield f"{module.__name__}:{name}", value
                for method, function in inspect.getmembers(value, inspect.isfunction):
                    if not method.startswith("_"):
                        yield f"{module.__name__}:{name}.{method}", function


def calls(value: Any) -> Iterator[tuple[int, list[str]]]:
    """With as few arguments as possible, with all by place, and with all by name."""
    if value.__init__ is Exception.__init__:
        # Of which Python knows no parameters.
        return
    parameters = inspect.signature(value).parameters.values()
    placed = [each for each in parameters if each.kind is each.POSITIONAL_OR_KEYWORD]
    named = [each for each in parameters if each.kind is each.KEYWORD_ONLY]
    needed = [each.name for each in named if each.default is each.empty]
    yield sum(each.default is each.empty for each in placed), needed
    yield len(placed), [each.name for each in named]
    own = int(bool(placed) and placed[0].name == "self")
    yield own, [each.name for each in (*placed[own:], *named)]


if __name__ == "__main__":
    facts = {name: (inspect.iscoroutinefunction(value), list(calls(value))) for name, value in offered()}
    print(json.dumps(facts))
