"""The socket at which `totemctl web login` and `token` ask the page's process. Its file's rights say who may: root, and
the group. One request and one answer, each a JSON object on a line; then an agent may stay."""

import json
import pwd
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final, TypeAlias

import trio

from totemd.errors import TotemdError
from totemd.files.store.callers import numbers_of
from totemd.host.listener import Listener
from totemd.web.agent import Agent, Lines
from totemd.web.paths import SOCKET_NAME

PATIENCE_S: Final = 5.0
"""How long a request may take to come."""

Answer: TypeAlias = Callable[[str, Mapping[str, Any], Agent | None], Mapping[str, object]]
"""From who asks, what, and whether they stay to carry something out. TotemdError: why not."""


class LoginSocket:
    """Answers until cancelled."""

    def __init__(self, directory: Path, answer: Answer) -> None:
        """MachineError: the place is taken."""
        self._listener = Listener(directory / SOCKET_NAME, 0o660)
        self._answer = answer

    async def run(self) -> None:
        """Take connections."""
        listening = trio.socket.from_stdlib_socket(self._listener.socket)
        try:
            await trio.serve_listeners(self._serve, [trio.SocketListener(listening)])
        finally:
            self._listener.close()

    async def _serve(self, stream: trio.SocketStream) -> None:
        async with stream:
            user = _name_of(numbers_of(stream.socket)[0])
            lines = Lines(stream)
            agent = None
            try:
                with trio.move_on_after(PATIENCE_S):
                    request = _read(await lines.take())
                    agent = Agent(stream, lines) if request.get("acts") is True else None
                    await stream.send_all(json.dumps(self._reply(user, request, agent)).encode() + b"\n")
                if agent is not None:
                    await agent.serve()
            except trio.BrokenResourceError:
                # Whoever has asked is gone.
                pass

    def _reply(self, user: str, request: Mapping[str, Any], agent: Agent | None) -> Mapping[str, object]:
        try:
            return self._answer(user, request, agent)
        except TotemdError as error:
            return {"error": str(error)}


def _read(line: bytes) -> Mapping[str, Any]:
    """A request; one that cannot be read has nothing in it."""
    try:
        request = json.loads(line)
    except (ValueError, RecursionError):
        return {}
    return request if isinstance(request, dict) else {}


def _name_of(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"uid {uid}"
