"""Parsers and help of `totemctl web`, imported only when that command is used."""

import argparse
import os
from pathlib import Path

from totemd.durations import Duration
from totemd.host.container import STATE_VARIABLE
from totemd.host.web.settings import PORT, PORT_MIN
from totemd.limits import API_ROLES
from totemd.presentation.terminal.command_line import Commands, common_options, number
from totemd.web.paths import LOGIN_SOCKET, RUN, SOCKET_VARIABLE, STATE


class _Override(argparse.Action):
    """Stores an option, and notes that it was given, because it then overrides the cluster's setting."""

    def __call__(self, parser: object, namespace: argparse.Namespace, values: object, option: object = None) -> None:
        setattr(namespace, self.dest, values)
        namespace.overrides = (*namespace.overrides, self.dest)


def add_commands(commands: Commands) -> None:
    """Add the subcommands of `totemctl web` to the argument parser: enable, disable, login, token and serve."""
    _add_remote(commands)
    own = common_options(default=False, daemon="the web UI", variable=SOCKET_VARIABLE, socket=LOGIN_SOCKET)
    login = commands.add(
        "login",
        "web.login:login",
        "print a login link for this node's web UI",
        "Print a single-use login link for the web UI, valid for ten minutes. A session lasts up to twelve hours.",
        """\
Only root and members of the group totemd-web may log in. Without `totemctl web enable`, the web UI is reachable from
this host only; the command then shows how to reach it through ssh.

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


def _add_remote(commands: Commands) -> None:
    enable = commands.add(
        "enable",
        "admin.web_access:enable_remote_access",
        "serve the web UI over HTTPS on all nodes",
        "Make the web UI and the HTTP API of all nodes reachable over HTTPS, and print the links. Needs root.",
        """\
Nodes that are down or join later follow by themselves. Their certificates come from one authority of the cluster, cover
their names and addresses and all floating addresses, and are renewed automatically.

Run the command again to see the links and the fingerprint. Options that you leave out keep their values.

examples:
  # Enable remote access.
  totemctl web enable
  # Also accept a name that resolves to a floating address.
  totemctl web enable --name console.example.org
  # Replace the authority, for example after removing a node.
  totemctl web enable --new-authority""",
    )
    enable.add_argument(
        "--name",
        metavar="NAME",
        dest="names",
        action="append",
        help="a further name or address of all nodes; may be repeated, and replaces the earlier ones ('' for none)",
    )
    enable.add_argument(
        "--domain",
        metavar="DOMAIN",
        dest="domains",
        action="append",
        help="name each node NODE.DOMAIN, and let the authority sign any name in DOMAIN; may be repeated like --name",
    )
    enable.add_argument(
        "--port", metavar="P", type=number(PORT_MIN, "port", 65535), help=f"TCP port (at first: {PORT})"
    )
    enable.add_argument(
        "--new-authority", action="store_true", help="replace the authority and its key; browsers must import it anew"
    )
    disable = commands.add(
        "disable",
        "admin.web_access:disable_remote_access",
        "end remote access to the web UI on all nodes",
        "Undo `totemctl web enable` on all nodes, and end the sessions of API tokens. Needs root.",
        """\
A node on which totemd-web.service is enabled keeps serving this host, or the address in its own --listen.

example:
  # End remote access.
  totemctl web disable""",
    )
    for parser in (enable, disable):
        parser.add_argument(
            "--timeout",
            metavar="TIME",
            dest="timeout_s",
            type=Duration(3600),
            default=30.0,
            help="how long to wait for the nodes (default: 30 s)",
        )


def _add_serve(commands: Commands) -> None:
    serve = commands.add(
        "serve",
        "web.serve:serve",
        "serve the web UI, as totemd-web.service does",
        "Serve this node's web UI and HTTP API until SIGTERM or Ctrl-C. Every change needs an API token.",
        """\
The server follows `totemctl web enable`; these options override that on this node. It accepts plain HTTP only on a
loopback address. Without --certificate and without `totemctl web enable`, it generates a self-signed certificate at its
first start. `totemctl web login` prints the certificate's fingerprint.

examples:
  # Serve HTTP to this host only.
  totemctl web serve
  # Serve HTTPS to other hosts, which reach this one as hake.example.org.
  totemctl web serve --listen 0.0.0.0 --name hake.example.org
  # Use a certificate of your own. It is reloaded when its files change.
  totemctl web serve --listen 0.0.0.0 --certificate web.crt --key web.key""",
    )
    serve.set_defaults(overrides=())
    serve.add_argument(
        "--listen",
        metavar="ADDRESS",
        default="127.0.0.1",
        action=_Override,
        help="IP address to listen on (default: 127.0.0.1, or all after totemctl web enable)",
    )
    serve.add_argument(
        "--port",
        metavar="P",
        type=number(0, "port", 65535),
        default=PORT,
        action=_Override,
        help=f"TCP port (default: {PORT}, or that of totemctl web enable)",
    )
    serve.add_argument(
        "--name",
        metavar="NAME",
        action="append",
        default=[],
        help="an additional name by which browsers reach this host; may be repeated",
    )
    serve.add_argument(
        "--certificate",
        metavar="FILE",
        type=Path,
        help="PEM file with the TLS certificate, its chain and its key, in any order",
    )
    serve.add_argument("--key", metavar="FILE", type=Path, help="PEM file with the key, if --certificate lacks it")
    state = os.environ.get(STATE_VARIABLE, STATE)
    serve.add_argument(
        "--state-dir", metavar="DIR", default=state, type=Path, help=f"state directory (default: {STATE})"
    )
    serve.add_argument(
        "--run-dir",
        metavar="DIR",
        default=RUN,
        type=Path,
        help=f"directory for the socket that totemctl web login connects to (default: {RUN})",
    )
