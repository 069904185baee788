"""Where the page's service and the commands that ask it find each other."""

from typing import Final

RUN: Final = "/run/totemd-web"
STATE: Final = "/var/lib/totemd-web"
SOCKET_NAME: Final = "login.sock"
LOGIN_SOCKET: Final = f"{RUN}/{SOCKET_NAME}"
SOCKET_VARIABLE: Final = "TOTEMD_WEB_SOCKET"
PORT: Final = 5480
GROUP: Final = "totemd-web"
"""Who is in it may log in."""
