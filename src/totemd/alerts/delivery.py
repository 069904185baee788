"""Delivery of alerts to the handlers, either through a separate socket-activated service or in this process.

The service that watches the cluster is not allowed to gain privileges. Some handlers need to, such as most mail
programs, so handlers run in a second service (packaging/systemd/totemd-alerts*).

Each connection to that service carries one request, {"alert": ..., "only": a handler's name or null}, and one reply,
{"outcomes": [...]} or {"error": ...}.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

import trio

from totemd.alerts.programs import TIME_MAX_S, Outcome, programs, run_all
from totemd.errors import MachineError, OperatorError

SIZE_MAX: Final = 1024 * 1024
"""The maximum size in bytes of a request to, or a reply from, the service that runs the alert handlers."""


async def run(order: bytes, directory: Path) -> bytes:
    """Run the alert handlers in `directory`, and return their results or an error as JSON.

    `order` is the JSON request: {"alert": the alert, "only": the name of one handler, or null for all}.
    """
    try:
        request = json.loads(order)
        alert, only = request["alert"], request["only"]
    except ValueError, LookupError, TypeError, RecursionError:
        return json.dumps(
            {"error": 'invalid request to run alert handlers: expected a JSON object with the keys "alert" and "only"'}
        ).encode()
    try:
        outcomes = await run_here(alert, only, directory)
    except OperatorError as error:
        return json.dumps({"error": str(error)}).encode()
    return json.dumps({"outcomes": [asdict(outcome) for outcome in outcomes]}).encode()


async def run_here(alert: Mapping[str, Any], only: str | None, directory: Path) -> tuple[Outcome, ...]:
    """Run the alert handlers in `directory` from this process, and return their results.

    `only` optionally names a single handler to run. Raise OperatorError if that handler or the directory is unusable.
    """
    found = programs(directory)
    if only is not None:
        found = tuple(program for program in found if program.name == only)
        if not found:
            raise OperatorError(f"there is no alert handler named {only} in {directory}")
        if found[0].problem:
            raise OperatorError(f"cannot run alert handler {only}: {found[0].problem}")
    ready = [program for program in found if not program.problem]
    return await run_all(ready, json.dumps(alert).encode() + b"\n")


async def hand_over(alert: Mapping[str, Any], only: str | None, socket: str) -> tuple[Outcome, ...]:
    """Send an alert to the service that runs the alert handlers, and return each handler's result.

    `only` optionally names a single handler to run. Raise MachineError if the service is unreachable, or OperatorError
    if it cannot run any handler.
    """
    answer = bytearray()
    try:
        with trio.fail_after(2 * TIME_MAX_S):
            async with await trio.open_unix_socket(socket) as stream:
                await stream.send_all(json.dumps({"alert": alert, "only": only}).encode())
                await stream.send_eof()
                while len(answer) < SIZE_MAX and (data := await stream.receive_some()):
                    answer += data
        reply = json.loads(answer)
        if "error" in reply:
            raise OperatorError(str(reply["error"]))
        return tuple(Outcome(**outcome) for outcome in reply["outcomes"])
    except PermissionError:
        raise MachineError(f"permission denied on {socket}: run this command as root") from None
    except (OSError, trio.BrokenResourceError, trio.TooSlowError) as error:
        why = getattr(error, "strerror", None) or "no reply"
        text = (
            f"cannot reach the handler service at {socket} ({why}); start it with: systemctl enable --now totemd-alerts"
        )
        raise MachineError(text) from None
    except ValueError, LookupError, TypeError:
        text = f"the alert handler service at {socket} exited without replying: see journalctl -u 'totemd-alerts-run@*'"
        raise MachineError(text) from None
