"""The HTTP endpoints of the web UI.

The HTML pages are empty shells and need no login. Their script fetches the content from /view/..., which requires the
session secret.
"""

import json
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from hashlib import sha256
from hmac import compare_digest
from pathlib import Path
from typing import Any, Final

import trio
from jinja2 import Environment, FileSystemLoader, StrictUndefined
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import Route
from starlette.types import Receive, Scope, Send

from totemd.client import prometheus
from totemd.client.api_tokens import TOKEN_PREFIX
from totemd.client.errors import Refused, TotemdClientError
from totemd.diagnosis.finding import Finding, found
from totemd.diagnosis.health.metrics import metrics_text
from totemd.diagnosis.health.registry import Verdict, is_ready, verdict, without_daemon
from totemd.diagnosis.names import author, event_text, node_label, node_list, with_names
from totemd.errors import printable
from totemd.host.paths import find_paths
from totemd.naming import Phrase, abbreviated
from totemd.presentation.findings import sentence
from totemd.presentation.render import latency_text, loss_text
from totemd.presentation.times import ago, moment
from totemd.web.actions import action, local_commands, quorum_effect, remedy_actions
from totemd.web.api import limits
from totemd.web.api.errors import error_response
from totemd.web.api.server import Api
from totemd.web.callers import Caller, bearer_token
from totemd.web.fields import service_fields, service_rows, unit_choice
from totemd.web.guard import Guard
from totemd.web.http.semantics import Semantics
from totemd.web.logins import Logins
from totemd.web.manual import manual_url
from totemd.web.service_table import service_table, state_tone
from totemd.web.source import Source
from totemd.web.views import Views, colour

PAGES: Final = Path(__file__).parent / "pages"

FILES: Final = {
    "page.css": "text/css",
    "icon.svg": "image/svg+xml",
    **{script.name: "text/javascript" for script in find_paths(PAGES, "*.js")},
}

BODY_BYTES_MAX: Final = 1000
"""The size limit for a request body, which holds a login link's secret, an API token or a command to run."""

BODY_TIMEOUT_S: Final = 5.0
"""How long a browser may take to send a request body."""

LOG_IN: Final = "You are not logged in. To get a login link, run: totemctl web login\n"

LOGOUT_PENDING: Final = "The session has ended on this node. It ends on the others when this node can reach them.\n"

FAILED_LOGIN_DELAY_S: Final = 1.0
"""The delay before an invalid login link is rejected."""


