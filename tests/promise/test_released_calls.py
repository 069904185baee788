"""Every name that a release exported still exists, and every call that was possible still means the same."""

import json
from importlib import import_module
from operator import attrgetter
from typing import Any

import pytest

from probes.exported_names import describe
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
    broken = [line for name, facts in before.items() for line in lost(name, facts)]
    assert not broken, "\n".join(broken)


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
    assert lost("totemd.config:TransportKind.UDP", {"value": "'tcp'"})
