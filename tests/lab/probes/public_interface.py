"""Print the public interface of the installed totemd, as docs/python-api.md defines it. At each release, run:

    .venv/bin/python tests/lab/probes/public_interface.py >tests/promise/public_interface.json

Each item, such as a command or a method, has a list of facts on which a program can rely. A fact that begins with
"needs" is a demand on the caller. One that ends in "@NAME" continues with each fact of the item "@NAME".
"""

import argparse
import inspect
import json
import pkgutil
import re
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from importlib import import_module
from typing import Any, get_type_hints

import msgspec

from totemd import __version__
from totemd.admin import catalogue
from totemd.cli import ctl, daemon, files_daemon
from totemd.client import prometheus, records
from totemd.client.metrics import decode_metrics
from totemd.diagnosis.health.metrics import GAUGES
from totemd.files.store import interface as store_requests
from totemd.ha.runner import command as runner
from totemd.ipc.native import requests as daemon_requests
from totemd.node.reporting.metrics import METRICS, description
from totemd.web.api import server
from totemd.web.api.openapi import openapi_document

Items = Iterator[tuple[str, list[str]]]

SCALARS = (bool, int, float, str, type(None))

EXPORTING_MODULES = ("totemd.client", "totemd.testing", "totemd.testing.fixtures")
FURTHER_NAMES = {
    "totemd.client.blocking": ("connect", "BlockingClient", "BlockingGroup", "Subscription"),
    "totemd.client.prometheus": ("text",),
}
USED_BY_RELEASED_PROGRAMS = {
    "totemd.client": ("Files.call",),
    "totemd.client.blocking": ("TotemdClientError",),
    "totemd.client.files": ("change", "get", "lock_acquire", "lock_renew", "outcome", "stat", "tree_part", "FileEntry"),
    "totemd.client.records": ("QuorumStatus",),
    "totemd.client.requests": ("Request",),
}
"""Internal names that the examples and the Patroni driver use. Users have copies of those."""
CONSTRUCTED = ("AsyncElection", "Cluster", "Election")
PROTOCOLS = ("__enter__", "__aenter__", "__iter__", "__aiter__")


def commands() -> Items:
    for parser in (daemon._parser(), ctl.build_parser(), files_daemon._parser(), runner.build_parser()):
        yield from _command(parser.prog, parser)


def _command(name: str, parser: argparse.ArgumentParser) -> Items:
    if name != parser.prog:
        yield name, [f"means {parser.prog}"]
        return
    facts = []
    for paragraph in re.findall(r"(?s)Exit status(:.*?)(?:\n\n|\nexample|$)", parser.epilog or ""):
        facts += [f"exit {status}" for status in re.findall(r"[:,;]\s([0-9]+)\s", paragraph)]
    place = 0
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for word, child in action.choices.items():
                yield from _command(f"{name} {word}", child)
        elif action.option_strings:
            facts += _argument(action.option_strings[-1], action)
            facts += [f"{short} means {action.option_strings[-1]}" for short in action.option_strings[:-1]]
        else:
            place += 1
            facts += _argument(f"argument {place}", action)
    yield name, facts


def _argument(name: str, action: argparse.Action) -> list[str]:
    if action.dest == "help":
        return [name]
    facts = [name if action.nargs == 0 else f"{name} VALUE"]
    if action.nargs in ("*", "+", argparse.REMAINDER) or isinstance(action, argparse._AppendAction):
        facts.append(f"{name} takes several")
    # Whether argparse calls a list of any length required depends on Python's version.
    if action.required and action.nargs not in ("*", argparse.REMAINDER):
        facts.append(f"needs {name}")
    if isinstance(action.default, SCALARS) and action.default not in (None, False, argparse.SUPPRESS):
        facts.append(f"{name} default {action.default}")
    return facts + [f"{name} {choice}" for choice in action.choices or ()]


def command_results() -> Items:
    """Yield the results from which commands make the output of --json. `routes` has those that the API returns too."""
    results = {}
    for operation in catalogue.operations():
        command = re.match(r"(?:[a-z][a-z-]* ?)*(?:--[a-z-]+)?", operation.declared.command)[0].strip()
        if command and not operation.declared.route:
            results.setdefault(command, []).append(get_type_hints(operation.function)["return"])
    for command, kinds in results.items():
        facts = []
        for kind in kinds:
            # The API has types of the same names, with further fields.
            (schema,), types = msgspec.json.schema_components([kind], ref_template="#/local {name}")
            facts += _shape("result", schema)
            yield from _types({f"local {name}": each for name, each in types.items()})
        yield f"result of totemctl {command}", facts


def routes() -> Items:
    document = openapi_document(server.OPERATIONS)
    yield from _types(document["components"]["schemas"])
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            yield f"{method.upper()} {path}", list(_route(operation))
    for status, response in document["components"]["responses"].items():
        yield f"HTTP {status}", list(_content("result", response))


def _route(operation: dict[str, Any]) -> Iterator[str]:
    for parameter in operation.get("parameters", ()):
        name = f"{parameter['in']} {parameter['name']}"
        yield from _shape(name, parameter["schema"])
        if parameter["required"]:
            yield f"needs {name}"
    body = operation.get("requestBody", {})
    yield from _content("body", body)
    if body.get("required"):
        yield "needs body"
    for status, response in operation["responses"].items():
        if "$ref" not in response:
            yield status
            yield from _content(status, response)
            yield from (f"{status} header {name}" for name in response.get("headers", ()))


def _content(at: str, message: dict[str, Any]) -> Iterator[str]:
    for media_type, content in message.get("content", {}).items():
        if media_type == "application/json":
            yield from _shape(at, content["schema"])
        else:
            yield f"{at} {media_type}"


