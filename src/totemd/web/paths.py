"""The file paths, TCP port and Unix group shared by the web server and the commands that talk to it."""

from typing import Final

from totemd.host.web.settings import PORT as PORT

RUN: Final = "/run/totemd-web"
STATE: Final = "/var/lib/totemd-web"
SOCKET_NAME: Final = "login.sock"
LOGIN_SOCKET: Final = f"{RUN}/{SOCKET_NAME}"
SOCKET_VARIABLE: Final = "TOTEMD_WEB_SOCKET"
GROUP: Final = "totemd-web"
"""The Unix group whose users may log in to the web UI."""
