"""Checks the Host and Origin headers of every HTTP request, and adds security headers to the response.

A hostile page in the user's browser can send requests to this server (CSRF). It can also point its own host name at
this server's address (DNS rebinding). The Host header must therefore name this server, and POST requests must come from
this server's pages.

The API also accepts requests without an Origin header, as sent by scripts. This is safe: browsers send Origin with
every request that changes anything, and never add a bearer token automatically.
"""

from collections.abc import Collection
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    ),
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}

PROBES: Final = ("/healthz", "/readyz")
"""The URL paths of the health checks for load balancers.

They are exempt from the Host header check, because a load balancer may send any host name. This is safe because they
reveal only the overall result.
"""


class Guard:
    """ASGI middleware that rejects requests with a foreign Host or Origin header, and adds security headers."""

    def __init__(self, app: ASGIApp, names: Collection[str]) -> None:
        self._app = app
        self._names = frozenset(name.lower().rstrip(".") for name in names)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass an HTTP request to the application if its Host and Origin headers are acceptable, or else reply 403."""
        if scope["type"] == "websocket":
            await send({"type": "websocket.close", "code": 1008})
            return
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        async def send_guarded(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(HEADERS)
            await send(message)

        refusal = self._refusal(scope)
        answer = self._app if refusal is None else PlainTextResponse(f"{refusal}\n", 403)
        await answer(scope, receive, send_guarded)

    def _refusal(self, scope: Scope) -> str | None:
        headers = Headers(scope=scope)
        host = headers.get("host", "")
        if scope["path"] in PROBES:
            return None
        if not self._is_allowed_host(host):
            return (
                "Unknown host name. Use this host's address or name; to allow another name, run: totemctl web serve "
                "--name NAME"
            )
        if scope["path"].startswith("/api/") and "origin" not in headers:
            return None
        if scope["method"] not in ("GET", "HEAD", "OPTIONS") and headers.get("origin") != f"{scope['scheme']}://{host}":
            return "This request was refused because it does not come from a page of this server."
        return None

    def _is_allowed_host(self, host: str) -> bool:
        """Return whether an HTTP Host header is one of this server's names or any IP address."""
        # The check guards against DNS rebinding. That attack needs a host name, so IP addresses are safe to accept.
        try:
            name = urlsplit(f"//{host}").hostname or ""
            if name in self._names:
                return True
            ip_address(name)
        except ValueError:
            return False
        return True