def _types(schemas: dict[str, Any]) -> Items:
    for name, schema in schemas.items():
        facts = list(_shape("", schema))
        # Only request bodies forbid further fields.
        if schema.get("additionalProperties") is False:
            facts += [f"needs .{field}" for field in schema.get("required", ())]
        yield f"@{name}", facts


def _shape(at: str, schema: Any) -> Iterator[str]:
    """Yield the path and type of each value that a JSON schema describes."""
    if "$ref" in schema:
        yield f"{at}@{schema['$ref'].rpartition('/')[2]}"
    elif "anyOf" in schema:
        for alternative in schema["anyOf"]:
            yield from _shape(at, alternative)
    elif "enum" in schema:
        yield from (f"{at} = {value}" for value in schema["enum"])
    elif schema.get("properties"):
        for name, field in schema["properties"].items():
            yield from _shape(f"{at}.{name}", field)
    elif isinstance(schema.get("additionalProperties"), dict):
        yield from _shape(f"{at}.*", schema["additionalProperties"])
    elif "prefixItems" in schema:
        for place, item in enumerate(schema["prefixItems"]):
            yield from _shape(f"{at}[{place}]", item)
    elif schema.get("items"):
        yield from _shape(f"{at}[]", schema["items"])
    elif schema.get("type") != "null":
        yield f"{at} {schema.get('type', 'any')}"


def metrics() -> Items:
    for family in (*prometheus.FAMILIES, *GAUGES):
        yield f"metric {family.name}", list(family.labels)
    for metric in decode_metrics({"metrics": [{**description(each), "value": None} for each in METRICS]}):
        yield f"metric {prometheus.name_of(metric)}", list(prometheus.labels_of(metric))


def socket_protocols() -> Items:
    for program, table in (("totemd", daemon_requests.REQUESTS), ("totemd-files", store_requests.REQUESTS)):
        for name, request in table.items():
            facts = []
            for argument in request.arguments:
                facts.append(argument.name)
                if argument.required:
                    facts.append(f"needs {argument.name}")
                elif isinstance(argument.default, SCALARS) and argument.default is not None:
                    facts.append(f"{argument.name} default {argument.default}")
            yield f"request {name} to {program}", facts
    yield "events of totemd", sorted(records._EVENTS)


def python_names() -> Items:
    exported = {module: import_module(module).__all__ for module in EXPORTING_MODULES}
    for module, names in (exported | FURTHER_NAMES).items():
        for name in names:
            value = getattr(import_module(module), name)
            if inspect.isclass(value):
                yield from _class(f"{module}.{name}", value)
            else:
                yield f"{module}.{name}", _call(value)
    for module, names in USED_BY_RELEASED_PROGRAMS.items():
        for name in names:
            with suppress(AttributeError, ImportError):
                yield f"{module}.{name}", _call(pkgutil.resolve_name(f"{module}:{name}"))


def _class(name: str, cls: type) -> Items:
    facts = _parameters(cls) if cls.__name__ in CONSTRUCTED else []
    if issubclass(cls, BaseException):
        facts += [f"is a {base.__name__}" for base in cls.__mro__[1:-3]]
    for member in _members(cls):
        value = getattr(cls, member, None)
        if isinstance(value, Enum):
            facts.append(f".{member} = {value.value}")
        elif inspect.isroutine(value) and member not in PROTOCOLS and not inspect.ismethoddescriptor(value):
            yield f"{name}.{member}", _call(value)
        else:
            facts.append(f".{member}")
    yield name, facts


def _members(cls: type) -> list[str]:
    """List what the manual shows of a class: the methods, fields and attributes that totemd's own classes give it."""
    names = set()
    for base in cls.__mro__:
        if base.__module__.startswith("totemd."):
            names.update(vars(base), inspect.get_annotations(base))
            # A generated constructor has no source.
            with suppress(KeyError, OSError, TypeError):
                names.update(re.findall(r"self\.(\w+)(?=:| = )", inspect.getsource(vars(base)["__init__"])))
    return sorted(name for name in names - {"call"} if name in PROTOCOLS or not name.startswith("_"))


def _call(value: object) -> list[str]:
    if not (inspect.isfunction(value) or inspect.ismethod(value)):
        return []
    return ["async" if inspect.iscoroutinefunction(value) else "plain", *_parameters(value)]


def _parameters(function: Any) -> list[str]:
    facts = []
    parameters = [each for each in inspect.signature(function).parameters.values() if each.name != "self"]
    for place, parameter in enumerate(parameters, 1):
        if parameter.kind is parameter.VAR_POSITIONAL:
            facts.append("*")
            continue
        facts.append(f"{parameter.name}=")
        if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
            facts.append(f"{parameter.name} at {place}")
        if parameter.default is parameter.empty:
            facts.append(f"needs {parameter.name}")
        elif isinstance(parameter.default, SCALARS):
            facts.append(f"{parameter.name} default {parameter.default!r}")
    return facts


def interface() -> dict[str, list[str]]:
    """Return the facts of each item."""
    items: dict[str, list[str]] = {"version": [__version__]}
    for source in (commands, command_results, routes, metrics, socket_protocols, python_names):
        for name, facts in source():
            unique = list(dict.fromkeys(facts))
            assert items.setdefault(name, unique) == unique, f"two items are named {name}"
    return items


if __name__ == "__main__":
    lines = [f"{json.dumps(name)}: {json.dumps(facts)}" for name, facts in sorted(interface().items())]
    print("{", ",\n".join(lines), "}", sep="\n")