class Application:
    """The web UI's HTTP routes and their handlers.

    The `token` callback returns the hash of the bearer token that protects /metrics, or "" if none is set.
    """

    def __init__(
        self,
        source: Source,
        views: Views,
        logins: Logins,
        token: Callable[[], str],
        log: Callable[[str], None],
        names: Collection[str],
    ) -> None:
        self._source = source
        self._views = views
        self._logins = logins
        self._token = token
        self._log = log
        self._templates = _templates()
        self._api = Api(source, logins)
        self.sessions = self._api.sessions
        self._pages = Starlette(
            routes=[
                *(Route(f"/{name}", _static_file(name, kind)) for name, kind in FILES.items()),
                *(Route(path, _static_file("page.html", "text/html")) for path in views.by_path),
                *(Route(f"/view{path}", self._view) for path in views.by_path),
                Route("/login", self._login, methods=["POST"]),
                Route("/run", self._run, methods=["POST"]),
                Route("/logout", self._logout, methods=["POST"]),
                Route("/metrics", self._metrics),
                Route("/healthz", self._healthz),
                Route("/readyz", self._readyz),
            ],
        )
        self._page_routes = Semantics.around(self._pages)
        self._api_routes = Semantics(self._api, self._api.has_route, checks_changes=True)
        self.asgi: Any = Guard(self._dispatch, names)

    async def _dispatch(self, scope: Scope, receive: Receive, send: Send) -> None:
        routes = self._api_routes if scope.get("path", "").startswith("/api/") else self._page_routes
        await routes(scope, receive, send)

    async def _healthz(self, request: Request) -> Response:
        overall = verdict(await self._health_results())
        return PlainTextResponse(f"{overall.name.lower()}\n", 200 if overall <= Verdict.WARNING else 503)

    async def _readyz(self, request: Request) -> Response:
        ready = is_ready(await self._health_results())
        return PlainTextResponse("ready\n" if ready else "not ready\n", 200 if ready else 503)

    async def _health_results(self) -> tuple[Finding, ...]:
        try:
            return (await self._source.seen()).results
        except TotemdClientError as error:
            return without_daemon(found("daemon", error=str(error)))

    async def _login_with_token(self, request: Request, token: str) -> Response:
        try:
            caller = await self._api.authenticate(request, token)
        except TotemdClientError as error:
            return error_response(error)
        self._log(f"token {caller.name} has logged in")
        return JSONResponse({"session": await self.sessions.begin(caller.name, token)})

    async def _login(self, request: Request) -> Response:
        link = (await _body(request)).decode("ascii", "replace")
        if link.startswith(TOKEN_PREFIX):
            return await self._login_with_token(request, link)
        session = self._logins.redeem(link, trio.current_time())
        if session is None:
            await trio.sleep(FAILED_LOGIN_DELAY_S)
            return PlainTextResponse("This login link has expired or was already used.\n", 403)
        login = self._logins.find(session, trio.current_time())
        self._log(f"{login.user if login else 'an unknown user'} has logged in")
        return JSONResponse({"session": session})

    async def _run(self, request: Request) -> Response:
        """Handle POST /run, which executes a totemctl command and returns the output.

        The command does not run in the web server. It is forwarded to the user's own `totemctl web login --act`
        process.
        """
        login = await self.sessions.find(_bearer_token(request))
        if login is None:
            return PlainTextResponse(LOG_IN, 401)
        try:
            wanted = json.loads(await _body(request))
            command, nodeid = str(wanted["command"]), wanted["nodeid"]
        except ValueError, KeyError, TypeError, RecursionError:
            return PlainTextResponse("Invalid command request.\n", 400)
        if login.agent is None:
            return PlainTextResponse("This session is read-only. To run commands: totemctl web login --act\n", 403)
        self._log(f"{login.user} runs: {printable(command)}" + (f" ({nodeid})" if isinstance(nodeid, int) else ""))
        try:
            return PlainTextResponse(await login.agent.run(command, nodeid))
        except TotemdClientError as error:
            return PlainTextResponse(f"{error}\n", 503)

    async def _logout(self, request: Request) -> Response:
        if await self.sessions.log_out(_bearer_token(request)):
            return Response(status_code=204)
        return PlainTextResponse(LOGOUT_PENDING, 202)

    async def _view(self, request: Request) -> Response:
        login = await self.sessions.find(_bearer_token(request))
        if login is None:
            return PlainTextResponse(LOG_IN, 401)
        try:
            caller = await self._api.authenticate(request)
        except Refused as refusal:
            return error_response(refusal)
        except TotemdClientError:
            # The daemon cannot verify the session's token. The last known state is still shown, read-only.
            caller = Caller(login.user)
        # A cached state could contradict the result of the action that the user has just seen.
        if "totemd-after-action" in request.headers and caller.has_role("oncall"):
            await self._source.expire_snapshot()
        view = self._views.by_path[request.url.path.removeprefix("/view")]
        try:
            name, content = await view(dict(request.query_params), caller)
        except TotemdClientError as error:
            name, content = "away.html", {"problem": str(error)}
        acts = login.agent is not None and login.agent.is_there
        active = self._source.last and self._source.last.status.configuration
        by_hand = active and not active.cluster_id
        page = self._templates.get_template(name).render(content, acts=acts, user=caller, by_hand=by_hand)
        return Response(page, media_type="text/html")

    async def _metrics(self, request: Request) -> Response:
        expected = self._token()
        if not expected or not compare_digest(sha256(_bearer_token(request).encode()).hexdigest(), expected):
            text = "A bearer token is required: create one with totemctl web token.\n"
            return PlainTextResponse(text, 401, {"WWW-Authenticate": "Bearer"})
        try:
            seen = await self._source.seen()
            assert seen.measured is not None
            found = metrics_text(seen.measured, await self._source.metrics())
        except TotemdClientError:
            found = prometheus.text(None)
        return Response(found, headers={"Content-Type": prometheus.CONTENT_TYPE})


async def _body(request: Request) -> bytes:
    """Read the request body, up to the size and time limits."""
    body = b""
    with trio.move_on_after(BODY_TIMEOUT_S), suppress(ClientDisconnect):
        async for piece in request.stream():
            body += piece
            if len(body) > BODY_BYTES_MAX:
                break
    return body[:BODY_BYTES_MAX]


def _static_file(name: str, kind: str) -> Callable[[Request], Any]:
    """Return a request handler that serves one of the static files."""
    data = (PAGES / name).read_bytes()

    async def respond(request: Request) -> Response:
        return Response(data, media_type=kind)

    return respond


def _bearer_token(request: Request) -> str:
    """Return the request's bearer token, or an empty string."""
    return bearer_token(request.headers.get("authorization", ""))


def _templates() -> Environment:
    """Return the Jinja2 environment that renders the web UI's HTML pages.

    Names and messages are untrusted, so every value is escaped and rendered as plain text on one line.
    """
    environment = Environment(
        loader=FileSystemLoader(PAGES),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        finalize=lambda value: printable(value) if type(value) in (str, Phrase) else value,
    )
    environment.globals |= {
        "now": time.time,
        "moment": moment,
        "ago": ago,
        "with_names": with_names,
        "author": author,
        "event_text": event_text,
        "node_label": node_label,
        "sentence": sentence,
        "latency_text": latency_text,
        "loss_text": loss_text,
        "colour": colour,
        "action": action,
        "remedy_actions": remedy_actions,
        "local_commands": local_commands,
        "quorum_effect": quorum_effect,
        "service_fields": service_fields,
        "service_table": service_table,
        "state_tone": state_tone,
        "abbreviated": abbreviated,
        "node_list": node_list,
        "service_rows": service_rows,
        "unit_choice": unit_choice,
        "manual_url": manual_url,
        "upload_bytes_max": limits.FILE_BYTES_MAX,
    }
    return environment
