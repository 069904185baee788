"""Prints what Python's standard tools do with records, so that two builds can be compared.

Usage: record_behaviour.py public|internal MODULE:CLASS...
Public records are also subclassed, and their pickles printed.
"""

import copy
import dataclasses
import enum
import inspect
import io
import pickle
import pkgutil
import random
import sys
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints

import totemd.record

STABLE_MODULES = ("blocking", "config_records", "errors", "files", "metrics", "records", "requests")
"""The modules of totemd.client whose records are compared."""
SAMPLES = 6
SCALARS = {
    int: (0, 1, -1, 2**32 - 1, 2**64 - 1),
    float: (0.0, 0.5, float("inf")),
    bool: (False, True),
    str: ("", "'é"),
    bytes: (b"", b"\xff"),
    NoneType: (None,),
    Any: (1, "any"),
    object: (1, "object"),
}


class NoSample(Exception):
    """A field holds something that is not data, such as a function."""


def public_records():
    """Return the records that the public names of totemd.client and totemd.testing hold, take or return."""
    waiting = []
    for package in map(import_module, ("totemd.client", "totemd.testing")):
        waiting += [getattr(package, name) for name in package.__all__]
    for module in (import_module(f"totemd.client.{name}") for name in STABLE_MODULES):
        waiting += [one for one in _public(module) if getattr(one, "__module__", "") == module.__name__]
    seen = set()
    while waiting:
        one = waiting.pop()
        one = one.fget if isinstance(one, property) else one
        waiting += one if isinstance(one, list) else [*get_args(one), *filter(None, [get_origin(one)])]
        if (inspect.isclass(one) or inspect.isroutine(one)) and one not in seen and _is_ours(one):
            seen.add(one)
            waiting += get_type_hints(one, localns=_client_names()).values()
            waiting += _public(one) if inspect.isclass(one) else []
    return sorted(f"{one.__module__}:{one.__qualname__}" for one in seen if dataclasses.is_dataclass(one))


def _client_names():
    """Annotations may use these names under TYPE_CHECKING."""
    client = import_module("totemd.client")
    return {name: getattr(client, name) for name in client.__all__}


def _is_ours(one):
    module = getattr(one, "__module__", None) or ""
    # Applications never see the messages between the protocol and its connections.
    return module.startswith("totemd.") and module != "totemd.client.protocol"


def _public(owner):
    return [getattr(owner, name) for name in dir(owner) if not name.startswith("_")]


def sample(hint, rng):
    """Return a random value of the type `hint`."""
    kind, arguments = get_origin(hint) or hint, get_args(hint) or (Any, Any)
    if kind in SCALARS:
        return rng.choice(SCALARS[kind])
    if kind is Literal:
        return rng.choice(arguments)
    if kind in (Union, UnionType):
        return sample(rng.choice(arguments), rng)
    if kind is tuple and ... not in arguments:
        return tuple(sample(one, rng) for one in arguments)
    if kind in (tuple, list, set, frozenset, Sequence):
        return (tuple if kind is Sequence else kind)(sample(arguments[0], rng) for _ in range(rng.randrange(3)))
    if kind in (dict, Mapping):
        return {sample(arguments[0], rng): sample(arguments[1], rng) for _ in range(rng.randrange(3))}
    if isinstance(kind, enum.EnumType):
        return rng.choice(list(kind))
    if hasattr(kind, "__match_args__"):
        hints = get_type_hints(kind)
        return kind(*(sample(hints[name], rng) for name in kind.__match_args__))
    raise NoSample(hint)


def attempt(action):
    try:
        return repr(action())
    except Exception as error:
        return f"raises {type(error).__name__}"


def class_facts(kind) -> dict[str, Callable[[], object]]:
    return {
        "fields": lambda: [
            (one.name, one.type, one.default is dataclasses.MISSING) for one in dataclasses.fields(kind)
        ],
        "defaults": lambda: [one.default for one in dataclasses.fields(kind) if one.default is not dataclasses.MISSING],
        "hints": lambda: get_type_hints(kind),
        "doc": lambda: inspect.getdoc(kind),
        "match_args": lambda: kind.__match_args__,
    }


def value_facts(one, other) -> dict[str, Callable[[], object]]:
    kind, names = type(one), one.__match_args__
    values = tuple(getattr(one, name) for name in names)
    changes = {name: getattr(other, name) for name in names[-1:]}
    return {
        "text": lambda: (repr(one), str(one), f"{one}"),
        "asdict": lambda: dataclasses.asdict(one),
        "astuple": lambda: dataclasses.astuple(one),
        "replace": lambda: dataclasses.replace(one, **changes),
        "own replace": lambda: totemd.record.replace(one, **changes),
        "copy.replace": lambda: copy.replace(one, **changes),
        "copy": lambda: (copy.copy(one), copy.copy(one) == one),
        "deepcopy": lambda: (copy.deepcopy(one), copy.deepcopy(one) == one),
        "pickle": lambda: [pickle.loads(pickle.dumps(one, protocol)) == one for protocol in range(2, 6)],
        "equality": lambda: [(one == each, one != each) for each in (kind(*values), other, values, None)],
        "order": lambda: one < other,
        "hash": lambda: (hash(one) == hash(kind(*values)), hash(one) == hash(values)),
        "match": lambda: _matched(one),
        "vars": lambda: vars(one),
    }


def _matched(one):
    names = ", ".join(f"v{place}" for place, _ in enumerate(one.__match_args__))
    scope = {"one": one, "kind": type(one)}
    exec(f"match one:\n case kind({names}): result = [{names}]", scope)
    return scope["result"]


def public_facts(one) -> dict[str, Callable[[], object]]:
    def subclassed():
        child = type("Child", (type(one),), {})(*(getattr(one, name) for name in one.__match_args__))
        child.note = "kept"
        return child, child == one, one == child, copy.deepcopy(child) == child, copy.deepcopy(child).note

    def stored():
        # Without its memo, a pickle does not depend on which equal objects are identical.
        pickler = pickle.Pickler(file := io.BytesIO())
        pickler.fast = True
        pickler.dump(one)
        return file.getvalue()

    return {"subclass": subclassed, "pickled": stored, "parameters": lambda: [*inspect.signature(type(one)).parameters]}


def main(group, *names):
    for name in names:
        kind, rng = pkgutil.resolve_name(name), random.Random(name)
        facts = list(class_facts(kind).items())
        for _ in range(SAMPLES):
            try:
                one, other = sample(kind, rng), sample(kind, rng)
            except NoSample as error:
                print(name, "no sample:", error)
                continue
            facts += value_facts(one, other).items()
            facts += public_facts(one).items() if group == "public" else ()
        for title, action in facts:
            print(name, f"{title}:", attempt(action))


if __name__ == "__main__":
    main(*sys.argv[1:])
