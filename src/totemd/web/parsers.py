"""Parsers and help of `totemctl web`, imported only when that command is used."""

from pathlib import Path

from totemd.limits import API_ROLES
from totemd.presentation.terminal.command_line import Commands, common_options, number
from totemd.web.paths import LOGIN_SOCKET, PORT, RUN, SOCKET_VARIABLE, STATE


def add_commands(commands: Commands) -> None:
    """Add the subcommands of `totemctl web` to the argument parser: login, token and serve."""
    own = common_options(default=False, daemon="the web UI", variable=SOCKET_VARIABLE, socket=LOGIN_SOCKET)
    login = commands.add(
        "login",
        "web.login:login",
        "print a login link for this node's web UI",
        "Print a single-use login link for the web UI, valid for ten minutes. A session lasts up to twelve hours.",
        """\
Only root and members of the group totemd-web may log in. By default the web UI is reachable from this host only;
the command shows how to reach it from another host.

Without --role the session is read-only. With --role, which needs root, the session can manage the cluster. Those rights
end when the session expires or this node's daemon restarts.

To log in on any node without a login link, use an API token from `totemctl token create`.

examples:
  # Print a link for a read-only session.
  totemctl web login
  # Print a link for a session that can manage the cluster.
  totemctl web login --role admin""",
        common=own,
    )
    login.add_argument(
        "--role", choices=API_ROLES, help="log in with this role, which decides what you may do in the web UI"
    )
    login.add_argument(
        "--act",
        action="store_true",
        help="let the web UI run totemctl commands with your privileges, until you press Ctrl-C",
    )
    token = commands.add(
        "token",
        "web.login:token",
        "create a token for Prometheus to read /metrics",
        "Print a new token that grants access only to /metrics on this node.\nThe previous token becomes invalid.",
        """\
In Prometheus, configure the token as `authorization: {credentials: TOKEN}`. To use the same token on all nodes, run
`totemctl web token -` on the other nodes, and pass the token on standard input.

example:
  # Generate a new token for /metrics and print it.
  totemctl web token""",
        common=own,
    )
    token.add_argument(
        "token",
        metavar="TOKEN",
        nargs="?",
        help="access token for /metrics, copied from another node (default: generate one)",
    )
    _add_serve(commands)


def _add_serve(commands: Commands) -> None:
    serve = commands.add(
        "serve",
        "web.serve:serve",
        "serve the web UI, as totemd-web.service does",
        "Serve this node's web UI and HTTP API until SIGTERM or Ctrl-C. Every change needs an API token.",
        """\
The server uses plain HTTP if it listens on a loopback address, and HTTPS otherwise. Without --certificate, it generates
an HTTPS certificate at its first start. `totemctl web login` prints the certificate's fingerprint.

examples:
  # Serve HTTP to this host only.
  totemctl web serve
  # Serve HTTPS to other hosts, which reach this one as hake.example.org.
  totemctl web serve --listen 0.0.0.0 --name hake.example.org""",
    )
    serve.add_argument(
        "--listen", metavar="ADDRESS", default="127.0.0.1", help="IP address to listen on (default: 127.0.0.1)"
    )
    serve.add_argument(
        "--port", metavar="P", type=number(0, "port", 65535), default=PORT, help=f"TCP port (default: {PORT})"
    )
    serve.add_argument(
        "--name",
        metavar="NAME",
        action="append",
        default=[],
        help="an additional name by which browsers reach this host; may be repeated",
    )
    serve.add_argument("--certificate", metavar="FILE", type=Path, help="PEM file with the TLS certificate and its key")
    serve.add_argument(
        "--state-dir", metavar="DIR", default=STATE, type=Path, help=f"state directory (default: {STATE})"
    )
    serve.add_argument(
        "--run-dir",
        metavar="DIR",
        default=RUN,
        type=Path,
        help=f"directory for the socket that totemctl web login connects to (default: {RUN})",
    )
