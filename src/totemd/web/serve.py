"""`totemctl web serve`: the server process of the web UI."""

import logging
import os
import resource
import signal
import sys
from argparse import Namespace
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from hashlib import sha256
from importlib.util import find_spec
from pathlib import Path
from secrets import token_urlsafe
from typing import Any, Final

lazy import trio
lazy from hypercorn.config import Config
lazy from hypercorn.trio.worker_context import WorkerContext

from totemd.errors import MachineError
from totemd.host import container
from totemd.host.paths import path_is_symlink
from totemd.host.web.failure import publish_failure
from totemd.presentation.terminal.command import CommandError
from totemd.record import record
from totemd.web.api.limits import REQUEST_TIMEOUT_S, STREAM_S
lazy from totemd.host.core_files import disable_core_dumps
lazy from totemd.host.loop import run_trio
lazy from totemd.host.service_manager import notify_service_manager, send_watchdog_and_status
lazy from totemd.host.state import read_file, replace_file
lazy from totemd.web.agent import Agent
lazy from totemd.web.application import Application
lazy from totemd.web.connection_quota import SCAN_INTERVAL_S, ConnectionQuota
lazy from totemd.web.guard import Guard, require_tls
lazy from totemd.web.http.connection import Connection
lazy from totemd.web.login_socket import LoginSocket
lazy from totemd.web.logins import LINK_S, Logins
lazy from totemd.web.remote.access import Access
lazy from totemd.web.remote.cluster import watch_settings
lazy from totemd.web.remote.listener import Listener
lazy from totemd.web.source import Source
lazy from totemd.web.views import Views

LIBRARIES: Final = ("hypercorn", "jinja2", "markdown_it", "msgspec", "starlette")
"""The extra "web"."""

FILES_MAX: Final = 384
"""The web server's limit on open file descriptors, including connections. At the limit, new requests have to wait."""

# Above the limit, old connections are dropped within a second to make room for new ones.
CONNECTIONS_MAX: Final = 128
"""The maximum number of browser connections that the web server keeps open."""

IDLE_S: Final = 5

# The timeout keeps running while a response is being sent, so it must exceed the duration of an event stream.
READ_TIMEOUT_S: Final = int(STREAM_S + 2 * REQUEST_TIMEOUT_S)
"""The HTTP server's timeout for reading from a browser."""

REFRESH_S: Final = 5.0
"""How often certificates, their files and this host's addresses are checked."""

ENABLED_LINK: Final = Path("/etc/systemd/system/multi-user.target.wants/totemd-web.service")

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
    if container.hand_over(container.WEB, arguments.run_dir):
        return 0
    try:
        return _serve(arguments)
    except Exception as error:
        cause = error
        while isinstance(cause, ExceptionGroup):
            cause = cause.exceptions[0]
        # The text of an unexpected error could quote a secret.
        is_expected = isinstance(cause, CommandError | MachineError | OSError)
        publish_failure(str(cause) if is_expected else type(cause).__name__)
        raise


def _serve(arguments: Namespace) -> int:
    # Only an installation by pip can lack them.
    for library in LIBRARIES:
        if find_spec(library) is None:
            advice = f"in totemd's source tree, run {sys.executable} -m pip install '.[web]'"
            raise CommandError(f"the web UI needs a missing library ({library}): {advice}")
    disable_core_dumps()
    os.umask(0o077)
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(FILES_MAX, hard_limit), hard_limit))
    run_trio(_run, arguments)
    return 0


