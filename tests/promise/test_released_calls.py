"""Every call of the released client that was possible is possible with the present one."""

import inspect
import json
from importlib import import_module
from operator import attrgetter
from typing import Any

from totemd_lab.released import Installed


def lost(name: str, awaited: bool, calls: list[tuple[int, list[str]]]) -> str | None:
    """What is wrong with something that was offered."""
    module, _, path = name.partition(":")
    try:
        value: Any = attrgetter(path)(import_module(module))
        for places, names in calls:
            inspect.signature(value).bind(*range(places), **dict.fromkeys(names))
    except (AttributeError, TypeError) as error:
        return f"{name}: {error}"
    return None if inspect.iscoroutinefunction(value) is awaited else f"{name}: was awaited: {awaited}"


def test_programs_can_call_all_that_they_could(released: Installed, first_release: Installed) -> None:
    before = json.loads(released.script("client_calls.py"))
    assert {"totemd.client:Client.status", "totemd.client.blocking:BlockingClient.status"} <= set(before)
    if released != first_release:
        assert {"totemd.client:Files.put", "totemd.client:AsyncFiles.put", "totemd.client.files:put"} <= set(before)
    broken = list(filter(None, (lost(name, *facts) for name, facts in before.items())))
    assert not broken, "\n".join(broken)


def test_a_call_that_is_lost_is_noticed() -> None:
    assert lost("totemd.client.requests:kill", False, [(1, []), (2, []), (0, ["nodeid", "reason"])]) is None
    for calls in ([(0, [])], [(3, [])], [(1, ["why"])]):
        assert lost("totemd.client.requests:kill", False, calls) is not None
    assert lost("totemd.client.requests:kill", True, []) is not None
    assert lost("totemd.client.requests:end", False, []) is not None
