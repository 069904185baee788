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
from starlette.responses import PlainTextResponse, RedirectResponse, Response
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

UNKNOWN_HOST: Final = (
    "Unknown host name. Use this host's address or name. To allow another name, pass --name NAME to "
    "totemctl web enable, or to totemctl web serve."
)

PROBES: Final = ("/healthz", "/readyz")
"""The URL paths of the health checks for load balancers.

They are exempt from the Host header check, because a load balancer may send any host name. This is safe because they
reveal only the overall result.
"""


class Guard:
    """ASGI middleware that rejects requests with a foreign Host or Origin header, and adds security headers.

    `names` are this server's host names, in lower case. They may change while it runs.
    """

    def __init__(self, app: ASGIApp, names: Collection[str]) -> None:
        self._app = app
        self._names = names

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
        if not _is_allowed_host(host, self._names):
            return UNKNOWN_HOST
        if scope["path"].startswith("/api/") and "origin" not in headers:
            return None
        if scope["method"] not in ("GET", "HEAD", "OPTIONS") and headers.get("origin") != f"{scope['scheme']}://{host}":
            return "This request was refused because it does not come from a page of this server."
        return None


async def require_tls(scope: Scope, receive: Receive, send: Send) -> None:
    """The ASGI application for plain HTTP on the TLS port: redirect a browser, and refuse anything else."""
    headers = Headers(scope=scope)
    path, query = (scope[part].decode("latin-1") for part in ("raw_path", "query_string"))
    link = f"https://{headers.get('host', '')}"
    answer: Response
    if "authorization" in headers:
        # After a redirect, a script would keep sending its token in clear text.
        text = "This port needs https://. The request was not encrypted, so consider replacing its API token.\n"
        answer = PlainTextResponse(text, 400)
    elif scope["method"] in ("GET", "HEAD") and path.startswith("/") and "host" in headers:
        answer = RedirectResponse(f"{link}{path}?{query}" if query else f"{link}{path}", 307)
    else:
        answer = PlainTextResponse("This port needs https://.\n", 400)
    await answer(scope, receive, send)


def _is_allowed_host(host: str, names: Collection[str]) -> bool:
    """Return whether an HTTP Host header is one of `names`, which may have wildcards, or any IP address."""
    # The check guards against DNS rebinding. That attack needs a host name, so IP addresses are safe to accept.
    try:
        name = urlsplit(f"//{host}").hostname or ""
        if name in names or f"*.{name.partition('.')[2]}" in names:
            return True
        ip_address(name)
    except ValueError:
        return False
    return True