async def _run(arguments: Namespace) -> None:
    access = Access(arguments, _log)
    await access.refresh()
    logins, tokens = Logins(), Tokens(arguments.state_dir)
    source = Source(arguments.socket)
    views = Views(source, arguments.socket)
    application = Application(source, views, logins, lambda: tokens.hashed, _log, access.names)
    application.sessions.load_clock(arguments.state_dir / "clock")
    listener = Listener(access, _handler(application.asgi), _handler(Guard(require_tls, access.names)), IDLE_S)

    def endpoint() -> Endpoint:
        return Endpoint(*access.link(listener.port), listener.port)

    def answer(user: str, request: Mapping[str, Any], agent: Agent | None) -> Mapping[str, object]:
        if request.get("do") == "token":
            _log(f"{user} has changed the access token for /metrics")
            return {"token": tokens.change(request.get("token"))}
        if request.get("do") != "login":
            raise CommandError("unknown request: restart totemd-web so that it runs the same version as totemctl")
        secret = logins.link(user, trio.current_time(), agent, str(request.get("api_token") or ""))
        here = endpoint()
        link = f"{here.link}#login={secret}"
        return {"link": link, "seconds": int(LINK_S), "fingerprint": here.fingerprint, "port": here.port}

    login_socket = LoginSocket(arguments.run_dir, answer)
    # Otherwise a client that exhausts the descriptors could flood the journal.
    logging.getLogger("trio.serve_listeners").disabled = True

    async def enforce_quota() -> None:
        while True:
            port = listener.port
            quota = ConnectionQuota(port, FILES_MAX, CONNECTIONS_MAX)
            while listener.port == port:
                await trio.sleep(SCAN_INTERVAL_S)
                quota.make()

    def status() -> str:
        return "; ".join(filter(None, (f"the web UI is at {endpoint().link}", listener.problem, access.problem)))

    async def follow(nursery: trio.Nursery) -> None:
        wake, woken = trio.open_memory_channel[None](1)

        def changed() -> None:
            with suppress(trio.WouldBlock):
                wake.send_nowait(None)

        nursery.start_soon(watch_settings, changed)
        said = ""
        while not (access.cluster.is_disabled and _runs_only_for_remote_access()):
            if status() != said:
                _log(said := status())
            with trio.move_on_after(REFRESH_S):
                await woken.receive()
            await access.refresh()
            listener.follow(nursery)
            await application.sessions.retry_logouts()
            await application.sessions.follow_clock()
        _log("stopping, because remote access is disabled")
        signal.raise_signal(signal.SIGTERM)

    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            listener.start(nursery)
            nursery.start_soon(follow, nursery)
            nursery.start_soon(enforce_quota)
            nursery.start_soon(source.run)
            nursery.start_soon(source.collect_samples)
            nursery.start_soon(login_socket.run)
            nursery.start_soon(send_watchdog_and_status, status)
            publish_failure("")
            notify_service_manager("READY=1")
            async for _ in signals:
                break
            notify_service_manager("STOPPING=1")
            application.sessions.save_clock()
            nursery.cancel_scope.cancel()


def _runs_only_for_remote_access() -> bool:
    """Return whether totemd-web.path has started this process, and the service is not enabled on this host."""
    return os.environ.get("TRIGGER_UNIT") == "totemd-web.path" and not path_is_symlink(ENABLED_LINK)


def _handler(application: Any) -> Callable[[Any], Awaitable[None]]:
    """Return a function that serves one connection with an ASGI application."""
    config = Config()
    config.keep_alive_timeout = config.ssl_handshake_timeout = IDLE_S
    config.read_timeout = READ_TIMEOUT_S
    config.include_server_header = False
    config.loglevel = "WARNING"
    context = WorkerContext(None)
    # This imports the class now: a flood of connections may leave no descriptor for that.
    connection = partial(Connection, application, config, context)
    return lambda stream: connection({}, stream).run()


class Tokens:
    """The bearer token that grants access to /metrics. There is only one at a time, and only its hash is stored."""

    def __init__(self, state_dir: Path) -> None:
        """Load the hash of the /metrics bearer token from `state_dir`, if one is saved. May raise MachineError."""
        self._file = state_dir / TOKEN_FILE
        self.hashed = (read_file(self._file, 1000) or b"").decode("ascii", "replace").strip()

    def change(self, given: object) -> str:
        """Set the /metrics access token to `given` and return it. If `given` is None, generate a random token.

        Raise CommandError if `given` is invalid, or MachineError if the token's hash cannot be stored.
        """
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
