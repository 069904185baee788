"""Every name that a release exported still exists, and every call that was possible still means the same.

These tests check the section "Public interface" of docs/python-api.md.
"""

import ast
import json
from collections.abc import Iterator
from importlib import import_module
from operator import attrgetter
from pathlib import Path
from typing import Any

import pytest

from probes.exported_names import describe, exported
from totemd_lab.released import Installed

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

RENAMED = {
    "totemd.node:Node.pass_plain_token": {"source": "sender"},
    "totemd.services.changes:Changes": {"surroundings": "environment"},
    "totemd.services.changes:Surroundings.form_ring": {"reason": "cause"},
    "totemd.services.cmap:Cmap": {"address_of": "addresses_of"},
}
"""Required parameters that the second release renamed. Calls by position work; by keyword the later name does."""

REORDERED = {f"totemd.config:{name}" for name in ("Configuration", "LoggingSettings", "QuorumSettings")}
"""The second release inserted fields in the middle. Its order holds; the first release's fields work by keyword."""

REMOVED = {"totemd.node:Node: alike is gone"}
"""What the third release removed."""

REMOVED_INTERNALS = Path(__file__).with_name("removed_names.txt")


def reconciled(name: str, facts: dict[str, Any]) -> dict[str, Any]:
    """Adjust what the first release offered where the second one contradicts it."""
    if name in RENAMED:
        return facts | {
            key: [RENAMED[name].get(each, each) for each in facts[key]] for key in ("positional", "required")
        }
    if name in REORDERED:
        return facts | {"positional": [], "keyword": facts["positional"]}
    return facts


def lost(name: str, before: dict[str, Any]) -> list[str]:
    """List what no longer works with `name`, which a release described as `before`."""
    module, _, path = name.partition(":")
    try:
        now = describe(attrgetter(path)(import_module(module)))
    except (AttributeError, ImportError):
        return [f"{name}: is gone"]
    found = [
        f"{key} was {before[key]}" for key in ("value", "awaited") if key in before and now.get(key) != before[key]
    ]
    found += [f"{each} is gone" for each in before.get("attributes", ()) if each not in now.get("attributes", ())]
    if "positional" in before and "positional" in now:
        if now["positional"][: len(before["positional"])] != before["positional"]:
            found.append(f"took {before['positional']}, now {now['positional']}")
        found += [f"{each}= is gone" for each in before["keyword"] if each not in now["keyword"] + now["positional"]]
        found += [f"{each} is required now" for each in now["required"] if each not in before["required"]]
    return [f"{name}: {text}" for text in found]


def test_the_released_python_api_is_still_callable(released: Installed, first_release: Installed) -> None:
    before = json.loads(released.script("probes/exported_names.py"))
    assert {"totemd.client:Client.status", "totemd.client.blocking:BlockingClient.status"} <= set(before)
    assert {"totemd.node:Node.log", "totemd.config:LoggingSettings.level", "totemd.seal:SUITES"} <= set(before)
    if released == first_release:
        before = {name: reconciled(name, facts) for name, facts in before.items()}
    else:
        assert {"totemd.client:Files.put", "totemd.client:AsyncFiles.put", "totemd.client.files:put"} <= set(before)
    broken = [line for name, facts in before.items() for line in lost(name, facts) if line not in REMOVED]
    assert not broken, "\n".join(broken)


def test_new_names_are_public_only_in_the_client_and_the_test_cluster(third_release: Installed) -> None:
    before = json.loads(third_release.script("probes/exported_names.py"))
    new = [name for name, _ in exported() if name not in before and "." not in name.partition(":")[2]]
    assert [name for name in new if not name.startswith(("totemd.client", "totemd.testing"))] == []


def top_level_names(release: Installed) -> Iterator[tuple[str, str]]:
    """Yield each function, class and constant that a release defines, as (module, name)."""
    (packages,) = release.environment.glob("lib/*/site-packages")
    for file in packages.glob("totemd*/**/*.py"):
        module = ".".join(file.relative_to(packages).with_suffix("").parts).removesuffix(".__init__")
        for statement in ast.parse(file.read_text()).body:
            match statement:
                case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
                    yield module, name
                case ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
                    yield from ((module, each.id) for each in ast.walk(target) if isinstance(each, ast.Name))


def exists(module: str, name: str) -> bool:
    try:
        return hasattr(import_module(module), name)
    except ModuleNotFoundError:
        return False


def test_only_the_listed_internal_names_are_gone(released: Installed) -> None:
    rows = [line.split() for line in REMOVED_INTERNALS.read_text().splitlines() if not line.startswith("#")]
    listed = {(module, name) for module, *names in rows for name in names}
    defined = {(module, name) for module, name in top_level_names(released) if not name.startswith("_")}
    assert ("totemd.node.node", "Node") in defined
    gone = {each for each in defined if not exists(*each)}
    assert gone == listed & defined, f"add what has moved to totemd/_moved.py, and the rest to {REMOVED_INTERNALS}"


KILL = {"awaited": False, "positional": ["nodeid", "reason"], "keyword": [], "required": ["nodeid"]}


@pytest.mark.parametrize(
    "difference",
    [
        {"awaited": True},
        {"required": []},
        {"positional": ["reason", "nodeid"]},
        {"positional": ["nodeid", "why"]},
        {"positional": ["nodeid", "reason", "more"]},
        {"keyword": ["why"]},
    ],
    ids=str,
)
def test_an_incompatible_signature_is_detected(difference: dict[str, Any]) -> None:
    assert lost("totemd.client.requests:kill", KILL) == []
    assert len(lost("totemd.client.requests:kill", KILL | difference)) == 1


def test_a_removed_name_or_changed_value_is_detected() -> None:
    for name in ("totemd.client.requests:end", "totemd.config:LoggingSettings.colour", "totemd.nowhere:name"):
        assert lost(name, {}) == [f"{name}: is gone"]
    assert lost("totemd.node:Node", {"attributes": ["ring", "sealing", "bell"]}) == ["totemd.node:Node: bell is gone"]
    assert lost("totemd.config:TransportKind.UDP", {"value": "'tcp'"})
