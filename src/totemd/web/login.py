"""`totemctl web login` and `totemctl web token`: obtain credentials from the web server."""

import json
import os
import re
import socket
import sys
from argparse import Namespace
from collections.abc import Mapping
from typing import Any, Final, Self

from totemd.presentation.terminal.command import CommandError, print_json, progress
from totemd.presentation.terminal.secret_words import read_secret
from totemd.web.paths import GROUP, LOGIN_SOCKET, SOCKET_VARIABLE
lazy from totemd.client import blocking
lazy from totemd.host.core_files import disable_core_dumps
lazy from totemd.web.agent import carry_out
lazy from totemd.web.logins import LINK_S, SESSION_S

REPLY_TIMEOUT_S: Final = 10.0

ANSWER_BYTES_MAX: Final = 65536


def login(arguments: Namespace) -> int:
    """Run `totemctl web login`, which prints a single-use login link for the web UI."""
    with _Service(arguments) as service:
        reply = service.ask(do="login", acts=arguments.act, api_token=arguments.role and _session_token(arguments.role))
        if arguments.json:
            print_json(reply)
        else:
            _print_link(reply)
            # With --act this command keeps running, and a pipe would get the link only when it ends.
            sys.stdout.flush()
        if arguments.act:
            _run_ui_commands(service, arguments)
    return 0


def _session_token(role: str) -> str:
    """Ask the daemon for a temporary API token that is named after the user and valid on this node only."""
    user = re.sub(r"[^A-Za-z0-9._-]", "_", os.environ.get("SUDO_USER") or "root")
    with blocking.connect(name="totemctl web login") as client:
        return client.token_create(f"web-{user}"[:64], role, int(LINK_S + SESSION_S), session=True)


def _print_link(reply: dict[str, Any]) -> None:
    print(reply["link"])
    print(f"Open the link in a browser. It is valid for one login within {reply['seconds'] // 60} minutes.")
    if reply["fingerprint"]:
        print(
            f"If the browser does not trust the certificate, compare the SHA-256 fingerprint:\n  {reply['fingerprint']}"
        )
    else:
        port, host = reply["port"], socket.gethostname()
        print(
            "If your browser runs on another computer, first run this on that computer to open an SSH tunnel:\n"
            f"  ssh -N -L {port}:127.0.0.1:{port} root@{host}"
        )


def _run_ui_commands(service: _Service, arguments: Namespace) -> None:
    """Run the commands that the user selects in the web UI, with this process's privileges.

    Continue until Ctrl-C, or until the web server stops.
    """
    # The network test reads the cluster's key.
    disable_core_dumps()
    progress(arguments, "waiting for commands from the web UI, to run with your privileges; press Ctrl-C to stop")
    while request := service.receive():
        service.send(carry_out(request))
    raise CommandError("the web UI service has stopped")


def token(arguments: Namespace) -> int:
    """Run `totemctl web token`, which creates or installs the bearer token for /metrics."""
    given = None if arguments.token is None else read_secret(arguments.token, "Token", 1000).strip()
    with _Service(arguments) as service:
        reply = service.ask(do="token", token=given)
    if arguments.json:
        print_json(reply)
    elif given is None:
        print(reply["token"])
    else:
        print("This token is now valid for /metrics on this node.")
    return 0


class _Service:
    """A connection to the Unix socket on which totemd's web server issues login credentials to local users."""

    def __init__(self, arguments: Namespace) -> None:
        """Connect to the web server's login socket.

        Raise CommandError if the server is not running or this user has no access.
        """
        self._path = arguments.socket or os.environ.get(SOCKET_VARIABLE) or LOGIN_SOCKET
        self._connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._connection.settimeout(REPLY_TIMEOUT_S)
        try:
            self._connection.connect(self._path)
        except OSError as error:
            self._connection.close()
            raise self._failure(error) from None
        self._answers = self._connection.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._answers.close()
        self._connection.close()

    def _failure(self, error: Exception) -> CommandError:
        if isinstance(error, FileNotFoundError | ConnectionRefusedError):
            return CommandError(
                "the web UI is not running on this host; start it with: systemctl enable --now totemd-web"
            )
        if isinstance(error, PermissionError):
            return CommandError(
                f"only root and the group {GROUP} may log in: have root run 'usermod --append --groups {GROUP} USER', "
                "then log in to this host again"
            )
        return CommandError(f"the web UI does not answer at {self._path}: {error}")

    def ask(self, **request: object) -> dict[str, Any]:
        """Send a request and return the reply. Raise CommandError if there is none or it is an error."""
        self.send(request)
        reply = self.receive()
        self._connection.settimeout(None)
        if not reply or "error" in reply:
            raise CommandError(str(reply.get("error") or f"no reply from the web UI at {self._path}"))
        return reply

    def send(self, what: Mapping[str, object]) -> None:
        """Send `what` to the web server as one line of JSON. Raise CommandError on failure."""
        try:
            self._connection.sendall(json.dumps(what).encode() + b"\n")
        except OSError as error:
            raise self._failure(error) from None

    def receive(self) -> dict[str, Any]:
        """Return the next JSON message from the web server, or an empty dict if the server has disconnected.

        Raise CommandError if the message cannot be read.
        """
        try:
            reply = json.loads(self._answers.readline(ANSWER_BYTES_MAX) or b"{}")
        except (OSError, ValueError) as error:
            raise self._failure(error) from None
        return reply if isinstance(reply, dict) else {}
