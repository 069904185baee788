"""The Unix socket over which `totemctl web login` and `token` talk to the web server.

The socket file's permissions restrict access to root and the totemd-web group. A connection carries one request and one
reply, each a JSON object on one line. `totemctl web login --act` then stays connected, to receive commands from the web
UI.
"""

import json
import pwd
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

import trio

from totemd.errors import TotemdError
from totemd.files.store.callers import peer_credentials
from totemd.host.listener import Listener
from totemd.web.agent import Agent, Lines
from totemd.web.paths import SOCKET_NAME

REQUEST_TIMEOUT_S: Final = 5.0
"""How long a client may take to send its request."""

type Answer = Callable[[str, Mapping[str, Any], Agent | None], Mapping[str, object]]
"""The callback that handles a request from `totemctl web login` or `totemctl web token`.

It takes the user name, the request, and a connection over which totemctl runs the web UI's commands (None without
--act). It returns the reply, or raises TotemdError to reject the request.
"""


class LoginSocket:
    """The web server's Unix socket listener, which answers `totemctl web login` and `totemctl web token`."""

    def __init__(self, directory: Path, answer: Answer) -> None:
        """Bind the Unix socket in `directory` through which totemctl talks to the web server.

        Raise MachineError if the socket is already in use.
        """
        self._listener = Listener(directory / SOCKET_NAME, 0o660)
        self._answer = answer

    async def run(self) -> None:
        """Accept connections from totemctl until cancelled."""
        listening = trio.socket.from_stdlib_socket(self._listener.socket)
        try:
            await trio.serve_listeners(self._serve, [trio.SocketListener(listening)])
        finally:
            self._listener.close()

    async def _serve(self, stream: trio.SocketStream) -> None:
        async with stream:
            user = _name_of(peer_credentials(stream.socket)[0])
            lines = Lines(stream)
            agent = None
            try:
                with trio.move_on_after(REQUEST_TIMEOUT_S):
                    request = _read(await lines.take())
                    agent = Agent(stream, lines) if request.get("acts") is True else None
                    await stream.send_all(json.dumps(self._reply(user, request, agent)).encode() + b"\n")
                if agent is not None:
                    await agent.serve()
            except trio.BrokenResourceError:
                # The client has disconnected.
                pass

    def _reply(self, user: str, request: Mapping[str, Any], agent: Agent | None) -> Mapping[str, object]:
        try:
            return self._answer(user, request, agent)
        except TotemdError as error:
            return {"error": str(error)}


def _read(line: bytes) -> Mapping[str, Any]:
    """Parse one line of JSON from the login socket. Return {} if the line is not a JSON object."""
    try:
        request = json.loads(line)
    except ValueError, RecursionError:
        return {}
    return request if isinstance(request, dict) else {}


def _name_of(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"uid {uid}"
