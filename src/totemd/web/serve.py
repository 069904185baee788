"""`totemctl web serve`: the server process of the web UI."""

import ipaddress
import logging
import os
import resource
import signal
import socket
import sys
from argparse import Namespace
from collections.abc import Mapping
from functools import partial
from hashlib import sha256
from pathlib import Path
from secrets import token_urlsafe
from typing import Any, Final

from totemd.errors import MachineError
from totemd.presentation.terminal.command import CommandError
from totemd.record import record
from totemd.web.api.limits import REQUEST_TIMEOUT_S, STREAM_S

FILES_MAX: Final = 384
"""The web server's limit on open file descriptors, including connections. At the limit, new requests have to wait."""

# Above the limit, old connections are dropped within a second to make room for new ones.
CONNECTIONS_MAX: Final = 128
"""The maximum number of browser connections that the web server keeps open."""

IDLE_S: Final = 5

# The timeout keeps running while a response is being sent, so it must exceed the duration of an event stream.
READ_TIMEOUT_S: Final = int(STREAM_S + 2 * REQUEST_TIMEOUT_S)
"""The HTTP server's timeout for reading from a browser."""

TOKEN_FILE: Final = "metrics_token.sha256"
TOKEN_LENGTH_MIN: Final = 32


@record
class Endpoint:
    """The URL at which browsers reach the web UI."""

    link: str
    fingerprint: str
    """The certificate's fingerprint, or empty for plain HTTP."""
    port: int


def serve(arguments: Namespace) -> int:
    """Run `totemctl web serve`."""
    try:
        import hypercorn
        import jinja2
        import msgspec
        import starlette
    except ModuleNotFoundError as error:
        raise CommandError(f"the web UI needs a missing library ({error.name}): pip install 'totemd[web]'") from None
    del hypercorn, jinja2, msgspec, starlette
    import trio

    from totemd.host.core_files import disable_core_dumps

    names = ["localhost", socket.gethostname(), *arguments.name]
    listening = _listen(arguments.listen, arguments.port)
    disable_core_dumps()
    os.umask(0o077)
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(FILES_MAX, hard_limit), hard_limit))
    certificate = None
    fingerprint = b""
    if not ipaddress.ip_address(arguments.listen).is_loopback:
        certificate, fingerprint = _certificate(arguments, names)
    endpoint = _endpoint(listening, names, fingerprint)
    trio.run(partial(_run, arguments, listening, certificate, names, endpoint))
    return 0


def _listen(address: str, port: int) -> socket.socket:
    try:
        family = socket.AF_INET6 if ipaddress.ip_address(address).version == 6 else socket.AF_INET
    except ValueError:
        raise CommandError(
            f"invalid --listen {address}: expected an IP address, such as 127.0.0.1, or 0.0.0.0 for all interfaces"
        ) from None
    listening = socket.socket(family, socket.SOCK_STREAM)
    listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        listening.bind((address, port))
    except OSError as error:
        listening.close()
        raise CommandError(
            f"cannot listen on {address}, port {port}: {error.strerror}; choose another port with --port"
        ) from None
    return listening


def _certificate(arguments: Namespace, names: list[str]) -> tuple[Path, bytes]:
    """Return the path of the file that holds the TLS certificate and key, and the certificate's fingerprint."""
    from totemd.host.certificates import fingerprint, own_certificate

    if arguments.certificate is None:
        file = arguments.state_dir / "certificate.pem"
        arguments.state_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
        address = ipaddress.ip_address(arguments.listen)
        return file, own_certificate(file, names if address.is_unspecified else [*names, str(address)])
    try:
        return arguments.certificate, fingerprint(arguments.certificate.read_bytes())
    except (OSError, ValueError) as error:
        raise CommandError(f"--certificate {arguments.certificate}: {error}") from None


def _endpoint(listening: socket.socket, names: list[str], fingerprint: bytes) -> Endpoint:
    address, port = listening.getsockname()[:2]
    if not fingerprint:
        # Avoid "localhost", because another user could listen on its other address (IPv4 or IPv6).
        return Endpoint(f"http://{_in_url(address)}:{port}/", "", port)
    host = names[-1] if ipaddress.ip_address(address).is_unspecified or len(names) > 2 else _in_url(address)
    return Endpoint(f"https://{host}:{port}/", fingerprint.hex(":").upper(), port)


def _in_url(address: str) -> str:
    return f"[{address}]" if ":" in address else address


