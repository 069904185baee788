"""Print the Python interface of the installed totemd as JSON: python exported_names.py

docs/python-api.md defines the interface. Each name maps to the result of `describe`.
"""

import enum
import inspect
import json
import re
from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

PACKAGES = ("totemd", "totemd_protocol")
CLIENT_MODULES = ("", ".blocking", ".config_records", ".errors", ".records", ".requests", ".files", ".metrics")
"""The first release lacks the last two."""
DOCUMENTED = {"totemd.client.prometheus": ("text",), "totemd.totem.effects": ("Broadcast", "Unicast")}


def exporting_modules() -> Iterator[str]:
    for package in PACKAGES:
        (directory,) = map(Path, import_module(package).__path__)
        for file in directory.rglob("*.py"):
            if "\n__all__" in file.read_text():
                yield ".".join(file.relative_to(directory.parent).with_suffix("").parts).removesuffix(".__init__")


def exported() -> Iterator[tuple[str, Any]]:
    """Yield each public object with its name, as "module:Class.member"."""
    clients = {f"totemd.client{name}" for name in CLIENT_MODULES if find_spec(f"totemd.client{name}")}
    for module in map(import_module, sorted({*clients, *exporting_modules(), *filter(find_spec, DOCUMENTED)})):
        names = {*getattr(module, "__all__", ()), *DOCUMENTED.get(module.__name__, ())}
        if module.__name__ in clients:
            code = inspect.getmembers(module, lambda one: inspect.isfunction(one) or inspect.isclass(one))
            names |= {name for name, one in code if one.__module__ == module.__name__}
        for name in sorted(name for name in names if not name.startswith("_")):
            value = getattr(module, name)
            yield f"{module.__name__}:{name}", value
            for member in members(value) if inspect.isclass(value) else ():
                yield f"{module.__name__}:{name}.{member}", getattr(value, member)


def members(cls: type) -> list[str]:
    """List the public methods, properties, fields and constants that our own classes give `cls`."""
    ours = [base for base in cls.__mro__ if base.__module__.partition(".")[0] in PACKAGES]
    return sorted({name for base in ours for name in vars(base) if not name.startswith("_")})


def attributes(cls: type) -> list[str]:
    """List the public attributes that our own classes declare, or set on the instances of `cls`."""
    names = set(dir(cls))
    for base in cls.__mro__:
        if base.__module__.partition(".")[0] in PACKAGES:
            names.update(inspect.get_annotations(base))
            for method in filter(inspect.isfunction, vars(base).values()):
                with suppress(OSError):  # generated methods have no source
                    names.update(re.findall(r"self\.(\w+)(?=(?:: .+)? = )", inspect.getsource(method)))
    return sorted(name for name in names if not name.startswith("_"))


def has_parameters(cls: type) -> bool:
    """Return whether totemd defines the constructor of `cls`. Built-in constructors have no signature."""
    named_tuple = hasattr(cls, "_fields")
    return named_tuple or (inspect.isfunction(cls.__init__) and not issubclass(cls, enum.Enum))


def describe(value: Any) -> dict[str, Any]:
    """Return what a program can rely on: the value of an enum member, the parameters of a callable, and so on."""
    if isinstance(value, enum.Enum):
        return {"value": repr(value.value)}
    if not (inspect.isfunction(value) or inspect.ismethod(value) or inspect.isclass(value)):
        return {}
    facts: dict[str, Any] = {"attributes": attributes(value)} if inspect.isclass(value) else {}
    if inspect.isclass(value) and not has_parameters(value):
        return facts
    parameters = inspect.signature(value).parameters.values()
    placed = [each for each in parameters if each.kind is each.POSITIONAL_OR_KEYWORD]
    named = [each for each in parameters if each.kind is each.KEYWORD_ONLY]
    return facts | {
        "awaited": inspect.iscoroutinefunction(value),
        "positional": [each.name for each in placed],
        "keyword": [each.name for each in named],
        "required": [each.name for each in (*placed, *named) if each.default is each.empty],
    }


if __name__ == "__main__":
    print(json.dumps({name: describe(value) for name, value in exported()}))
