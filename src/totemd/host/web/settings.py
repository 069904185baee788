"""The shared files that describe remote access. `totemctl web enable` writes them, and each web service follows.

A *host* is a DNS name or an IP address. A *scope* lists the domains and networks for which the authority may sign.
"""

import re
from collections.abc import Iterable
from ipaddress import ip_address, ip_network
from typing import Final

from totemd.documents import InvalidDocument
from totemd.files import reserved
from totemd.record import record

ROOT: Final = reserved.WEB
SETTINGS: Final = f"{ROOT}/settings"
"""Exists while remote access is enabled."""
AUTHORITY: Final = f"{ROOT}/authority.crt"
SESSIONS: Final = f"{ROOT}/sessions"
KEY: Final = reserved.WEB_KEY
"""The authority's keys, each with its certificate."""

KEY_MARK: Final = reserved.SECRET_LABEL
"""The first line of KEY."""

FLAG: Final = "web-enabled"
"""The file in the store's runtime directory that makes systemd start the web service."""

PORT: Final = 5480
# The web service has no capabilities.
PORT_MIN: Final = 1024
NAMES_MAX: Final = 100
HOSTS_MAX: Final = 1000

_LABEL: Final = r"[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?"
_NAME: Final = re.compile(rf"({_LABEL}\.)*(?!\d+$){_LABEL}")


@record
class Settings:
    """The content of SETTINGS."""

    authority: str
    """The fingerprint of AUTHORITY."""
    scope: tuple[str, ...]
    first_scope: tuple[str, ...]
    """The scope of the authority's first certificate, which browsers may still have."""
    port: int = PORT
    names: tuple[str, ...] = ()
    """Further hosts under which browsers reach any node."""
    domains: tuple[str, ...] = ()
    """The domains in which each node has the name NODE.DOMAIN."""

    def validate(self) -> None:
        """Raise InvalidDocument if a value is out of range."""
        if not PORT_MIN <= self.port <= 65535:
            raise InvalidDocument(f"invalid port {self.port}: expected {PORT_MIN} to 65535")
        if len(self.names) + len(self.domains) > NAMES_MAX:
            raise InvalidDocument(f"too many names and domains: the limit is {NAMES_MAX}")


def is_web_access(path: str) -> bool:
    """Return whether `path` is one of the files of remote access."""
    return path == KEY or f"{path}/".startswith(f"{ROOT}/")


def as_host(text: str) -> str | None:
    """Return a name or an address as certificates spell it, or None if it is neither."""
    try:
        return str(ip_address(text.partition("%")[0]))
    except ValueError:
        pass
    try:
        name = text.removesuffix(".").encode("idna").decode().lower()
    except UnicodeError:
        return None
    return name if len(name) <= 253 and _NAME.fullmatch(name) else None


def as_hosts(texts: Iterable[str]) -> list[str]:
    """Return the valid hosts among `texts`, each once, in their order."""
    return list(dict.fromkeys(filter(None, map(as_host, texts))))


def is_address(host: str) -> bool:
    """Return whether a valid host is an IP address."""
    return ":" in host or host.replace(".", "").isdigit()


def in_scope(host: str, scope: Iterable[str]) -> bool:
    """Return whether the authority may sign for `host`. A scope's ".name" includes subdomains, and "name" does not."""
    if is_address(host):
        return any(ip_address(host) in ip_network(each, strict=False) for each in scope if "/" in each)
    return any(f".{host}".endswith(each) if each.startswith(".") else host == each for each in scope)


def link_to(host: str, port: int, scheme: str = "https") -> str:
    """Return the URL of the web UI on `host`."""
    return f"{scheme}://[{host}]:{port}/" if ":" in host else f"{scheme}://{host}:{port}/"