async def _run(
    arguments: Namespace, listening: socket.socket, certificate: Path | None, names: list[str], endpoint: Endpoint
) -> None:
    import trio
    from hypercorn.config import Config
    from hypercorn.trio import run as hypercorn_run
    from hypercorn.trio import serve as serve_http

    from totemd.host.service_manager import notify_service_manager, send_watchdog_and_status
    from totemd.web.agent import Agent
    from totemd.web.application import Application
    from totemd.web.connection_quota import SCAN_INTERVAL_S, ConnectionQuota
    from totemd.web.http.connection import Connection
    from totemd.web.login_socket import LoginSocket
    from totemd.web.logins import LINK_S, Logins
    from totemd.web.source import Source
    from totemd.web.views import Views

    logins, tokens = Logins(), Tokens(arguments.state_dir)
    source = Source(arguments.socket)

    def answer(user: str, request: Mapping[str, Any], agent: Agent | None) -> Mapping[str, object]:
        if request.get("do") == "token":
            _log(f"{user} has changed the access token for /metrics")
            return {"token": tokens.change(request.get("token"))}
        if request.get("do") != "login":
            raise CommandError("unknown request: restart totemd-web so that it runs the same version as totemctl")
        secret = logins.link(user, trio.current_time(), agent, str(request.get("api_token") or ""))
        link = f"{endpoint.link}#login={secret}"
        return {"link": link, "seconds": int(LINK_S), "fingerprint": endpoint.fingerprint, "port": endpoint.port}

    application = Application(source, Views(source, arguments.socket), logins, lambda: tokens.hashed, _log, names)
    login_socket = LoginSocket(arguments.run_dir, answer)
    # Hypercorn has no setting for the class of its connections.
    vars(hypercorn_run)["TCPServer"] = Connection
    config = Config()
    config.bind = [f"fd://{listening.detach()}"]
    config.alpn_protocols = ["http/1.1"]
    config.keep_alive_timeout = config.ssl_handshake_timeout = IDLE_S
    config.read_timeout = READ_TIMEOUT_S
    config.include_server_header = False
    config.loglevel = "WARNING"
    if certificate is not None:
        config.certfile = config.keyfile = str(certificate)
    # Otherwise a client that exhausts the descriptors could flood the journal.
    logging.getLogger("trio.serve_listeners").disabled = True

    async def enforce_quota() -> None:
        quota = ConnectionQuota(endpoint.port, FILES_MAX, CONNECTIONS_MAX)
        while True:
            await trio.sleep(SCAN_INTERVAL_S)
            quota.make()

    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(enforce_quota)
            nursery.start_soon(source.run)
            nursery.start_soon(source.collect_samples)
            nursery.start_soon(login_socket.run)
            await nursery.start(partial(serve_http, application.asgi, config))
            _log(f"the web UI is at {endpoint.link}")
            nursery.start_soon(send_watchdog_and_status, lambda: f"the web UI is at {endpoint.link}")
            notify_service_manager("READY=1")
            async for _ in signals:
                break
            notify_service_manager("STOPPING=1")
            nursery.cancel_scope.cancel()


class Tokens:
    """The bearer token that grants access to /metrics. There is only one at a time, and only its hash is stored."""

    def __init__(self, state_dir: Path) -> None:
        """Load the hash of the /metrics bearer token from `state_dir`, if one is saved. May raise MachineError."""
        from totemd.host.state import read_file

        self._file = state_dir / TOKEN_FILE
        self.hashed = (read_file(self._file, 1000) or b"").decode("ascii", "replace").strip()

    def change(self, given: object) -> str:
        """Set the /metrics access token to `given` and return it. If `given` is None, generate a random token.

        Raise CommandError if `given` is invalid, or MachineError if the token's hash cannot be stored.
        """
        from totemd.host.state import replace_file

        if given is not None and (not isinstance(given, str) or len(given) < TOKEN_LENGTH_MIN or not given.isascii()):
            raise CommandError(
                f"invalid token: expected at least {TOKEN_LENGTH_MIN} characters; generate one with totemctl web token"
            )
        token = given or token_urlsafe(32)
        try:
            self._file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        except OSError as error:
            raise MachineError(f"cannot create {self._file.parent}: {error.strerror}") from error
        hashed = sha256(token.encode()).hexdigest()
        replace_file(self._file, hashed.encode(), 0o600)
        self.hashed = hashed
        return token


def _log(text: str) -> None:
    print(f"totemctl web: {text}", file=sys.stderr, flush=True)
