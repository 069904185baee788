"""Exercises the whole API of the released client, as a user's program would, and prints the results.

python client_tour.py SOCKET

It runs in both the released and the current environment, so it uses only the released client's API, as documented. The
output is one JSON object.
"""

import json
import sys
import time
from collections.abc import Callable
from dataclasses import fields, is_dataclass
from typing import Any

import trio

from totemd.client import (
    CannotConnect,
    Delivered,
    Refused,
    TotemdClientError,
    blocking,
    open_client,
)

PATIENCE_S = 10.0


def released_name(error):
    """Return the name of the closest class of `error` that the releases have."""
    return next(one.__name__ for one in type(error).__mro__ if one.__name__ != "Rejected")


def plain(value: object) -> Any:
    """Convert a value to JSON data, tagging each record with its type name."""
    if is_dataclass(value):
        return {
            "is": type(value).__name__,
            **{field.name: plain(getattr(value, field.name)) for field in fields(value)},
        }
    if isinstance(value, (list, tuple)):
        return [plain(item) for item in value]
    if isinstance(value, dict):
        return {str(key): plain(item) for key, item in value.items()}
    return value.decode("latin-1") if isinstance(value, bytes) else value


def refusal(call: Callable[[], object]) -> dict[str, str]:
    """Return the type and code of the error that `call` must raise."""
    try:
        call()
    except Refused as error:
        # `Rejected` came later, as the subclass of `Refused` that `except NotApplied` catches.
        kind = released_name(error)
        return {"is": kind, "code": error.code}
    raise AssertionError("not refused")


def ask_blocking(path: str) -> dict[str, Any]:
    """Exercise the blocking client."""
    told: dict[str, Any] = {}
    try:
        blocking.connect(path + ".none")
    except CannotConnect as error:
        told["no daemon"] = type(error).__name__
    with blocking.connect(path, name="tour", timeout_s=PATIENCE_S) as client:
        told["welcome"] = client.welcome
        told["status"] = client.status()
        told["nodes"] = client.nodes()
        told["stats"] = client.stats()
        told["votes"] = votes_followed(client)
        told["cmap"] = cmap_used(client)
        with client.join("tour") as group, client.join(b"\xff") as odd:
            group.multicast(b"agreed")
            group.multicast(b"safe", safe=True, timeout_s=PATIENCE_S)
            for number in range(3):
                group.post(b"post %d" % number)
            client.settle(PATIENCE_S)
            told["group"] = [group.next_event(PATIENCE_S) for _ in range(6)]
            told["members"] = client.cpg_members("tour")
            told["groups"] = client.cpg_groups()
            told["odd"] = odd.next_event(PATIENCE_S)
            told["joined twice"] = refusal(lambda: client.join("tour"))
        told["nothing there"] = refusal(lambda: client.cmap_get("no.such.key"))
        told["not managed"] = [refusal(client.config_show), refusal(lambda: client.cluster_invite(60))]
        client.reload()
    return told


def votes_followed(client: blocking.BlockingClient) -> list[object]:
    """Change and restore this node's votes and the expected votes. Return the resulting states and events."""
    with client.track() as tracker:
        found: list[object] = [tracker.next_event(PATIENCE_S), tracker.next_event(PATIENCE_S)]
        for votes in (2, 1):
            client.set_votes(client.welcome.nodeid, votes)
            wait(lambda votes=votes: client.status().votes.total == 2 + votes)  # type: ignore[misc]
            found.append(client.status().votes)
        for expected in (4, 3):
            client.expected(expected)
            wait(lambda expected=expected: client.status().votes.expected == expected)  # type: ignore[misc]
            found.append(client.status().votes)
        while (event := tracker.next_event(0.2)) is not None:
            found.append(event)
    return found


def wait(done: Callable[[], bool]) -> None:
    """Poll until `done` returns true."""
    end = time.monotonic() + PATIENCE_S
    while not done():
        assert time.monotonic() < end
        time.sleep(0.01)


def cmap_used(client: blocking.BlockingClient) -> list[object]:
    """Set, read, track and delete cmap keys on this node, and return the results."""
    with client.cmap_track("tour.") as changes:
        client.cmap_set("tour.number", 7, "u32")
        client.cmap_adjust("tour.number", -2)
        client.cmap_set("tour.text", "words")
        client.cmap_set("tour.bytes", b"\x00\xff")
        found: list[object] = [client.cmap_get("tour.number"), client.cmap_list("tour."), client.cmap_list("totem.")]
        client.cmap_delete("tour.number")
        client.cmap_delete("tour.text")
        client.cmap_delete("tour.bytes")
        found += [changes.next_event(PATIENCE_S) for _ in range(7)]
    found.append([entry.key for entry in client.cmap_list("stats.srp.", map_name="stats")])
    return found


async def ask_trio(path: str) -> dict[str, Any]:
    """Exercise the trio client."""
    told: dict[str, Any] = {}
    with trio.fail_after(6 * PATIENCE_S):
        async with open_client(path, name="tour", reconnect=True) as client:
            told["status"] = await client.status()
            told["nodes"] = await client.nodes()
            told["clock"] = type(await client.ping()).__name__
            async with client.track() as tracker:
                told["track"] = [await tracker.next_event(), await tracker.next_event()]
            async with client.cmap_track("tour.") as changes:
                await client.cmap_set("tour.key", "value")
                told["change"] = await changes.next_event()
                await client.cmap_delete("tour.key")
            async with client.join("tour") as group:
                await group.multicast(b"one")
                await group.post(b"two", safe=True)
                await client.settle()
                told["group"] = []
                async for event in group:
                    told["group"].append(event)
                    if isinstance(event, Delivered) and event.data == b"two":
                        break
                told["members"] = group.members
            try:
                await client.kill(77)
            except TotemdClientError as error:
                told["kill nobody"] = released_name(error)
    return told


def main() -> None:
    """Exercise both clients and print the results."""
    path = sys.argv[1]
    print(json.dumps({"blocking": plain(ask_blocking(path)), "trio": plain(trio.run(ask_trio, path))}))


if __name__ == "__main__":
    main()
